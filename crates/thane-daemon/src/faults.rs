//! This agent's current failures, for `thane doctor`: files that it cannot write, and handler
//! scripts that fail. They are global because the code paths that detect them share no other state.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use thane::sync::lock;

/// Maximum number of failed scripts remembered. If more than this fail, they share a cause.
const SCRIPTS_MAX: usize = 32;

static FILES: Mutex<BTreeMap<&'static str, String>> = Mutex::new(BTreeMap::new());
static SCRIPTS: Mutex<BTreeMap<Arc<str>, ScriptFault>> = Mutex::new(BTreeMap::new());

/// The log's events about files: the event kind, the file, and whether the file is writable.
/// The file names are keys in the response to `diagnose`, so their spelling must not change.
const OF_FILES: [(&str, &str, bool); 10] = [
    ("handlers_error", "handlers", false),
    ("handlers_recovered", "handlers", true),
    ("history_error", "history", false),
    ("history_recovered", "history", true),
    ("keyring_file_error", "key ring", false),
    ("keyring_file_recovered", "key ring", true),
    ("snapshot_error", "snapshot", false),
    ("snapshot_recovered", "snapshot", true),
    ("recording_error", "recording", false),
    ("recording_behind", "recording", false),
];

/// The event kinds with which a layer reports that it cannot write to the data directory. The
/// suffix `_again` marks its recovery.
const OF_LAYERS: [&str; 4] = ["kv_disk", "operator_disk", "services_disk", "topic_disk"];

/// The event kind with which the voter reports each failed attempt to run. Its recovery has no event.
const OF_VOTER: &str = "order_voter_failed";

/// A script that has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScriptFault {
    /// The number of failures since the agent started.
    pub(crate) failures: u64,
    /// The time of the last failure.
    pub(crate) at: Instant,
    /// How the last failed run ended.
    pub(crate) ended: String,
    /// The first line of that run's output.
    pub(crate) output: String,
    /// Whether it has succeeded since.
    pub(crate) is_over: bool,
}

/// Returns the file status that an event of this `kind` reports, if any.
pub(crate) fn of_file(kind: &str) -> Option<FileStatus> {
    let recovered = kind.strip_suffix("_again");
    if let Some(file) = OF_LAYERS
        .into_iter()
        .chain([OF_VOTER])
        .find(|name| *name == recovered.unwrap_or(kind))
    {
        return Some(FileStatus {
            file,
            works: recovered.is_some(),
        });
    }
    let (_, file, works) = OF_FILES.iter().find(|(name, ..)| *name == kind)?;
    Some(FileStatus {
        file,
        works: *works,
    })
}

/// Whether a file can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileStatus {
    file: &'static str,
    works: bool,
}

impl FileStatus {
    /// Records the status, along with its log message.
    pub(crate) fn note(self, sentence: &str) {
        let mut files = lock(&FILES);
        if self.works {
            files.remove(self.file);
        } else {
            files.insert(self.file, sentence.to_owned());
        }
    }
}

/// Returns the files that cannot be written, each with its log message.
pub(crate) fn files() -> BTreeMap<&'static str, String> {
    let mut files = lock(&FILES).clone();
    files.retain(|file, _| OF_FILES.iter().any(|(_, name, _)| name == file));
    files
}

/// Returns the error of a layer that cannot write to the data directory.
pub(crate) fn data_directory() -> Option<String> {
    let files = lock(&FILES);
    let message = OF_LAYERS.iter().find_map(|layer| files.get(layer))?;
    message.split("; ").next().map(str::to_owned)
}

/// Returns the voter's error, if it has failed since the last call.
pub(crate) fn take_voter_failure() -> Option<String> {
    let message = lock(&FILES).remove(OF_VOTER)?;
    message.split("; ").next().map(str::to_owned)
}

/// Records a script's failure, evicting the oldest entry if the table is full.
pub(crate) fn script_failed(script: &str, ended: String, output: String) {
    let mut scripts = lock(&SCRIPTS);
    let at = Instant::now();
    let failures = scripts.get(script).map_or(0, |before| before.failures) + 1;
    if failures == 1 && scripts.len() == SCRIPTS_MAX {
        let oldest = scripts
            .iter()
            .min_by_key(|(_, trouble)| trouble.at)
            .map(|(script, _)| Arc::clone(script));
        scripts.retain(|script, _| Some(script) != oldest.as_ref());
    }
    scripts.insert(
        script.into(),
        ScriptFault {
            failures,
            at,
            ended,
            output,
            is_over: false,
        },
    );
}

/// Records that a script has succeeded.
pub(crate) fn script_succeeded(script: &str) {
    if let Some(trouble) = lock(&SCRIPTS).get_mut(script) {
        trouble.is_over = true;
    }
}

/// Forgets the scripts that no longer belong to any handler.
pub(crate) fn keep_scripts(is_handler: impl Fn(&str) -> bool) {
    lock(&SCRIPTS).retain(|script, _| is_handler(script));
}

/// Returns the scripts that have failed.
pub(crate) fn scripts() -> BTreeMap<Arc<str>, ScriptFault> {
    lock(&SCRIPTS).clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_in_trouble_until_it_is_written_again() {
        for (kind, works) in [("snapshot_error", false), ("snapshot_recovered", true)] {
            of_file(kind).unwrap().note("no space");
            assert_eq!(files().contains_key("snapshot"), !works);
        }
        assert_eq!(of_file("recording"), None);
    }

    #[test]
    fn a_script_is_remembered_with_its_last_failure() {
        let is_ours = |script: &str| script.starts_with("trouble-");
        let ours = || {
            scripts()
                .into_iter()
                .filter(|(script, _)| is_ours(script))
                .collect::<Vec<_>>()
        };
        for number in 0..SCRIPTS_MAX + 5 {
            script_failed(
                &format!("trouble-{number}"),
                "exit status 1".to_owned(),
                String::new(),
            );
        }
        assert!(ours().len() <= SCRIPTS_MAX, "{:?}", ours());
        keep_scripts(|script| !is_ours(script) || script == "trouble-36");
        script_failed(
            "trouble-36",
            "exit status 2".to_owned(),
            "no such host".to_owned(),
        );
        script_succeeded("trouble-36");
        let ours = ours();
        let [(script, trouble)] = &ours[..] else {
            panic!("{ours:?}")
        };
        assert_eq!(
            (&**script, trouble.failures, trouble.is_over),
            ("trouble-36", 2, true)
        );
        assert_eq!(
            (trouble.ended.as_str(), trouble.output.as_str()),
            ("exit status 2", "no such host")
        );
    }
}
