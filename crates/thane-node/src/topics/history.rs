//! Reading the messages that a topic has retained, without waiting for new ones.

use thane_core::CommandError;

use super::{Delivery, StartAt, Topic};

impl Topic {
    /// The messages that this member has retained, oldest first, without gaps. Reading stops once
    /// there are at least `enough` of them, so that it also ends while publishers are busy.
    ///
    /// # Errors
    /// If the topic does not exist, or the node has stopped.
    pub async fn history(&self, enough: usize) -> Result<Vec<Delivery>, CommandError> {
        let mut subscription = self.subscribe(StartAt::Oldest);
        let mut history = Vec::new();
        while history.len() < enough && subscription.read_on().await? {
            let deliveries = subscription.read.drain(..).map(|(delivery, _)| delivery);
            history
                .extend(deliveries.filter(|delivery| matches!(delivery, Delivery::Message { .. })));
        }
        Ok(history)
    }
}
