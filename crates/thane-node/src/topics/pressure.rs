//! The memory that topics use, and the members that are behind.

use thane_core::topics::{Pressure, View};

use crate::node::Node;

impl Node {
    /// Returns how much memory topics use, and which members are behind. Returns `None` if topics
    /// are disabled.
    pub async fn topic_pressure(&self) -> Option<Pressure> {
        let now = self.now();
        self.read(move |core| core.topic_pressure(now)).await?
    }

    /// Whether this member, as the leader, has to refuse ordered messages for lack of memory.
    #[doc(hidden)]
    pub fn are_topics_overfull(&self) -> bool {
        self.feature::<View>().is_overfull()
    }
}
