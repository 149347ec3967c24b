//! Reports keys that clients no longer find, because they are in the key space that the agent does
//! not serve.

use super::diagnosis::HiddenKeys;
use super::finding::{Finding, Severity};
use super::view::View;
use crate::key_space::KeySpace;

/// The file in the data directory that names the last key space that the agent served with no keys
/// left in the other.
pub const FILE: &str = "key-space";

/// The agent stops counting at this many keys.
pub const COUNT_MAX: usize = 1000;

/// Returns the problem and its remedy. They name no key, because the reader may not be allowed to
/// list keys.
pub fn describe(hidden: &HiddenKeys) -> Option<(String, String)> {
    let served = KeySpace::named(&hidden.served)?;
    let name = served.name();
    let there = served.other().noun();
    let keys = match hidden.count {
        1 => "1 key exists".to_owned(),
        count if count < COUNT_MAX as u64 => format!("{count} keys exist"),
        count => format!("at least {count} keys exist"),
    };
    let problem = format!(
        "{keys} only in {there}, but this agent serves {}, so /v1/kv responds with 404",
        served.noun()
    );
    let otherwise = if hidden.has_switched {
        format!(
            "To use both key spaces on purpose, delete the file {FILE} in the data directory, and \
             restart the agent."
        )
    } else {
        "If you use both key spaces on purpose, nothing needs to change.".to_owned()
    };
    Some((
        problem,
        format!("Move the keys with 'thane kv move -to={name}'. {otherwise}"),
    ))
}

/// Using both key spaces is legitimate, so this is a warning only if a change of the setting has
/// hidden the keys.
pub(super) fn check(view: &View) -> Option<Finding> {
    let hidden = view.diagnosis.hidden_keys.as_ref()?;
    let (problem, remedy) = describe(hidden)?;
    let severity = if hidden.has_switched {
        Severity::Warning
    } else {
        Severity::Note
    };
    Some(Finding::new(severity, "kv-hidden", "keys", problem, remedy))
}
