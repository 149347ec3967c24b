//! Converts `tracing` events to log lines.

use std::fmt::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::Log;
use crate::faults::{self, FileStatus};

/// Passes every event to a [`Log`]. Spans are disabled: none of Serf's lines has one, and a
/// registry for them would take 32 KiB even when it is empty.
pub(super) struct LogSubscriber(pub(super) Log);

/// A library that logs every step, and is therefore muted. The voters log the important steps
/// themselves.
const TALKATIVE: &str = "openraft";

impl Subscriber for LogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !metadata.is_span() && !metadata.target().starts_with(TALKATIVE)
    }

    fn event(&self, event: &Event<'_>) {
        let mut sentence = Sentence::default();
        event.record(&mut sentence);
        let metadata = event.metadata();
        if let Some(news) = sentence.of_file {
            news.note(&sentence.text);
        }
        self.0.write(
            (*metadata.level()).into(),
            component(metadata.target()),
            &sentence.finish(),
        );
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        // The identifier is never looked up, but must not be zero.
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}

/// Returns the component name that Serf's log uses for a target.
fn component(target: &str) -> &str {
    target.strip_prefix("thane::").unwrap_or(target)
}

/// An event's message, and the number of similar events that the library suppressed.
#[derive(Default)]
struct Sentence {
    text: String,
    suppressed: u64,
    /// Set if the event reports on the state of a file.
    of_file: Option<FileStatus>,
}

impl Sentence {
    fn finish(mut self) -> String {
        if self.suppressed > 0 {
            // Writing to a String cannot fail.
            _ = write!(self.text, " ({} similar lines suppressed)", self.suppressed);
        }
        self.text
    }
}

impl Visit for Sentence {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "suppressed" {
            self.suppressed = value;
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.text),
            "kind" => self.of_file = faults::of_file(value),
            _ => {}
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            // Writing to a String cannot fail.
            _ = write!(self.text, "{value:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_names_match_serf() {
        for (target, expected) in [
            ("thane::serf", "serf"),
            ("thane::memberlist", "memberlist"),
            ("agent", "agent"),
            ("agent.ipc", "agent.ipc"),
        ] {
            assert_eq!(component(target), expected);
        }
    }
}
