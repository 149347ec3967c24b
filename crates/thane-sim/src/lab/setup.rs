//! The description of a simulation: its cluster, network, load, faults and duration.

use std::collections::BTreeMap;
use std::mem;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use thane_core::Config;
use thane_core::topics::settings::AUTO;
use thiserror::Error;

use super::fault::{Fault, FaultKind, Target};
use super::gallery;
use super::keys::{self, FAULTS, KEYS, OTHER};
use crate::byzantine::can_forge;
use crate::network::{Matrix, Quality, Topology};
use crate::span;

/// Maximum cluster size, chosen to fit in the memory of a typical machine.
pub const NODES_MAX: usize = 50_000;
/// Maximum virtual duration of a run. Anything longer is probably a typo.
const DURATION_MAX: Duration = Duration::from_hours(31 * 24);

/// How the cluster starts, relative to the start of the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The cluster has already formed, on a healthy network, when the clock starts.
    Formed,
    /// All processes start in the first second, and join through the first member.
    Together,
    /// Processes start one at a time at this interval, and join through the first member.
    OneByOne(Duration),
}

/// When a run ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// When its duration has elapsed.
    Time,
    /// As soon as the last fault is over and all views are correct, or when its duration has
    /// elapsed.
    Agreed,
}

/// The application load. Rates are per second, for the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Load {
    /// User events, sent by random members.
    pub events: f64,
    /// The payload size of each event.
    pub event_bytes: usize,
    /// Topic messages, published by random members.
    pub messages: f64,
    /// The size of each message.
    pub message_bytes: usize,
    /// The rule that stops the gossip of topic messages.
    pub stop: &'static str,
    /// Tag updates.
    pub tags: f64,
    /// Queries to all members, which they acknowledge.
    pub queries: f64,
    /// Members that go down and come back. Crashes and leaves alternate.
    pub churn: f64,
    /// How long a member stays down during churn.
    pub away: Duration,
}

/// A second group of members, with different settings.
#[derive(Debug, Clone)]
pub struct Other {
    /// The fraction of members in the group, from 0 to 1. They are spread evenly, and never include
    /// the first member.
    pub share: f64,
    /// Their settings.
    pub config: Config,
}

/// A cluster with its network, load and faults. It is built from keys and values ([`KEYS`]), which
/// come from flags, a TOML file or a gallery scenario. The order in which keys are given does not
/// matter.
#[derive(Debug, Clone)]
pub struct Setup {
    /// Reads a file that a value refers to. This crate does no file I/O itself.
    pub(super) read: ReadFile,
    /// A cache of the matrices read so far, by name. It is needed because setting any key applies
    /// all keys again.
    pub(super) matrices: BTreeMap<String, Matrix>,
    /// The gallery scenario that the setup is based on.
    scenario: Option<&'static str>,
    /// All settings that differ from the gallery scenario, in a fixed order.
    given: BTreeMap<String, String>,
    /// The explicitly given faults. If there are any, they replace the scenario's faults.
    given_faults: Vec<String>,

    /// The number of members.
    pub nodes: usize,
    /// The settings for all members, apart from each member's name and address.
    pub config: Config,
    /// The group of members with different settings.
    pub other: Option<Other>,
    /// The network quality after the clock starts.
    pub quality: Quality,
    /// How far apart the hosts are.
    pub topology: Topology,
    /// How the cluster forms.
    pub start: Start,
    /// How long an already formed cluster has been running when the clock starts.
    pub age: Duration,
    /// Whether members keep a snapshot and restart from it.
    pub snapshots: bool,
    /// Whether the protocol's invariants are checked at each step.
    pub rules: bool,
    /// Maximum clock drift, as a fraction: 0.01 is one second in a hundred.
    pub clock_drift: f64,
    /// The faults.
    pub faults: Vec<Fault>,
    /// The load of the applications.
    pub load: Load,
    /// The duration of the run.
    pub duration: Duration,
    /// Whether the run may end early.
    pub end: End,
    /// The member for which a timeline of suspicions is recorded. Numbers start at 1.
    pub watch: Option<usize>,
}

