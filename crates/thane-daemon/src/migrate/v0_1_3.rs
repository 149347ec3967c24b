//! The journal of 0.1.3, whose entries have a sentence but no reason.

use crate::history::Reason;

/// How the sentences start. This table must not follow a rewording.
const SENTENCES: [(&str, Reason); 11] = [
    ("connection refused: the host is up", Reason::Refused),
    ("no response to probes from any member", Reason::NoResponse),
    ("its observers get no response", Reason::Silent),
    ("it announced its shutdown", Reason::Stopping),
    ("no member has confirmed the silence", Reason::MarkExpired),
    ("most pings to it are lost", Reason::Unsteady),
    ("no response to a probe", Reason::MissedProbe),
    ("it was stopped, but", Reason::StoppedWithoutSaving),
    ("it was stopped", Reason::Stopped),
    (
        "it crashed or lost power at some time",
        Reason::CrashedUndated,
    ),
    ("it crashed or lost power", Reason::Crashed),
];

/// Returns the reason that a stored sentence describes.
pub(crate) fn reason_of(sentence: &str) -> Option<Reason> {
    let mut known = SENTENCES.into_iter();
    known.find_map(|(start, reason)| sentence.starts_with(start).then_some(reason))
}
