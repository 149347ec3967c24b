//! Group commit as the application sees it: which of its commands are durable.

use thane_wire::DecodeError;
use thane_wire::wire::{self, Reader, Wire, wire};

/// The progress of disk writes, as reported to the application.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OnDisk {
    /// Writes up to this number are durable.
    pub number: u64,
    /// Writes up to this number could not be persisted.
    pub failed: u64,
    /// The disk's error message.
    pub reason: String,
}

wire! {
    struct OnDisk { number, failed, reason }
}

impl OnDisk {
    pub(crate) fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes an [`crate::Output::Told`] from the layer.
    ///
    /// # Errors
    /// Fails if the message is malformed.
    pub fn decode(told: &[u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(told), "told")
    }
}

/// Numbers the application's mutating commands, and tracks which of them are durable.
#[derive(Debug, Default)]
pub(crate) struct Commits {
    last: u64,
    /// Commands up to this number are durable.
    durable: u64,
    /// Commands up to this number become durable when the record in flight has been written.
    in_flight: u64,
}

impl Commits {
    /// Returns the number at which a command is durable. A command that writes nothing does not advance the number,
    /// since no record would follow.
    pub(crate) fn number_of(&mut self, is_written: bool) -> u64 {
        self.last += u64::from(is_written);
        self.last
    }

    /// Notes that the record in flight contains all changes so far.
    pub(crate) fn flushed(&mut self) {
        self.in_flight = self.last;
    }

    /// Notes that the record in flight is durable.
    pub(crate) fn written(&mut self) {
        self.durable = self.in_flight;
    }

    /// Returns the progress to report. While the disk is failing, commands fail instead of waiting for the next
    /// attempt.
    pub(crate) fn progress(&self, failure: Option<&str>) -> OnDisk {
        let (number, reason) = (self.durable, failure.unwrap_or_default().to_owned());
        OnDisk { number, failed: if failure.is_some() { self.last } else { 0 }, reason }
    }
}
