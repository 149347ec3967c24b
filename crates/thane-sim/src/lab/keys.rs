//! The keys that configure a setup.

use std::time::Duration;

use thane_config::suggest::nearest_lenient;
use thane_core::topics::settings::AUTO;
use thane_core::topics::stop;
use thane_core::{Config, Keyring, UnknownDetector};

use super::setup::{End, NODES_MAX, Setup, SetupError, Start};
use super::values::{bytes_per_second, rate, share, switch, time, time_over_zero, whole};
use crate::network::{Bandwidth, Bursts, Latency, Loss, Matrix, Topology, Zone, Zones};

/// The prefix for settings of the second group of members, whose size is `other_share`.
pub(super) const OTHER: &str = "other.";
/// The repeatable `fault` key, and its alias in files.
pub(super) const FAULTS: [&str; 2] = ["fault", "faults"];

/// Maximum clock drift, as a fraction.
const DRIFT_MAX: f64 = 0.5;

/// A configuration key.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// Its name.
    pub name: &'static str,
    /// The TOML table that it may appear in, which is also its heading in the help.
    pub group: &'static str,
    /// Its help text.
    pub help: &'static str,
    /// Whether `thane sim` has a flag of this name.
    pub has_flag: bool,
    set: Set,
}

#[derive(Debug, Clone, Copy)]
enum Set {
    Setup(fn(&mut Setup, &str) -> Result<(), SetupError>),
    Config(fn(&mut Config, &str) -> Result<(), SetupError>),
}

impl Key {
    /// Whether the key is a member setting that an agent also has.
    pub fn is_setting(&self) -> bool {
        matches!(self.set, Set::Config(_))
    }

    /// Sets the key in `setup`. An error begins with the name of the key.
    pub(super) fn apply(&self, setup: &mut Setup, value: &str) -> Result<(), SetupError> {
        let result = match self.set {
            Set::Setup(set) => set(setup, value),
            Set::Config(set) => set(&mut setup.config, value),
        };
        result.map_err(|wrong| SetupError(format!("{}: {wrong}", self.name)))
    }
}

const fn key(
    group: &'static str,
    name: &'static str,
    help: &'static str,
    set: fn(&mut Setup, &str) -> Result<(), SetupError>,
) -> Key {
    Key {
        name,
        group,
        help,
        has_flag: false,
        set: Set::Setup(set),
    }
}

const fn flag(
    group: &'static str,
    name: &'static str,
    help: &'static str,
    set: fn(&mut Setup, &str) -> Result<(), SetupError>,
) -> Key {
    Key {
        has_flag: true,
        ..key(group, name, help, set)
    }
}

/// Sets one field, with a parser from [`super::values`].
macro_rules! set {
    ($($field:ident).+, $read:expr) => {
        |target, text| $read(text).map(|value| target.$($field).+ = value)
    };
}

/// Defines the key for a field of [`Config`].
macro_rules! setting {
    ($field:ident, $read:expr, $help:expr) => {
        Key {
            name: stringify!($field),
            group: "settings",
            help: $help,
            has_flag: false,
            set: Set::Config(set!($field, $read)),
        }
    };
}

