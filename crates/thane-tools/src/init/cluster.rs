//! The settings that all hosts of a cluster share. The hosts' files are their only record.

use std::io::ErrorKind;
use std::path::Path;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value as Json;
use thane::access::{NewToken, OperatorKey, Snapshot};
use thane::identity::{JoinToken, Role};
use thane_cli::init_directory::KEY_FILE;
use thane_cli::signed_change::read_text;
use thane_config::document::{self, Entry, Format, Value, folder};
use thane_term::hostport::error_text;
use thane_term::output::Failure;

use super::host::{Host, Kind};

/// The settings that are the same in every cluster.
const FIXED_SETTINGS: &str = r#"data_dir = "/var/lib/thane/data"
rejoin_after_leave = true
retry_interval = "5s"
event_handler_timeout = "5m"

enable_services = true
http_addr = "127.0.0.1:8500"
dns_addr = "127.0.0.1:8600"

identity = "required"
acl = true"#;

const KEEP_PREFIXES: &str = r#"# This agent holds only the consistent keys that it uses, and those with these prefixes. [""] holds all.
keep_prefixes = []
"#;

pub(super) struct Cluster {
    pub(super) key: OperatorKey,
    /// The hosts whose files are in the directory.
    pub(super) hosts: Vec<Host>,
    /// The same in all files, because voters with different lists cannot start a log together.
    /// `thane voters` updates it.
    pub(super) voters: Vec<String>,
    pub(super) seeds: Vec<String>,
    pub(super) kv: String,
    /// Whether the non-voters have partial replicas. An older cluster may have agents that would
    /// reject the setting.
    has_partial_members: bool,
    public_keys: Vec<String>,
    /// The operator records that every agent starts with, in base64.
    records: Vec<String>,
}

impl Cluster {
    /// Creates a cluster with a new operator key. Also returns the secret of its administrator's
    /// token.
    pub(super) fn generate() -> Result<(Self, String), thane::Error> {
        let key = OperatorKey::generate()?;
        let admin = NewToken::generate("admin", ["admin"])?;
        let known = Snapshot::new(vec![key.public_key()], Vec::new());
        let records = vec![
            STANDARD.encode(
                key.create_token(&known, &admin, SystemTime::now())?
                    .as_bytes(),
            ),
        ];
        let public_keys = vec![key.public_key().to_string()];
        let (hosts, voters, seeds) = Default::default();
        Ok((
            Self {
                key,
                hosts,
                voters,
                seeds,
                kv: "store".to_owned(),
                has_partial_members: true,
                public_keys,
                records,
            },
            admin.secret,
        ))
    }

    /// Reads the cluster that an earlier run has written to this directory, if any.
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, Failure> {
        let files = HostFile::read_all(directory)?;
        let key_path = directory.join(KEY_FILE);
        let shown = key_path.display();
        let key: OperatorKey = match (key_path.exists(), files.is_empty()) {
            (false, true) => return Ok(None),
            (false, false) => {
                let problem =
                    format!("The directory has the files of a cluster, but {shown} is missing.");
                return Err(Failure::with_hint(
                    problem,
                    "Put the key back, or use another directory for a new cluster.",
                ));
            }
            (true, _) => read_text(&key_path.to_string_lossy())?
                .parse()
                .map_err(|error| Failure::new(format!("Cannot use '{shown}': {error}")))?,
        };
        let public_key = key.public_key().to_string();
        if files.is_empty()
            || files
                .iter()
                .any(|file| !file.texts("operator_public_keys").contains(&public_key))
        {
            return Err(Failure::with_hint(
                format!(
                    "{shown} exists, but the directory has no hosts' files, or has one that does \
                     not trust this key."
                ),
                "To add hosts, keep only this cluster's files there, and at least one. For a new \
                 cluster, use another directory.",
            ));
        }
        // Voters and seeds may have been added after the first files were written.
        let first = |name| {
            files
                .iter()
                .map(|file| file.texts(name))
                .find(|texts| !texts.is_empty())
                .unwrap_or_default()
        };
        Ok(Some(Self {
            key,
            hosts: files.iter().map(|file| file.host.clone()).collect(),
            voters: first("voters"),
            seeds: first("retry_join"),
            kv: first("kv").concat(),
            has_partial_members: files.iter().any(|file| file.has("keep_prefixes")),
            public_keys: first("operator_public_keys"),
            records: first("operator_records"),
        }))
    }