/// Reads a file as text, or returns an error message.
pub type ReadFile = fn(&str) -> Result<String, String>;

/// An invalid setup. The message gives the location, the problem and what would be valid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct SetupError(pub(super) String);

impl Default for Setup {
    fn default() -> Self {
        // Each member gets its own name and address.
        let config = Config::lan(
            "node",
            SocketAddr::new(Ipv4Addr::new(10, 0, 0, 1).into(), 7946),
        );
        Self {
            read: |_| Err("reading files is not supported here".to_owned()),
            matrices: BTreeMap::new(),
            scenario: None,
            given: BTreeMap::new(),
            given_faults: Vec::new(),
            nodes: 100,
            config,
            other: None,
            quality: Quality::good(),
            topology: Topology::Flat,
            start: Start::Formed,
            age: Duration::ZERO,
            snapshots: false,
            rules: false,
            clock_drift: 0.0,
            faults: Vec::new(),
            load: Load {
                events: 0.0,
                event_bytes: 64,
                messages: 0.0,
                message_bytes: 256,
                stop: AUTO,
                tags: 0.0,
                queries: 0.0,
                churn: 0.0,
                away: Duration::from_secs(10),
            },
            duration: Duration::ZERO,
            end: End::Time,
            watch: None,
        }
        .with_duration()
    }
}

impl Setup {
    /// Creates the default setup, using `read` for any files that settings refer to.
    pub fn reading(read: ReadFile) -> Self {
        Self {
            read,
            ..Self::default()
        }
    }

    /// Loads a scenario from the gallery.
    ///
    /// # Errors
    /// If no scenario has that name.
    pub fn named(name: &str) -> Result<Self, SetupError> {
        let found = gallery::find(name).ok_or_else(|| {
            let names: Vec<_> = gallery::GALLERY.iter().map(|named| named.name).collect();
            SetupError(format!(
                "unknown scenario '{name}'; the choices are {}",
                names.join(", ")
            ))
        })?;
        Self {
            scenario: Some(found.name),
            ..Self::default()
        }
        .resolved()
    }