/// All keys except `scenario` and `fault`, in the order in which they are applied. A value may
/// depend on a later key, so [`Setup::complete`] validates the final result.
pub const KEYS: &[Key] = &[
    // This must come first, because it resets all member settings.
    flag(
        "cluster",
        "profile",
        "Serf's profile: lan, wan or local.",
        |setup, text| {
            let name = setup.config.name.clone();
            let addr = setup.config.advertise;
            setup.config = match text {
                "lan" => Config::lan(name, addr),
                "wan" => Config::wan(name, addr),
                "local" => Config::local(name, addr),
                other => return Err(unknown("profile", other, "lan, wan and local")),
            };
            Ok(())
        },
    ),
    flag(
        "cluster",
        "nodes",
        "Number of members.",
        set!(nodes, |text| whole(text, 1, NODES_MAX)),
    ),
    key(
        "cluster",
        "start",
        "formed: the cluster already exists at time zero; together: all members start at time \
         zero; one-by-one.",
        |setup, text| {
            setup.start = match text {
                "formed" => Start::Formed,
                "together" => Start::Together,
                "one-by-one" => Start::OneByOne(Duration::from_millis(100)),
                other => return Err(unknown("start", other, "formed, together and one-by-one")),
            };
            Ok(())
        },
    ),
    key(
        "cluster",
        "age",
        "With start=formed: the age of the cluster at time zero. Members gradually learn which \
         peers are nearby.",
        set!(age, time),
    ),
    key(
        "cluster",
        "start_every",
        "With start=one-by-one: the interval between starts.",
        |setup, text| {
            let every = time_over_zero(text)?;
            if matches!(setup.start, Start::OneByOne(_)) {
                setup.start = Start::OneByOne(every);
            }
            Ok(())
        },
    ),
    key(
        "cluster",
        "other_share",
        "Share of members that use different settings, given as other.KEY.",
        |_, text| share(text).map(|_checked| ()),
    ),
    flag(
        "cluster",
        "duration",
        "Length of the run, in virtual time.",
        set!(duration, time_over_zero),
    ),
    key(
        "cluster",
        "end",
        "time: stop when the duration has elapsed; agreed: stop as soon as all member lists have \
         converged.",
        |setup, text| {
            setup.end = match text {
                "time" => End::Time,
                "agreed" => End::Agreed,
                other => return Err(unknown("end", other, "time and agreed")),
            };
            Ok(())
        },
    ),
    key(
        "cluster",
        "snapshots",
        "true: members keep a snapshot, and rejoin the members listed in it after a restart.",
        set!(snapshots, switch),
    ),
    key(
        "cluster",
        "encrypted",
        "true: members encrypt their traffic with a gossip key.",
        |setup, text| {
            let key = switch(text)?
                .then(|| thane_core::Key::new(&[7; 32]))
                .transpose();
            setup.config.keyring =
                Keyring::new(key.map_err(|wrong| SetupError(wrong.to_string()))?);
            Ok(())
        },
    ),
    key(
        "cluster",
        "rules",
        "true: check the protocol's invariants at every step, as thane sim sweep does; slow in \
         large clusters.",
        set!(rules, switch),
    ),
    key(
        "cluster",
        "clock_drift",
        "Maximum share by which each member's clock runs fast or slow, such as 1%.",
        |setup, text| {
            setup.clock_drift = share(text)?;
            if setup.clock_drift > DRIFT_MAX {
                return Err(SetupError(format!(
                    "clock drift {text:?} is too large; the maximum is 50%"
                )));
            }
            Ok(())
        },
    ),
    flag(
        "cluster",
        "watch",
        "Member whose suspicions are reported in full, such as node-7.",
        |setup, text| {
            let number = text.strip_prefix("node-").unwrap_or(text);
            setup.watch = Some(whole(number, 1, NODES_MAX)?);
            Ok(())
        },
    ),
    flag(
        "network",
        "latency",
        "One-way packet latency: 20ms, 10ms..30ms, normal 20ms 5ms, lognormal 20ms 0.5, pareto \
         10ms 2.",
        set!(quality.latency, latency),
    ),
    flag(
        "network",
        "jitter",
        "Maximum random delay added to a fixed latency.",
        |setup, text| {
            let jitter = time(text)?;
            if let Latency::Constant(from) | Latency::Uniform { from, .. } = setup.quality.latency {
                setup.quality.latency = Latency::Uniform {
                    from,
                    to: from + jitter,
                };
            }
            Ok(())
        },
    ),
    flag(
        "network",
        "loss",
        "Share of packets that are lost: 0.05 or 5%.",
        |setup, text| {
            setup.quality.loss = Loss::Uniform(share(text)?);
            Ok(())
        },
    ),
    key(
        "network",
        "loss_bursts",
        "Bursts of loss between each pair of hosts, such as 1s every 20s. Between bursts, loss \
         applies.",
        |setup, text| {
            let Some((lasting, every)) = text.split_once(" every ") else {
                return Err(SetupError(format!(
                    "invalid burst {text:?}; give a duration and an interval, such as 1s every 20s"
                )));
            };
            let between = setup.quality.loss.mean();
            let lasting = time_over_zero(lasting)?;
            let every = time_over_zero(every)?;
            setup.quality.loss = Loss::Bursts(Bursts {
                every,
                lasting,
                within: 1.0,
                between,
            });
            Ok(())
        },
    ),
    key(
        "network",
        "duplication",
        "Share of packets that arrive twice.",
        set!(quality.duplication, share),
    ),
    key(
        "network",
        "reordering",
        "Share of packets that are held back.",
        |setup, text| {
            setup.quality.reordering = share(text)?;
            if setup.quality.reordering_delay.is_zero() {
                setup.quality.reordering_delay = Duration::from_millis(50);
            }
            Ok(())
        },
    ),
    key(
        "network",
        "reordering_delay",
        "Maximum time for which a packet is held back.",
        set!(quality.reordering_delay, time),
    ),
    key(
        "network",
        "stream_breaks",
        "Share of TCP writes that break the connection.",
        set!(quality.stream_breaks, share),
    ),
    key(
        "network",
        "mtu",
        "Maximum IP packet size in bytes; larger packets are lost.",
        |setup, text| {
            setup.quality.mtu = Some(whole(text, 576, 65_535)?);
            Ok(())
        },
    ),
    key(
        "network",
        "bandwidth",
        "Outgoing bandwidth of each member: 10MB/s, 500kB/s, 100Mbit/s.",
        |setup, text| {
            let bytes_per_second = bytes_per_second(text)?;
            // Queue 100 ms of traffic, like a home router, but at least a few packets.
            let queue_bytes = (bytes_per_second / 10).max(16 * 1500);
            setup.quality.bandwidth = Some(Bandwidth {
                bytes_per_second,
                queue_bytes,
            });
            Ok(())
        },
    ),
    key(
        "network",
        "zones",
        "Number of zones, over which the members are spread evenly.",
        |setup, text| {
            let count = whole(text, 2, 1000_usize)?;
            let zones = (1..=count)
                .map(|number| Zone {
                    name: format!("zone-{number}"),
                    hosts: 1,
                })
                .collect();
            let apart = Latency::Constant(Duration::from_millis(20));
            setup.topology = Topology::Zones(Zones {
                zones,
                links: Vec::new(),
                latency: apart,
            });
            Ok(())
        },
    ),
    key(
        "network",
        "zone_latency",
        "Additional one-way latency between zones; 20ms by default.",
        |setup, text| {
            let apart = latency(text)?;
            if let Topology::Zones(zones) = &mut setup.topology {
                zones.latency = apart;
            }
            Ok(())
        },
    ),
    key(
        "network",
        "matrix",
        "Round-trip times between locations: azure (built in), or a CSV file in milliseconds.",
        |setup, text| {
            let known = Matrix::built_in(text).or_else(|| setup.matrices.get(text).cloned());
            let rtt = if let Some(known) = known {
                known
            } else {
                let csv = (setup.read)(text)
                    .map_err(|why| SetupError(format!("the file {text} cannot be read: {why}")))?;
                let matrix = Matrix::from_csv(&csv)
                    .map_err(|wrong| SetupError(format!("{text}: {wrong}")))?;
                setup.matrices.insert(text.to_owned(), matrix.clone());
                matrix
            };
            setup.topology = Topology::Matrix { rtt, spread: 0.0 };
            Ok(())
        },
    ),
    key(
        "network",
        "regions",
        "Locations of the matrix to place members in: a count, or names such as Japan East+West \
         Europe.",
        |setup, text| {
            // `complete` rejects this key if there is no matrix.
            if let Topology::Matrix { rtt, .. } = &mut setup.topology {
                *rtt = rtt.only(text).map_err(SetupError)?;
            }
            Ok(())
        },
    ),
    key(
        "load",
        "events",
        "User events per second, across the cluster.",
        set!(load.events, rate),
    ),
    key(
        "load",
        "event_bytes",
        "Payload size of each event, in bytes.",
        set!(load.event_bytes, |text| whole(text, 0, 400)),
    ),
    key(
        "load",
        "messages",
        "Topic messages per second, across the cluster.",
        |setup, text| {
            setup.load.messages = rate(text)?;
            setup.config.topics = setup.load.messages > 0.0;
            Ok(())
        },
    ),
    key(
        "load",
        "message_bytes",
        "Size of each message, in bytes.",
        set!(load.message_bytes, |text| whole(text, 8, 1 << 20)),
    ),
    key(
        "load",
        "stop",
        "When members stop forwarding a message: saturation, hops, decay, push-pull, anti-entropy, \
         or auto, which chooses by message size.",
        |setup, text| {
            let names = || stop::RULES.iter().map(|rule| rule.name()).chain([AUTO]);
            let known = names().find(|name| *name == text);
            setup.load.stop = known.ok_or_else(|| {
                let choices = names().collect::<Vec<_>>().join(", ");
                SetupError(format!(
                    "unknown stop rule {text:?}; the choices are {choices}"
                ))
            })?;
            Ok(())
        },
    ),
    key(
        "load",
        "tag_updates",
        "Tag updates per second.",
        set!(load.tags, rate),
    ),
    key(
        "load",
        "queries",
        "Queries per second; all members acknowledge them.",
        set!(load.queries, rate),
    ),
    key(
        "load",
        "churn",
        "Members per second that alternately crash or leave, and later return.",
        set!(load.churn, rate),
    ),
    key(
        "load",
        "away",
        "How long a churned member stays away.",
        set!(load.away, time_over_zero),
    ),
    Key {
        name: "detector",
        group: "settings",
        help: "Failure detection rules: thane, eager (fails a silent host instead of marking it as \
               unreachable), steady (removes members that respond only intermittently), serf (same \
               as lifeguard), swim, lha-probe, lha-suspicion, buddy.",
        has_flag: true,
        set: Set::Config(|config, text| {
            config.detector = text
                .parse()
                .map_err(|unknown: UnknownDetector| SetupError(unknown.to_string()))?;
            Ok(())
        }),
    },
    setting!(probe_interval, time, "Interval between probes."),
    setting!(probe_timeout, time, "Timeout of a direct ping."),
    setting!(
        indirect_checks,
        |text| whole(text, 0, 100),
        "Number of members that relay an indirect probe."
    ),
    setting!(tcp_pings, switch, "Ping over TCP when a probe fails."),
    setting!(
        suspicion_mult,
        |text| whole(text, 1, 1000),
        "Multiplier for the minimum suspicion timeout."
    ),
    setting!(
        suspicion_max_timeout_mult,
        |text| whole(text, 1, 1000),
        "Maximum suspicion timeout, as a multiple of the minimum."
    ),
    setting!(
        awareness_max_multiplier,
        |text| whole(text, 1, 1000),
        "One more than the worst health score."
    ),
    setting!(gossip_interval, time, "Interval between gossip rounds."),
    setting!(
        gossip_nodes,
        |text| whole(text, 0, 1000),
        "Number of members gossiped to in each round."
    ),
    setting!(
        gossip_to_the_dead_time,
        time,
        "How long failed members still receive gossip."
    ),
    setting!(
        retransmit_mult,
        |text| whole(text, 1, 1000),
        "Multiplier for the number of retransmissions."
    ),
    setting!(
        push_pull_interval,
        time,
        "Interval between full state exchanges."
    ),
    setting!(
        udp_buffer_size,
        |text| whole(text, 512, 65_000),
        "Maximum packet size in bytes."
    ),
    setting!(tcp_timeout, time, "Timeout of a TCP stream."),
    setting!(compression, switch, "Compress outgoing messages."),
    setting!(coordinates, switch, "Compute network coordinates."),
    setting!(
        near_first,
        switch,
        "Prefer nearby members. Requires coordinates."
    ),
    setting!(
        reconnect_interval,
        time,
        "Interval between attempts to reconnect to failed members."
    ),
    setting!(
        reconnect_timeout,
        time,
        "How long failed members are remembered."
    ),
    setting!(
        tombstone_timeout,
        time,
        "How long members that left are remembered."
    ),
    setting!(reap_interval, time, "Interval between reaper passes."),
    setting!(
        broadcast_timeout,
        time,
        "How long a leave waits for its message to be sent."
    ),
    setting!(
        leave_propagate_delay,
        time,
        "How long a leaving member waits for its leave to spread."
    ),
    setting!(
        max_queue_depth,
        |text| whole(text, 1, 1_000_000),
        "Queue depth above which messages are dropped."
    ),
    setting!(
        query_timeout_mult,
        |text| whole(text, 1, 1000),
        "Multiplier for the default query timeout."
    ),
    setting!(
        protocol,
        |text| whole(text, 2, 5),
        "Serf's protocol version."
    ),
];