    /// Makes every agent start with the voters' join tokens, so that their names are reserved
    /// before they have joined.
    pub(super) fn reserve_voters(&mut self, tokens: &[JoinToken]) {
        let of_voters = tokens
            .iter()
            .filter(|token| token.grant().role() == Role::Voter);
        self.records
            .extend(of_voters.map(|token| STANDARD.encode(token.record().as_bytes())));
    }

    /// Returns the text of a host's file.
    pub(super) fn render(&self, host: &Host, token: &JoinToken) -> String {
        // These JSON values are also valid TOML.
        let list = |texts: &[String]| format!("{:#}", Json::from(texts));
        let name = &host.name;
        let secret = token.to_secret_text();
        let (about_token, token) = secret.trim_end().split_once('\n').unwrap_or_default();
        let (subject, node_name) = match host.kind {
            Kind::Voter => (
                format!("the voter {name}"),
                format!("node_name = \"{name}\"\n"),
            ),
            Kind::Group => ("any machine that is not a voter".to_owned(), String::new()),
        };
        let keep_prefixes = if host.kind == Kind::Group && self.has_partial_members {
            KEEP_PREFIXES
        } else {
            ""
        };
        format!(
            "# Written by 'thane init' for {subject}. Copy it to /etc/thane.d, and keep it \
             secret.\n\
             {node_name}voters = {}\n\
             retry_join = {}\n\
             kv = {}\n\
             {keep_prefixes}\n\
             {FIXED_SETTINGS}\n\
             operator_public_keys = {}\n\
             \n\
             {about_token}\n\
             join_token = \"{token}\"\n\
             \n\
             # The hash of the administrator's token, and the names that are reserved for voters. \
             These are not secret.\n\
             operator_records = {}\n",
            Json::from(&*self.voters),
            Json::from(&*self.seeds),
            Json::from(&*self.kv),
            Json::from(&*self.public_keys),
            list(&self.records),
        )
    }
}

/// A configuration file that has a join token.
struct HostFile {
    host: Host,
    entries: Vec<Entry>,
}

impl HostFile {
    fn read_all(directory: &Path) -> Result<Vec<Self>, Failure> {
        let paths = match folder::documents(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| {
                Failure::new(format!(
                    "Cannot read '{}': {}",
                    directory.display(),
                    error_text(&error)
                ))
            })?,
        };
        let paths = paths
            .iter()
            .filter(|path| Format::of(path) == Some(Format::Toml));
        paths
            .filter_map(|path| Self::read(path).transpose())
            .collect()
    }

    fn read(path: &Path) -> Result<Option<Self>, Failure> {
        let shown = path.to_string_lossy();
        let unusable = |reason: &dyn std::fmt::Display| {
            Failure::new(format!("Cannot use '{shown}': {reason}"))
        };
        let tree =
            document::parse(&read_text(&shown)?, Format::Toml).map_err(|error| unusable(&error))?;
        let Value::Map(entries) = tree.value else {
            return Ok(None);
        };
        let Some(token) = entries.iter().find(|entry| entry.name == "join_token") else {
            return Ok(None);
        };
        let token: JoinToken = token
            .tree
            .value
            .to_string()
            .parse()
            .map_err(|error| unusable(&error))?;
        let kind = if token.grant().role() == Role::Voter {
            Kind::Voter
        } else {
            Kind::Group
        };
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        Ok(Some(Self {
            host: Host { name, kind },
            entries,
        }))
    }

    fn has(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.name == name)
    }

    /// Returns the strings of a setting that is a string or a list.
    fn texts(&self, name: &str) -> Vec<String> {
        match self
            .entries
            .iter()
            .find(|entry| entry.name == name)
            .map(|entry| &entry.tree.value)
        {
            Some(Value::List(elements)) => elements
                .iter()
                .map(|element| element.value.to_string())
                .collect(),
            value => value.iter().map(ToString::to_string).collect(),
        }
    }
}
