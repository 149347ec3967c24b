//! The faults of a run: `crash 10 at 10s`, `partition 30% at 10s for 1m`,
//! `pause 5 at 10s for 8s every 30s`.

use std::fmt;
use std::time::Duration;

use super::setup::SetupError;
use super::values::{share, time, time_over_zero};
use crate::byzantine::Lie;
use crate::span;

/// A fault and its timing. Times are measured from when the cluster has formed.
#[derive(Debug, Clone, PartialEq)]
pub struct Fault {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The members that it affects.
    pub target: Target,
    /// When it starts.
    pub at: Duration,
    /// How long the fault lasts, or `None` if it is permanent.
    pub lasting: Option<Duration>,
    /// The interval at which the fault repeats until the run ends, with new targets each time. For
    /// a rolling restart or flapping, this is the interval between steps instead.
    pub every: Option<Duration>,
}

/// The kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FaultKind {
    /// Processes crash, and their hosts refuse connections. If the fault has a duration, they then
    /// restart.
    Crash,
    /// Whole machines go down, and connections to them time out.
    PowerLoss,
    /// Containers are removed: their processes crash, and their addresses disappear 100 ms later.
    Remove,
    /// Whole machines are suspended, so that not even their kernels respond.
    Freeze,
    /// Members leave gracefully. If the fault has a duration, they then rejoin.
    Leave,
    /// Processes pause, as if stopped, swapped out or starved of CPU.
    Pause,
    /// The members leave one at a time, and each rejoins after the given time.
    RollingRestart,
    /// These members are cut off from all others. Both sides keep running.
    Partition,
    /// Each of these members is repeatedly disconnected from all others and reconnected.
    Flapping,
    /// These members can send, but receive nothing.
    Deaf,
    /// These members can receive, but nothing that they send arrives.
    Mute,
    /// This fraction of the packets to and from these members is lost.
    Loss(f64),
    /// Adds this latency to all their packets, in both directions.
    Delay(Duration),
    /// Makes these machines slow: each message and each timer takes the process this long.
    Slow(Duration),
    /// Blocks the network I/O of these processes, while their timers keep running.
    Block,
    /// The disks of these members are full. This only has an effect with snapshots enabled.
    DiskFull,
    /// Half of all writes to the disks of these members fail.
    DiskFailing,
    /// New members join.
    Join,
    /// Adds byzantine peers: hosts that send malformed, replayed or forged messages.
    Byzantine {
        /// The kinds of messages that they send, each with equal probability.
        lies: Lies,
        /// Whether they have the cluster's key.
        has_key: bool,
    },
}

/// A non-empty set of kinds of byzantine messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lies([bool; 4]);

/// Each kind of byzantine message and its keyword.
const LIES: [(Lie, &str); 4] = [
    (Lie::Malformed, "malformed"),
    (Lie::Replayed, "replayed"),
    (Lie::Forged, "forged"),
    (Lie::Impersonating, "impersonating"),
];

impl Lies {
    /// Parses one kind, such as `forged`, or several, such as `forged+replayed`.
    fn parse(text: &str) -> Result<Self, SetupError> {
        let mut lies = Self([false; 4]);
        for word in text.split('+') {
            let known = LIES.iter().position(|(_, known)| *known == word);
            let index = known.ok_or_else(|| {
                let all = LIES.map(|(_, word)| word).join(", ");
                SetupError(format!(
                    "unknown byzantine behavior '{word}'; the choices are {all}; combine several \
                     with +"
                ))
            })?;
            lies.0[index] = true;
        }
        Ok(lies)
    }

    /// Iterates over the kinds in the set.
    pub fn kinds(self) -> impl Iterator<Item = Lie> {
        LIES.into_iter()
            .zip(self.0)
            .filter(|(_, is_chosen)| *is_chosen)
            .map(|((lie, _), _)| lie)
    }
}

impl fmt::Display for Lies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_chosen = LIES.iter().zip(self.0).filter(|(_, is_chosen)| *is_chosen);
        let words: Vec<_> = is_chosen.map(|((_, word), _)| *word).collect();
        f.write_str(&words.join("+"))
    }
}

/// The members that a fault affects.
#[derive(Debug, Clone, PartialEq)]
pub enum Target {
    /// This many random members.
    Count(usize),
    /// This fraction of the cluster, rounded up and chosen at random.
    Share(f64),
    /// One specific member, such as `node-3`. Numbers start at 1.
    Node(usize),
    /// All members.
    All,
}

/// Maximum number of byzantine peers in a run.
const LIARS_MAX: usize = 101;

