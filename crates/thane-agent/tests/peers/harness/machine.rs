//! A production-like machine: an agent whose settings, keys, tags and snapshot are all in files
//! that outlive the process.

use super::{Agent, Cluster, Kind};
use serde_json::{Map, Value, json};
use std::{
    ffi::OsString,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

/// Logs each user event, and each member of a member event, as one line. The script uses only shell
/// builtins, which keeps events cheap. Each line is a single write, so handlers can run
/// concurrently. It reads all its input, because Serf logs an error otherwise.
const SCRIPT: &str = r#"
while read -r name _; do
    case "$SERF_EVENT" in member-*) printf '%s %s\n' "$SERF_EVENT" "$name" ;; esac
done >> "$1"
[ "$SERF_EVENT" != user ] || printf 'user %s\n' "$SERF_USER_EVENT" >> "$1"
"#;

/// A machine before its agent is started.
pub(crate) struct Machine<'a> {
    cluster: &'a Cluster,
    kind: Kind,
    name: String,
    ip: Ipv4Addr,
    directory: PathBuf,
    settings: Map<String, Value>,
    prefix: Vec<OsString>,
}

impl<'a> Machine<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        kind: Kind,
        name: &str,
        ip: Ipv4Addr,
        directory: PathBuf,
        is_local: bool,
    ) -> Self {
        fs::create_dir_all(directory.join("serf.d"))
            .expect("the machine's directory can be created");
        let script = directory.join("note.sh");
        fs::write(&script, SCRIPT).expect("the script can be written");
        let journal = directory.join("journal");
        fs::write(&journal, "").expect("the journal can be created");
        let mut machine = Self {
            cluster,
            kind,
            name: name.to_owned(),
            ip,
            directory,
            settings: Map::new(),
            prefix: Vec::new(),
        };
        machine.put("node_name", json!(name));
        machine.put("bind", json!(ip));
        machine.put("rpc_addr", json!(format!("{ip}:7373")));
        machine.put("log_level", json!("debug"));
        if is_local {
            machine.put("profile", json!("local"));
        }
        let handlers = [
            format!("*=sh '{}' '{}'", script.display(), journal.display()),
            format!("query:who=cat > /dev/null; echo {name}"),
        ];
        machine.put("event_handlers", json!(handlers));
        machine
    }

    fn put(&mut self, key: &str, value: Value) {
        self.settings.insert(key.to_owned(), value);
    }

    /// Adds a setting.
    pub(crate) fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.put(key, value.into());
        self
    }

    /// Runs the agent and its CLI commands under this command prefix.
    pub(crate) fn within(mut self, prefix: Vec<OsString>) -> Self {
        self.prefix = prefix;
        self
    }

    /// Stores the keys in a keyring file, starting with these.
    pub(crate) fn keyring(self, keys: &[&str]) -> Self {
        let path = self.directory.join("keyring.json");
        write_private_keyring(&path, keys);
        self.with("keyring_file", path.to_string_lossy())
    }

    /// Stores the tags in a file.
    pub(crate) fn tags_file(self) -> Self {
        let path = self.directory.join("tags.json");
        self.with("tags_file", path.to_string_lossy())
    }

    /// Enables a snapshot.
    pub(crate) fn snapshot(self) -> Self {
        let path = self.directory.join("snapshot");
        self.with("snapshot_path", path.to_string_lossy())
    }

    /// Creates the agent without starting it.
    pub(crate) fn build(self) -> Agent {
        let text = Value::Object(self.settings).to_string();
        let configuration = self.directory.join("serf.d");
        fs::write(configuration.join("agent.json"), text).expect("the settings can be written");
        let flag = format!("-config-dir={}", configuration.display());
        let files = self.directory.join("agent");
        let agent = Agent::within(
            self.prefix,
            self.kind,
            self.name,
            self.ip,
            files,
            vec![flag.into()],
        );
        self.cluster.adopt(&agent);
        agent
    }

    /// Creates and starts the agent.
    #[track_caller]
    pub(crate) fn start(self) -> Agent {
        let agent = self.build();
        agent.start();
        agent
    }
}

/// Access to the files of a [`Machine`]'s agent.
impl Agent {
    /// Returns the names of the user events that the handlers received in all runs, in order.
    pub(crate) fn noted_user_events(&self) -> Vec<String> {
        self.notes()
            .lines()
            .filter_map(|line| Some(line.strip_prefix("user ")?.to_owned()))
            .collect()
    }

    /// Returns the kind and member of the member events that the handlers received in all runs, in
    /// order.
    pub(crate) fn noted_member_events(&self) -> Vec<(String, String)> {
        let notes = self.notes();
        let events = notes.lines().filter(|line| line.starts_with("member-"));
        events
            .filter_map(|line| line.split_once(' '))
            .map(|(a, b)| (a.to_owned(), b.to_owned()))
            .collect()
    }

    fn notes(&self) -> String {
        fs::read_to_string(self.machine_file("journal"))
            .expect("the agent was built from a Machine")
    }

    pub(crate) fn snapshot_path(&self) -> PathBuf {
        self.machine_file("snapshot")
    }

    /// Returns the contents of the snapshot.
    pub(crate) fn snapshot(&self) -> String {
        let bytes = fs::read(self.snapshot_path()).expect("the machine has a snapshot");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Whether the snapshot lists all of `others` as alive, so that the agent rejoins them after a
    /// restart.
    pub(crate) fn remembers(&self, others: &[&Self]) -> Result<(), String> {
        let snapshot = self.snapshot();
        for other in others {
            let alive = format!("alive: {} {}", other.name(), other.gossip_address());
            let gone = format!("not-alive: {}", other.name());
            if snapshot
                .lines()
                .rfind(|line| *line == alive || *line == gone)
                != Some(&alive)
            {
                return Err(format!("{alive:?} is not the state in {snapshot}"));
            }
        }
        Ok(())
    }

    /// Returns the keys in the keyring file, with the primary key first.
    pub(crate) fn keyring(&self) -> Vec<String> {
        let bytes =
            fs::read(self.machine_file("keyring.json")).expect("the machine has a keyring file");
        serde_json::from_slice(&bytes).expect("a keyring file is a list of strings")
    }

    /// Writes these keys to the keyring file with the primary key first, as an operator would.
    pub(crate) fn write_keyring(&self, keys: &[&str]) {
        write_private_keyring(&self.machine_file("keyring.json"), keys);
    }

    fn machine_file(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    fn directory(&self) -> &Path {
        self.files().parent().expect("files are in a directory")
    }
}

fn write_private_keyring(path: &Path, keys: &[&str]) {
    fs::write(path, json!(keys).to_string()).expect("the keyring can be written");
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(path, private).expect("the keyring's mode can be set");
}