/// Looks up a key by name. With the prefix `other.`, only member settings match.
pub(super) fn find(name: &str) -> Result<&'static Key, SetupError> {
    let (wanted, only_settings) = match name.strip_prefix(OTHER) {
        Some(rest) => (rest, true),
        None => (name, false),
    };
    KEYS.iter()
        .find(|key| key.name == wanted && (key.is_setting() || !only_settings))
        .ok_or_else(|| {
            let near = nearest_lenient(
                wanted,
                KEYS.iter().map(|key| key.name).chain(["fault", "scenario"]),
            );
            let meant = near.map_or_default(|near| format!("; did you mean '{near}'?"));
            let what = if only_settings {
                "member setting"
            } else {
                "key"
            };
            SetupError(format!("unknown {what} '{wanted}'{meant}"))
        })
}

/// Checks that a key may appear in the table with this name.
pub(super) fn in_group(group: &str, name: &str) -> Result<(), SetupError> {
    let mut groups: Vec<_> = KEYS
        .iter()
        .map(|key| key.group)
        .chain([OTHER.trim_end_matches('.')])
        .collect();
    groups.dedup();
    if !groups.contains(&group) {
        let near = nearest_lenient(group, groups.iter().copied());
        let meant = near.map_or_default(|near| format!("; did you mean '{near}'?"));
        let groups = groups.join(", ");
        return Err(unknown("table", group, &format!("{groups}{meant}")));
    }
    if name == "scenario" || FAULTS.contains(&name) {
        return Err(SetupError(format!(
            "'{name}' belongs before the first table, not in '{group}'"
        )));
    }
    let key = find(name)?;
    if key.group == group {
        Ok(())
    } else {
        Err(SetupError(format!(
            "'{name}' belongs in the table '{}', not in '{group}'",
            key.group
        )))
    }
}