impl FaultKind {
    /// The kinds that consist of their word alone.
    const WITHOUT_AMOUNT: [Self; 15] = [
        Self::Crash,
        Self::PowerLoss,
        Self::Remove,
        Self::Freeze,
        Self::Leave,
        Self::Pause,
        Self::RollingRestart,
        Self::Partition,
        Self::Flapping,
        Self::Deaf,
        Self::Mute,
        Self::Join,
        Self::Block,
        Self::DiskFull,
        Self::DiskFailing,
    ];

    /// The word with which a fault of this kind begins.
    fn word(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::PowerLoss => "power-loss",
            Self::Remove => "remove",
            Self::Freeze => "freeze",
            Self::Leave => "leave",
            Self::Pause => "pause",
            Self::RollingRestart => "rolling-restart",
            Self::Partition => "partition",
            Self::Flapping => "flapping",
            Self::Deaf => "deaf",
            Self::Mute => "mute",
            Self::Loss(_) => "loss",
            Self::Delay(_) => "delay",
            Self::Slow(_) => "slow",
            Self::Block => "block",
            Self::DiskFull => "disk-full",
            Self::DiskFailing => "disk-failing",
            Self::Join => "join",
            Self::Byzantine { .. } => "byzantine",
        }
    }

    /// Whether the fault adds hosts instead of affecting existing hosts.
    pub(super) fn brings_hosts(self) -> bool {
        matches!(self, Self::Join | Self::Byzantine { .. })
    }

    /// Whether `every` is the interval between the fault's steps, rather than the interval at which
    /// the whole fault repeats.
    pub(super) fn has_own_beat(self) -> bool {
        matches!(
            self,
            Self::RollingRestart | Self::Flapping | Self::Byzantine { .. }
        )
    }

    /// Whether the fault affects files, which members have only if snapshots are enabled.
    pub(super) fn is_of_disks(self) -> bool {
        matches!(self, Self::DiskFull | Self::DiskFailing)
    }
}

/// An example of each kind of fault, with a one-line description.
pub const FAULT_KINDS: &[(&str, &str)] = &[
    (
        "crash 10 at 10s",
        "Processes crash; with 'for TIME', they restart after that time.",
    ),
    (
        "power-loss node-3 at 10s for 1m",
        "Machines lose power and stop responding entirely.",
    ),
    (
        "remove 2 at 10s",
        "Containers are removed: processes crash, and their addresses disappear 100 ms later.",
    ),
    ("leave 2 at 10s", "Members leave gracefully."),
    (
        "rolling-restart all at 10s for 3s every 5s",
        "One member leaves every 5 s and returns 3 s later.",
    ),
    (
        "pause 5 at 10s for 8s every 30s",
        "Processes stop running, while their kernels still respond.",
    ),
    (
        "freeze 1 at 10s for 3s",
        "Machines are suspended, so that not even their kernels respond.",
    ),
    (
        "slow 50ms of 5 at 10s for 1m",
        "Each message and timer takes this long to handle.",
    ),
    (
        "block 5 at 10s for 8s",
        "The members' traffic is held back, while their timers keep running.",
    ),
    (
        "partition 30% at 10s for 1m",
        "The members are cut off from the rest of the cluster.",
    ),
    (
        "flapping 1 at 10s for 1m every 5s",
        "The members are alternately disconnected and reconnected.",
    ),
    ("deaf 1% at 10s", "All incoming traffic is dropped."),
    ("mute 1% at 10s", "All outgoing traffic is dropped."),
    (
        "loss 80% of 10 at 10s",
        "This share of incoming and outgoing packets is dropped.",
    ),
    (
        "delay 200ms of 5 at 10s for 1m",
        "Incoming and outgoing traffic is delayed.",
    ),
    (
        "disk-full 5 at 10s for 1m",
        "Disks have no space for snapshots; requires snapshots=true.",
    ),
    (
        "disk-failing 5 at 10s for 1m",
        "Half of all snapshot writes fail; requires snapshots=true.",
    ),
    ("join 20 at 10s", "New members join."),
    (
        "byzantine forged of 1 at 10s for 1m",
        "A peer with the gossip key misbehaves: malformed, replayed, forged, impersonating.",
    ),
    (
        "byzantine malformed+replayed of 2 without key at 10s for 1m every 50ms",
        "Two peers without the key each send 20 messages a second; requires encrypted=true.",
    ),
];

/// The default mean time between two messages of a byzantine peer.
pub(super) const LIES_EVERY: Duration = Duration::from_millis(100);

