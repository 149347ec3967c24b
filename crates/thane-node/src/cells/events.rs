//! Sends user events to other cells.

use std::time::Duration;

use bytes::Bytes;
use thane_core::cells::Request;
use thane_wire::wire::{self, wire};

use super::{Answers, CALL_TIMEOUT, CallError, Cells, decode, failed, service};
use crate::node::{Coalesce, Node};

/// Long enough for a cell that has lost all its contacts to choose new ones.
const RETRY_FOR: Duration = Duration::from_secs(30);

struct UserEvent {
    name: String,
    payload: Bytes,
    coalesce: bool,
}

wire! { struct UserEvent { name, payload, coalesce } }

impl Cells {
    /// Sends a user event to each of these cells, at most once. It becomes an ordinary user event
    /// there, so Serf members receive it too.
    ///
    /// A cell whose contacts do not respond is retried for 30 seconds, unless it is
    /// [silent](super::Listing::is_silent).
    pub fn user_event(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        name: &str,
        payload: impl Into<Bytes>,
        coalesce: Coalesce,
    ) -> Answers<()> {
        let event = UserEvent {
            name: name.to_owned(),
            payload: payload.into(),
            coalesce: coalesce == Coalesce::Yes,
        };
        let body = Bytes::from(wire::encode(&event));
        self.for_each(cells, |cells, cell| {
            let retry_for = if cells.get(&cell).is_some_and(|it| it.is_silent()) {
                Duration::ZERO
            } else {
                RETRY_FOR
            };
            let request = Request {
                cell,
                service: service::EVENTS,
                body: body.clone(),
                retry_for,
            };
            async move { cells.send(request, CALL_TIMEOUT).await.map(drop) }
        })
    }
}

pub(super) async fn execute(node: &Node, request: &Bytes) -> Result<Bytes, CallError> {
    let UserEvent {
        name,
        payload,
        coalesce,
    } = decode(request)?;
    let sent = node
        .user_event(
            &name,
            payload,
            if coalesce {
                Coalesce::Yes
            } else {
                Coalesce::No
            },
        )
        .await;
    sent.map(|_ltime| Bytes::new()).map_err(failed)
}