    /// Parses a list of keys and values, optionally preceded by a scenario name:
    /// `crash, nodes=50, fault=crash 2 at 5s`.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn parse(text: &str) -> Result<Self, SetupError> {
        let mut setup = Self::default();
        for (index, item) in text.split(',').map(str::trim).enumerate() {
            match item.split_once('=') {
                Some((key, value)) => setup = setup.with(key.trim(), value.trim())?,
                None if index == 0 && !item.is_empty() => setup = Self::named(item)?,
                None if item.is_empty() => {}
                None => {
                    return Err(SetupError(format!(
                        "invalid setting '{item}'; use KEY=VALUE, such as loss=5%"
                    )));
                }
            }
        }
        setup.complete()?;
        Ok(setup)
    }

    /// Sets one key. `fault` is cumulative, and its first use replaces the scenario's faults. Once
    /// all keys are set, call [`Setup::complete`] to validate the combination.
    ///
    /// # Errors
    /// If the key does not exist, or the value is invalid for it.
    pub fn with(mut self, key: &str, value: &str) -> Result<Self, SetupError> {
        if key == "scenario" {
            let given = mem::take(&mut self.given);
            let given_faults = mem::take(&mut self.given_faults);
            let named = Self::named(value)?;
            let read = self.read;
            let matrices = self.matrices;
            return Self {
                read,
                matrices,
                given,
                given_faults,
                ..named
            }
            .resolved();
        }
        if FAULTS.contains(&key) {
            if value == "none" {
                self.given_faults = vec!["none".to_owned()];
            } else {
                let fault = Fault::parse(value).map_err(SetupError)?;
                self.given_faults.retain(|known| known != "none");
                self.given_faults.push(fault.to_string());
            }
            return self.resolved();
        }
        let known = keys::find(key)?;
        let name = if key.starts_with(OTHER) {
            key.to_owned()
        } else {
            known.name.to_owned()
        };
        self.given.insert(name, value.to_owned());
        self.resolved()
    }

    /// Checks that the settings are complete and consistent. Call this after setting all keys.
    ///
    /// # Errors
    /// Returns the first problem found.
    pub fn complete(&self) -> Result<(), SetupError> {
        let wrong = |what: &str| Err(SetupError(what.to_owned()));
        let theirs = self.given.keys().find(|name| name.starts_with(OTHER));
        if let Some(name) = theirs.filter(|_| self.other.is_none()) {
            return Err(SetupError(format!(
                "{name} applies to a share of the members; set that share, such as other_share=50%"
            )));
        }
        if self.is_set("start_every") && !matches!(self.start, Start::OneByOne(_)) {
            return wrong("start_every requires start=one-by-one");
        }
        if self.is_set("jitter") && !self.value("latency").is_none_or(keys::is_single_latency) {
            return wrong(
                "jitter requires a fixed latency, but the latency is already a distribution",
            );
        }
        if self.is_set("reordering_delay") && !self.is_set("reordering") {
            return wrong(
                "reordering_delay does nothing without reordering; also set reordering to the \
                 share of packets to delay",
            );
        }
        if self.is_set("zones") && self.is_set("matrix") {
            return wrong(
                "zones and matrix both set the distances between members; use only one of them",
            );
        }
        if self.is_set("zone_latency") && !self.is_set("zones") {
            return wrong("zone_latency: there are no zones; set zones as well");
        }
        if self.is_set("regions") && !matches!(self.topology, Topology::Matrix { .. }) {
            return wrong("regions requires a matrix; set matrix as well, such as matrix=azure");
        }
        if self.is_set("age") && self.start != Start::Formed {
            return wrong("age requires start=formed; otherwise the cluster starts at time zero");
        }
        self.check_settings()?;
        self.check_sizes()?;
        self.faults
            .iter()
            .try_for_each(|fault| self.check_fault(fault))
    }

    /// The value of a key: the explicit value if there is one, and otherwise the scenario's value.
    fn value(&self, name: &str) -> Option<&str> {
        // A matrix replaces the scenario's zones.
        let is_replaced =
            matches!(name, "zones" | "zone_latency") && self.given.contains_key("matrix");
        self.given.get(name).map(String::as_str).or_else(|| {
            let sets = self
                .scenario
                .and_then(gallery::find)
                .filter(|_| !is_replaced)?
                .sets;
            sets.iter()
                .rev()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| *value)
        })
    }

    fn is_set(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    /// Applies all settings in the order of [`KEYS`], so that the order in which they were given
    /// does not matter.
    fn resolved(mut self) -> Result<Self, SetupError> {
        let base = self.scenario.and_then(gallery::find);
        let sets = base.into_iter().flat_map(|named| named.sets);
        let mut faults: Vec<_> = sets
            .filter(|(key, _)| *key == "fault")
            .map(|(_, fault)| *fault)
            .collect();
        if !self.given_faults.is_empty() {
            faults = self
                .given_faults
                .iter()
                .map(String::as_str)
                .filter(|fault| *fault != "none")
                .collect();
        }
        let matrices = mem::take(&mut self.matrices);
        let mut setup = Self {
            matrices,
            ..Self::reading(self.read)
        };
        for key in KEYS {
            if let Some(value) = self.value(key.name) {
                key.apply(&mut setup, value)?;
            }
        }
        for fault in faults {
            setup.faults.push(Fault::parse(fault).map_err(SetupError)?);
        }
        if let Some(share) = self.value("other_share") {
            setup.other = Some(self.other_config(setup.clone(), share)?);
        }
        let setup = Self {
            scenario: self.scenario,
            given: self.given.clone(),
            given_faults: self.given_faults.clone(),
            ..setup
        };
        Ok(if setup.is_set("duration") {
            setup
        } else {
            setup.with_duration()
        })
    }

    /// Builds the second group's configuration by applying its overrides to the common
    /// configuration.
    fn other_config(&self, mut theirs: Self, share: &str) -> Result<Other, SetupError> {
        for key in KEYS.iter().filter(|key| key.is_setting()) {
            if let Some(value) = self.value(&format!("{OTHER}{}", key.name)) {
                key.apply(&mut theirs, value)?;
            }
        }
        let share = super::values::share(share)
            .map_err(|wrong| SetupError(format!("other_share: {wrong}")))?;
        Ok(Other {
            share,
            config: theirs.config,
        })
    }

    /// Sets a default duration that shows the effect of the last fault. After that fault, the run
    /// continues for a little longer than the longest suspicion timeout.
    fn with_duration(mut self) -> Self {
        let over = self
            .faults
            .iter()
            .map(|fault| fault.at + fault.over_after(self.nodes).unwrap_or_default());
        let over = over.max();
        let rest = if self.config.probe_interval > Duration::from_secs(2) {
            240
        } else {
            60
        };
        self.duration = over.unwrap_or_default() + Duration::from_secs(rest);
        self
    }

    fn check_settings(&self) -> Result<(), SetupError> {
        for (whose, config) in std::iter::once(("", &self.config))
            .chain(self.other.iter().map(|other| (OTHER, &other.config)))
        {
            if let Err(problems) = config.validate() {
                let messages: Vec<_> = problems
                    .iter()
                    .map(|problem| format!("{whose}{problem}"))
                    .collect();
                return Err(SetupError(messages.join("; ")));
            }
        }
        Ok(())
    }

    fn check_sizes(&self) -> Result<(), SetupError> {
        let wrong = |what: String| Err(SetupError(what));
        for (name, time) in [("duration", self.duration), ("age", self.age)] {
            if time > DURATION_MAX {
                return wrong(format!(
                    "{name} is {}; the maximum is 31 days",
                    span::text(time)
                ));
            }
        }
        let joining = self.joining();
        if self.nodes + joining > NODES_MAX {
            return wrong(format!(
                "{} nodes are too many; the maximum is {NODES_MAX}",
                self.nodes + joining
            ));
        }
        if self.watch.is_some_and(|node| node > self.nodes + joining) {
            return wrong(format!(
                "watch names a member that does not exist; there are {} nodes",
                self.nodes
            ));
        }
        Ok(())
    }

    fn check_fault(&self, fault: &Fault) -> Result<(), SetupError> {
        let wrong = |what: String| Err(SetupError(what));
        let nodes = self.nodes;
        let known = self.nodes + self.joining();
        match fault.target {
            _ if fault.kind.brings_hosts() => {}
            Target::Count(count) if count > nodes => {
                return wrong(format!("'{fault}' targets {count} of {nodes} nodes"));
            }
            Target::Node(number) if number > known => {
                return wrong(format!(
                    "'{fault}' targets a node that does not exist; there are {known} nodes"
                ));
            }
            _ => {}
        }
        if fault.kind == FaultKind::Partition && fault.target.count(nodes) >= known {
            return wrong(format!("'{fault}' puts all {known} nodes on the same side"));
        }
        if fault.kind.is_of_disks() && !self.snapshots {
            return wrong(format!(
                "'{fault}' has no effect on members without snapshots; set snapshots=true"
            ));
        }
        if let FaultKind::Byzantine { has_key: false, .. } = fault.kind
            && self.config.keyring.is_empty()
        {
            return wrong(format!(
                "'{fault}': 'without key' requires an encrypted cluster; set encrypted=true"
            ));
        }
        if fault.at >= self.duration {
            return wrong(format!(
                "'{fault}' begins after the run ends at {}",
                span::text(self.duration)
            ));
        }
        Ok(())
    }

    /// The number of byzantine peers.
    pub(super) fn liars(&self) -> usize {
        let liars = self
            .faults
            .iter()
            .filter(|fault| matches!(fault.kind, FaultKind::Byzantine { .. }));
        liars.map(|fault| fault.target.count(self.nodes)).sum()
    }

    /// Whether the setup has byzantine peers whose forgeries members will accept.
    pub(super) fn is_forged(&self) -> bool {
        let encrypted = !self.config.keyring.is_empty();
        self.faults.iter().any(|fault| match fault.kind {
            FaultKind::Byzantine { lies, has_key } => can_forge(has_key, encrypted, lies.kinds()),
            _ => false,
        })
    }

    /// The number of members that join after the initial members.
    pub(super) fn joining(&self) -> usize {
        let joins = self
            .faults
            .iter()
            .filter(|fault| fault.kind == FaultKind::Join);
        joins
            .map(|fault| {
                let turns = match fault.every {
                    Some(every) => {
                        let left = self.duration.saturating_sub(fault.at);
                        1 + (left.as_nanos() / every.as_nanos().max(1)) as usize
                    }
                    None => 1,
                };
                fault.target.count(self.nodes).saturating_mul(turns)
            })
            .fold(0, usize::saturating_add)
    }

    /// The configuration of the member with this zero-based index and this address.
    pub(super) fn config_of(&self, index: usize, addr: SocketAddr) -> Config {
        let is_other = self.other.as_ref().filter(|other| {
            // Spread the group evenly: a member belongs to it if the rounded-down group size
            // increases at its index.
            let up_to = |count: usize| (other.share * count as f64 + 1e-9).floor();
            index > 0 && up_to(index + 1) > up_to(index)
        });
        let config = is_other.map_or(&self.config, |other| &other.config);
        Config {
            name: name_of(index),
            advertise: addr,
            bind_port: addr.port(),
            ..config.clone()
        }
    }

    /// The name of the gallery scenario that the setup is based on.
    pub fn scenario(&self) -> Option<&'static str> {
        self.scenario
    }

    /// The settings that differ from the gallery scenario.
    pub fn given(&self) -> impl Iterator<Item = (&str, &str)> {
        let keys = self
            .given
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()));
        keys.chain(
            self.given_faults
                .iter()
                .map(|fault| ("fault", fault.as_str())),
        )
    }

    /// A one-line summary of the explicit settings, for headings.
    pub fn title(&self) -> String {
        let given = self.given().map(|(key, value)| format!("{key}={value}"));
        let parts: Vec<_> = self
            .scenario
            .map(str::to_owned)
            .into_iter()
            .chain(given)
            .collect();
        if parts.is_empty() {
            "the defaults".to_owned()
        } else {
            parts.join(", ")
        }
    }

    /// The shell-quoted `thane sim` arguments that reproduce this setup.
    pub fn arguments(&self) -> String {
        let quoted = |text: &str| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.=%/:".contains(c);
            if text.chars().all(is_plain) {
                text.to_owned()
            } else {
                format!("'{}'", text.replace('\'', r"'\''"))
            }
        };
        let scenario = self.scenario.map(|name| format!("-scenario {name}"));
        let given = self.given().map(|(key, value)| match keys::find(key) {
            _ if key == "fault" => format!("-fault {}", quoted(value)),
            Ok(known) if known.has_flag && !key.starts_with(OTHER) => {
                format!("-{key} {}", quoted(value))
            }
            _ => format!("-set {}", quoted(&format!("{key}={value}"))),
        });
        scenario
            .into_iter()
            .chain(given)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

/// The name of the member with this index.
pub(super) fn name_of(index: usize) -> String {
    format!("node-{}", index + 1)
}

/// The index of the member with this name.
pub(super) fn index_of(name: &str) -> Option<usize> {
    name.strip_prefix("node-")?
        .parse::<usize>()
        .ok()?
        .checked_sub(1)
}