fn unknown(what: &str, name: &str, choices: &str) -> SetupError {
    SetupError(format!(
        "unknown {what} '{name}'; the choices are {choices}"
    ))
}

/// Whether the text is a constant latency, to which jitter can be added.
pub(super) fn is_single_latency(text: &str) -> bool {
    latency(text).is_ok_and(|parsed| matches!(parsed, Latency::Constant(_)))
}

fn latency(text: &str) -> Result<Latency, SetupError> {
    let number = |text: &str| match text.parse::<f64>() {
        Ok(number) if number > 0.0 && number <= 100.0 => Ok(number),
        _ => Err(SetupError(format!("{text:?} is not a positive number"))),
    };
    let words: Vec<_> = text.split_whitespace().collect();
    match words[..] {
        ["normal", mean, deviation] => Ok(Latency::Normal {
            mean: time(mean)?,
            deviation: time(deviation)?,
        }),
        ["lognormal", median, sigma] => Ok(Latency::Lognormal {
            median: time(median)?,
            sigma: number(sigma)?,
        }),
        ["pareto", least, shape] => Ok(Latency::Pareto {
            least: time(least)?,
            shape: number(shape)?,
        }),
        // Three dots are a common spelling. Do not read the third as a decimal point.
        [single] => match single.split_once("...").or_else(|| single.split_once("..")) {
            Some((from, to)) => {
                let from = time(from)?;
                let to = time(to)?;
                if from <= to {
                    Ok(Latency::Uniform { from, to })
                } else {
                    Err(SetupError(format!("{text:?} ends before it begins")))
                }
            }
            None => time(single).map(Latency::Constant),
        },
        _ => Err(SetupError(format!(
            "invalid latency {text:?}; use 20ms, 10ms..30ms, normal 20ms 5ms, lognormal 20ms 0.5 \
             or pareto 10ms 2"
        ))),
    }
}