impl Fault {
    /// Parses a fault: its kind and target, followed by `at TIME`, `for TIME` and `every TIME` in
    /// any order. `at` defaults to 10 s.
    ///
    /// # Errors
    /// Returns a sentence that describes the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::read(text).map_err(|problem| {
            let examples: Vec<_> = FAULT_KINDS.iter().map(|(example, _)| *example).collect();
            format!("{text:?}: {problem}. Examples: {}", examples.join("; "))
        })
    }

    fn read(text: &str) -> Result<Self, SetupError> {
        let mut words = text.split_whitespace();
        let word = words
            .next()
            .ok_or_else(|| SetupError("the fault is empty".to_owned()))?;
        let kind = match word {
            "loss" | "delay" | "slow" | "byzantine" => {
                let what = if word == "byzantine" {
                    "a behavior"
                } else {
                    "an amount"
                };
                let amount = words
                    .next()
                    .ok_or_else(|| SetupError(format!("'{word}' needs {what}")))?;
                if words.next() != Some("of") {
                    return Err(SetupError(format!(
                        "expected 'of' and a target after '{word} {amount}'"
                    )));
                }
                match word {
                    "loss" => FaultKind::Loss(share(amount)?),
                    "slow" => FaultKind::Slow(time_over_zero(amount)?),
                    "byzantine" => FaultKind::Byzantine {
                        lies: Lies::parse(amount)?,
                        has_key: true,
                    },
                    _ => FaultKind::Delay(time_over_zero(amount)?),
                }
            }
            _ => FaultKind::WITHOUT_AMOUNT
                .into_iter()
                .find(|kind| kind.word() == word)
                .ok_or_else(|| SetupError(format!("unknown fault '{word}'")))?,
        };
        let whom = words
            .next()
            .ok_or_else(|| SetupError(format!("'{word}' needs a target")))?;
        let mut fault = Self {
            kind,
            target: Target::parse(whom)?,
            at: Duration::from_secs(10),
            lasting: None,
            every: None,
        };
        while let Some(when) = words.next() {
            let Some(span) = words.next() else {
                return Err(SetupError(format!("'{when}' needs a time after it")));
            };
            if let ("without", "key", FaultKind::Byzantine { has_key, .. }) =
                (when, span, &mut fault.kind)
            {
                *has_key = false;
                continue;
            }
            match when {
                "at" => fault.at = time(span)?,
                "for" => fault.lasting = Some(time_over_zero(span)?),
                "every" => fault.every = Some(time_over_zero(span)?),
                other => {
                    return Err(SetupError(format!(
                        "expected at, for or every, found '{other}'"
                    )));
                }
            }
        }
        fault.check()?;
        Ok(fault)
    }

    fn check(&self) -> Result<(), SetupError> {
        let word = self.kind.word();
        let needs_beat = matches!(self.kind, FaultKind::RollingRestart | FaultKind::Flapping);
        let needs_span = needs_beat
            || matches!(
                self.kind,
                FaultKind::Pause | FaultKind::Freeze | FaultKind::Block
            );
        if needs_span && self.lasting.is_none() {
            return Err(SetupError(format!("'{word}' needs 'for TIME'")));
        }
        if needs_beat && self.every.is_none() {
            return Err(SetupError(format!("'{word}' needs 'every TIME'")));
        }
        if self
            .every
            .is_some_and(|every| every < Duration::from_millis(10))
        {
            return Err(SetupError(
                "the minimum interval for 'every' is 10 ms".to_owned(),
            ));
        }
        if self.kind.brings_hosts() && !matches!(self.target, Target::Count(_)) {
            let whose = if self.kind == FaultKind::Join {
                "members"
            } else {
                "peers"
            };
            return Err(SetupError(format!(
                "'{word}' needs the number of new {whose}"
            )));
        }
        if let (FaultKind::Byzantine { .. }, Target::Count(LIARS_MAX..)) = (self.kind, &self.target)
        {
            return Err(SetupError(format!(
                "there must be fewer than {LIARS_MAX} byzantine peers"
            )));
        }
        if self.kind == FaultKind::Join && self.lasting.is_some() {
            return Err(SetupError(
                "'join' takes no duration; use 'leave' to remove members".to_owned(),
            ));
        }
        if self.kind == FaultKind::Partition && self.target == Target::All {
            return Err(SetupError(
                "'partition all' leaves no members on the other side".to_owned(),
            ));
        }
        Ok(())
    }

    /// The duration of one occurrence in a cluster of this size, or `None` if it is permanent.
    pub(super) fn over_after(&self, nodes: usize) -> Option<Duration> {
        match (self.kind, self.every) {
            (FaultKind::RollingRestart, Some(every)) => {
                let turns = u32::try_from(self.target.count(nodes)).unwrap_or(u32::MAX);
                Some(every.saturating_mul(turns) + self.lasting?)
            }
            _ => self.lasting,
        }
    }

    /// Describes the fault without its timing.
    pub fn title(&self) -> String {
        let word = self.kind.word();
        match self.kind {
            FaultKind::Byzantine { lies, has_key } => {
                let without = if has_key { "" } else { " without key" };
                format!("{word} {lies} of {}{without}", self.target)
            }
            FaultKind::Loss(share) => format!("{word} {} of {}", percent(share), self.target),
            FaultKind::Delay(by) | FaultKind::Slow(by) => {
                format!("{word} {} of {}", span::text(by), self.target)
            }
            _ => format!("{word} {}", self.target),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.title(), span::text(self.at))?;
        if let Some(lasting) = self.lasting {
            write!(f, " for {}", span::text(lasting))?;
        }
        if let Some(every) = self.every {
            write!(f, " every {}", span::text(every))?;
        }
        Ok(())
    }
}

