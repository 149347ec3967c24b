//! Operator records: policies, tokens and revocations, signed with a key that no member has.
//!
//! [`Operator`] is a layer of the core. Every member that has it keeps all current records, and
//! accepts a record only if a trusted operator key has signed it. A member can therefore withhold a
//! record, but cannot forge one or roll one back. The core reads only the records about
//! [identities](crate::identity). The library `thane` gives the others their meaning, and records
//! of unknown kinds are replicated like any other.
//!
//! * For each kind and ID, the highest serial wins. A revocation replaces its token permanently
//!   (`contents`).
//! * A [checkpoint] makes members forget expired tokens and retired join tokens. Agents of earlier
//!   releases forget nothing, so a replica that meets one compares a separate copy with it
//!   (`contents`).
//! * Small records travel by gossip. After a large or bulk change, a member sends its digest to a
//!   few others, which fetch the difference and then announce it in turn (`replica`).
//! * Two replicas reconcile in a [`Session`]. Within a cell, its requests travel on a stream.
//!   Between cells, the application carries the same requests.
//! * With storage, all records survive restarts (`persistence`).
//!
//! Applications write with [commands](command), and read through a [`View`].

pub mod command;
mod contents;
mod forgotten;
mod handover;
mod messages;
mod persistence;
mod replica;
mod session;
#[cfg(test)]
mod tests;
mod view;

use std::net::SocketAddr;

use bytes::Bytes;
use thane_wire::Error;

use self::command::OperatorCommand;
use self::contents::Source;
pub use self::contents::{Status, Usage};
use self::replica::Replica;
pub use self::session::{Session, Step};
pub use self::view::View;
use crate::api::event::Event;
use crate::api::output::StreamId;
use crate::layer::{Heard, Layer, LayerContext, Talk};
use crate::layers::command::execute_encoded;
use crate::trust::record::LAYER;
pub use crate::trust::record::{Record, SigningKey, is_login, kind};
pub use crate::trust::signature::PublicKey;
pub use crate::trust::{bodies, checkpoint, limits};

/// The layer's number on the wire.
pub const NUMBER: u8 = LAYER;

/// One member's replica of the operator records.
#[derive(Debug, Default)]
pub struct Operator {
    replica: Replica,
}

impl Operator {
    /// Returns a view of the records that any thread can read.
    pub fn view(&self) -> View {
        self.replica.view.clone()
    }

    /// Lets a token with a higher serial replace its revocation, to prove that a checker detects
    /// the bug.
    #[doc(hidden)]
    pub fn let_tokens_return(&mut self) {
        self.replica.view.write().lets_tokens_return = true;
    }

    /// Runs a closure on the replica, and then persists and publishes what it changed.
    fn with<R>(
        &mut self,
        cx: &mut LayerContext<'_>,
        run: impl FnOnce(&mut Replica, &mut LayerContext<'_>) -> R,
    ) -> R {
        let result = run(&mut self.replica, cx);
        self.replica.settle(cx);
        result
    }
}

impl Layer for Operator {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        self.with(cx, |replica, cx| replica.on_packet(cx, message))
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        self.with(cx, |replica, cx| replica.exchange(cx, heard))
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.with(cx, |replica, cx| replica.on_timer(cx, timer));
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        execute_encoded::<OperatorCommand>(self, cx, command).map_err(|error| error.to_string())
    }

    fn on_persisted(
        &mut self,
        cx: &mut LayerContext<'_>,
        _record: u64,
        result: Result<(), String>,
    ) {
        self.with(cx, |replica, cx| {
            replica.on_persisted(cx, result.map_err(Error::internal));
        });
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.with(cx, |replica, cx| replica.member_changed(cx, event));
    }

    fn merge_operator_records(&mut self, cx: &mut LayerContext<'_>, records: &[Record]) {
        self.with(cx, |replica, cx| replica.submit(cx, records, Source::Peer));
    }

    fn search_changed(&mut self, cx: &mut LayerContext<'_>) {
        self.with(cx, Replica::review_freshness);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        self.with(cx, |replica, cx| replica.on_stream(cx, stream, &what));
    }
}
