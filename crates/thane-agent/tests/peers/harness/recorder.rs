//! Event observers: a handler script that records its input, and a running `monitor`.

use super::{Agent, Kind};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

/// Records each invocation atomically as two files, which are written under a name that the reader
/// ignores and then renamed. Names start with a timestamp, so they sort chronologically.
const SCRIPT: &str = r#"
record="$1/$(date +%s%N)-$$"
env | grep '^SERF_' > "$record.env.part"
cat > "$record.stdin"
mv "$record.env.part" "$record.env"
"#;

/// One invocation of the recording handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recorded {
    /// The variables that begin with `SERF_`.
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) input: Vec<u8>,
}

impl Recorded {
    /// The type of the event.
    pub(crate) fn event(&self) -> &str {
        self.variable("SERF_EVENT")
    }

    /// The value of a variable, empty if it is not set.
    pub(crate) fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    /// The lines of a member event.
    pub(crate) fn lines(&self) -> Vec<String> {
        String::from_utf8_lossy(&self.input)
            .lines()
            .map(str::to_owned)
            .collect()
    }
}

/// Writes the script, and returns the `-event-handler` value that records the events that match
/// `filter` for the agent with these files.
pub(crate) fn handler_in(files: &Path, filter: &str) -> String {
    let script = files.with_extension("sh");
    fs::write(&script, SCRIPT).expect("the script can be written");
    let records = files.with_extension("events");
    fs::create_dir_all(&records).expect("the directory for records can be created");
    format!("{filter}=sh '{}' '{}'", script.display(), records.display())
}

#[track_caller]
pub(crate) fn records_in(directory: &Path) -> Vec<Recorded> {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| {
        panic!("no events are recorded in {}: {error}", directory.display())
    });
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("the directory can be read").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "env"))
        .collect();
    paths.sort();
    paths.iter().map(|path| record_at(path)).collect()
}

fn record_at(path: &Path) -> Recorded {
    let variables =
        String::from_utf8_lossy(&fs::read(path).expect("the record can be read")).into_owned();
    let variables = variables.lines().filter_map(|line| line.split_once('='));
    Recorded {
        variables: variables
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        input: fs::read(path.with_extension("stdin")).expect("the record can be read"),
    }
}

/// A running `monitor` command, which is killed on drop.
#[derive(Debug)]
pub(crate) struct Monitor {
    child: Child,
    output: PathBuf,
}

impl Monitor {
    /// Starts `monitor` against `agent` using the CLI of `kind`, with its output in `output`.
    pub(crate) fn start(kind: Kind, agent: &Agent, output: PathBuf) -> Self {
        let file = File::create(&output).expect("the monitor's output file can be created");
        let mut command = kind.command();
        command.args([
            "monitor",
            "-log-level=DEBUG",
            &format!("-rpc-addr={}", agent.rpc_address()),
        ]);
        command.stdout(file).stderr(Stdio::null());
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        Self { child, output }
    }

    /// Returns the output so far.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap_or_default()).into_owned()
    }

    /// Returns one block per printed event, each mapping a field to its value in Go's syntax.
    pub(crate) fn events(&self) -> Vec<BTreeMap<String, String>> {
        let text = self.text();
        let mut blocks = Vec::new();
        for block in text.split("Event Info:\n").skip(1) {
            let fields = block
                .lines()
                .map_while(|line| line.strip_prefix('\t')?.split_once(": "));
            blocks.push(
                fields
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .collect(),
            );
        }
        blocks
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