impl Target {
    fn parse(text: &str) -> Result<Self, SetupError> {
        let wrong = || {
            SetupError(format!(
                "invalid target '{text}'; use a count (10), a share (5%), a name (node-3), or all"
            ))
        };
        if text == "all" {
            return Ok(Self::All);
        }
        if text.ends_with('%') {
            return match share(text)? {
                share if share > 0.0 => Ok(Self::Share(share)),
                _zero => Err(wrong()),
            };
        }
        if let Some(number) = text.strip_prefix("node-") {
            return number
                .parse()
                .ok()
                .filter(|number| *number > 0)
                .map(Self::Node)
                .ok_or_else(wrong);
        }
        text.parse()
            .ok()
            .filter(|count| *count > 0)
            .map(Self::Count)
            .ok_or_else(wrong)
    }

    /// The number of members, in a cluster of `nodes`.
    pub fn count(&self, nodes: usize) -> usize {
        match self {
            Self::Count(count) => *count,
            // 7% of 100 must be 7, although 0.07 is not exact in binary.
            Self::Share(share) => (share * nodes as f64 - 1e-9).ceil() as usize,
            Self::Node(_) => 1,
            Self::All => nodes,
        }
    }
}

/// Formats a fraction as a percentage.
fn percent(share: f64) -> String {
    format!("{}%", (share * 1e8).round() / 1e6)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Share(share) => f.write_str(&percent(*share)),
            Self::Node(number) => write!(f, "node-{number}"),
            Self::All => f.write_str("all"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_is_read_and_written_again() {
        for (example, _) in FAULT_KINDS {
            let fault = Fault::parse(example).unwrap_or_else(|why| panic!("{why}"));
            assert_eq!(fault.to_string(), *example);
        }
        assert_eq!(
            Fault::parse("crash 3").map(|fault| fault.to_string()),
            Ok("crash 3 at 10s".to_owned())
        );
    }

    #[test]
    fn percentages_select_the_expected_count_and_round_trip() {
        for (text, nodes, count) in [
            ("7%", 100, 7),
            ("55%", 100, 55),
            ("1%", 100, 1),
            ("1%", 101, 2),
            ("33.3%", 10, 4),
            ("0.1%", 10, 1),
        ] {
            let fault =
                Fault::parse(&format!("crash {text} at 10s")).unwrap_or_else(|why| panic!("{why}"));
            assert_eq!(
                (fault.target.count(nodes), fault.title()),
                (count, format!("crash {text}"))
            );
        }
        let loss = Fault::parse("loss 7% of 14% at 10s").unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(loss.to_string(), "loss 7% of 14% at 10s");
    }

    #[test]
    fn invalid_faults_are_rejected_with_a_reason() {
        for (text, what) in [
            ("", "the fault is empty"),
            ("explode 3", "unknown fault 'explode'"),
            ("crash", "needs a target"),
            ("crash -1", "invalid target '-1'"),
            ("crash 0", "invalid target '0'"),
            ("crash 0%", "invalid target '0%'"),
            ("crash node-0", "invalid target"),
            ("crash 3 at", "'at' needs a time"),
            ("crash 3 at noon", "invalid duration"),
            ("crash 3 on 5s", "expected at, for or every, found 'on'"),
            ("pause 3 at 5s", "needs 'for TIME'"),
            ("flapping 3 at 5s for 10s", "needs 'every TIME'"),
            ("pause 3 for 1s every 1ms", "is 10 ms"),
            ("loss 80% 10", "expected 'of'"),
            ("slow 10 at 5s", "expected 'of'"),
            ("slow 0s of 10", "must be longer than zero"),
            ("block 10", "needs 'for TIME'"),
            ("loss 180% of 10", "invalid share"),
            ("join 10%", "number of new members"),
            ("byzantine", "needs a behavior"),
            ("byzantine 2 at 10s", "expected 'of'"),
            ("byzantine white of 2", "unknown byzantine behavior 'white'"),
            ("byzantine forged of 10%", "number of new peers"),
            ("byzantine forged of 1000", "fewer than"),
            (
                "byzantine forged of 1 without at 5s",
                "expected at, for or every, found 'without'",
            ),
            (
                "crash 1 without key",
                "expected at, for or every, found 'without'",
            ),
            ("partition all", "no members on the other side"),
        ] {
            let why = Fault::parse(text).expect_err(text);
            assert!(why.contains(what), "{text}: {why}");
        }
    }
}
