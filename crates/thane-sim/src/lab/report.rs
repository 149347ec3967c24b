//! The measurements of one run. Times are in seconds from the moment the cluster had formed, or
//! from the first start if the run measures the formation itself.

use serde::Serialize;

use super::meter::EXCUSED;
use super::timeline::Timeline;

/// The results of one run.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The run's seed.
    pub seed: u64,
    /// The initial number of members.
    pub nodes: usize,
    /// Virtual seconds measured.
    pub seconds: f64,
    /// Whether the run was interrupted.
    pub interrupted: bool,
    /// Virtual seconds that the cluster took to form before the clock started; `null` if it formed
    /// afterwards.
    pub formed_before: Option<f64>,
    /// A hash of all outputs of all nodes. The same seed and settings produce the same hash.
    pub trace: String,
    /// Each crash and its detection.
    pub crashes: Vec<Crash>,
    /// Members declared failed, and why.
    pub alarms: Alarms,
    /// How each user event spread.
    pub events: Vec<Spread>,
    /// How each message to a topic spread.
    pub messages: Vec<Spread>,
    /// The cost of gossiping topic messages, and the deliveries that gossip missed; `null` if no
    /// messages were sent.
    pub gossip: Option<Gossip>,
    /// The results of queries.
    pub queries: Queries,
    /// Network traffic.
    pub traffic: Traffic,
    /// The cluster's formation; `null` if it formed before the clock started.
    pub start: Option<Started>,
    /// The convergence time after each change.
    pub agreements: Vec<Agreement>,
    /// The number of distinct cluster sizes that members saw, sampled once per second.
    pub view_sizes: usize,
    /// The number of members with an incorrect view at the end.
    pub views_wrong_at_end: usize,
    /// A time series of the cluster's state.
    pub samples: Vec<Sample>,
    /// The faults and their times.
    pub faults: Vec<FaultMark>,
    /// The timeline of suspicions about one member, if any member was suspected.
    pub timeline: Option<Timeline>,
    /// The activity of byzantine peers, if there were any.
    pub lies: Option<Lied>,
    /// The first invariant violation, which ended the run; `null` if there was none or checking was
    /// disabled.
    pub broken_rule: Option<BrokenRule>,
}

/// Messages of byzantine peers and their effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Lied {
    /// Messages that they sent, in packets and over streams.
    pub sent: u64,
    /// Packets and messages that members rejected as malformed or invalid.
    pub refused: u64,
    /// Fictitious names that at least one member listed.
    pub false_names: usize,
    /// Forged user events that were delivered, counted once for each member.
    pub false_events: u64,
    /// Members that stopped because a majority attributed their name to another address.
    pub stopped: u64,
}

/// A violation of a protocol invariant.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct BrokenRule {
    /// The time of the violation.
    pub at: f64,
    /// The member that violated it.
    pub member: String,
    /// The rule, as a sentence.
    pub rule: String,
    /// A description of the violation.
    pub what: String,
}

/// A crash and its detection.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Crash {
    /// The member that crashed.
    pub member: String,
    /// The time of the crash.
    pub at: f64,
    /// Whether the whole machine went down, so that connections time out.
    pub silent: bool,
    /// Seconds until the first member suspected it.
    pub suspected: Option<f64>,
    /// Seconds until the first member detected it.
    pub first: Option<f64>,
    /// Seconds until half of the members that should detect it had done so.
    pub half: Option<f64>,
    /// Seconds until the last member detected it; `null` if some never did.
    pub last: Option<f64>,
    /// The number of members that detected it.
    pub aware: usize,
    /// The number of members that had not detected the crash when the crashed member restarted or
    /// the run ended.
    pub unaware: usize,
    /// Each member's detection delay in seconds, sorted.
    #[serde(skip)]
    pub delays: Vec<f32>,
}

/// Counts of failure declarations, classified by the true state at the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Alarms {
    /// The member was down.
    pub right: u64,
    /// The member had restarted or reconnected less than a minute earlier.
    pub outdated: u64,
    /// The member's process was paused.
    pub paused: u64,
    /// There was no path between the two members.
    pub cut_off: u64,
    /// A fault was impairing the member, or the member had been impaired or paused within the last
    /// ten seconds.
    pub impaired: u64,
    /// A false positive: the member was up, healthy and reachable.
    pub wrong: u64,
    /// The false positives declared by members that were healthy themselves.
    pub wrong_at_healthy: u64,
    /// The number of members that were the subject of a false positive.
    pub wronged_members: u64,
    /// The median time to correct a false positive, in milliseconds.
    pub back_after_ms_median: Option<u64>,
    /// The maximum time to correct a false positive, in milliseconds.
    pub back_after_ms_max: Option<u64>,
    /// False positives that were still uncorrected at the end.
    pub not_back: u64,
    /// The number of suspicions about members that were up.
    pub suspicions_of_the_living: u64,
    /// The number of suspicions about members that were down.
    pub suspicions_of_the_dead: u64,
    /// The number of times that a member marked a running member unreachable.
    pub marks_of_the_living: u64,
    /// The median time from a crash until every member had marked it unreachable or declared it
    /// failed, in milliseconds.
    pub avoided_after_ms_median: Option<u64>,
}

/// The cost of messages to a topic, and how many members gossip missed.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Gossip {
    /// The mean number of copies of each message that a member sent.
    pub copies: f64,
    /// Deliveries that gossip missed and anti-entropy repaired.
    pub caught_up: u64,
}

/// How a user event or a message spread.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Spread {
    /// When it was sent.
    pub at: f64,
    /// The number of members that should have received it.
    pub members: usize,
    /// The number of members that received it.
    pub reached: usize,
    /// Seconds until 50% of the members had it.
    pub half: Option<f64>,
    /// Seconds until 99% of the members had it.
    pub nearly_all: Option<f64>,
    /// Seconds until all members had it; `null` if some never received it.
    pub all: Option<f64>,
    /// Each member's delivery delay in seconds, sorted.
    #[serde(skip)]
    pub delays: Vec<f32>,
}

/// The state of a user event or message at the end of its run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpreadEnd {
    /// It reached all members that were present.
    Reached,
    /// Some members did not receive it, despite having had enough time.
    Missed,
    /// Some members have not received it, but it was sent shortly before the end.
    UnderWay,
}

impl Spread {
    /// Its state at the end of a run of this many seconds.
    pub fn end(&self, run_seconds: f64) -> SpreadEnd {
        if self.reached >= self.members {
            SpreadEnd::Reached
        } else if run_seconds - self.at < EXCUSED.as_secs_f64() {
            SpreadEnd::UnderWay
        } else {
            SpreadEnd::Missed
        }
    }
}

/// The results of queries.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Queries {
    /// The number of queries sent.
    pub asked: usize,
    /// The number of acknowledgements expected.
    pub acks_expected: u64,
    /// Acknowledgements that arrived in time.
    pub acks: u64,
    /// The time in seconds until a query's last acknowledgement arrived, as the median over all
    /// queries.
    pub last_ack_median: Option<f64>,
}

/// Network traffic. Byte counts exclude UDP, TCP and IP headers.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Traffic {
    /// Mean UDP packets sent per member per second.
    pub packets: f64,
    /// Mean UDP bytes sent per member per second.
    pub packet_bytes: f64,
    /// Mean TCP bytes sent per member per second.
    pub stream_bytes: f64,
    /// The highest rate of any member, in bytes per second.
    pub busiest_bytes: f64,
    /// The highest traffic within one second of the run, in bytes per member.
    pub peak_bytes: f64,
    /// Traffic between regions; `null` if all members are in one.
    pub between_regions: Option<Between>,
}

/// Traffic between regions, as a mean per member and second.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Between {
    /// UDP packets.
    pub packets: f64,
    /// Bytes over UDP.
    pub packet_bytes: f64,
    /// Bytes over TCP.
    pub stream_bytes: f64,
}

/// The formation of a cluster whose first process started at time zero.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Started {
    /// When the last process started; `null` if the run ended first.
    pub last: Option<f64>,
    /// The first time, after all members had started, at which every list held exactly the running
    /// members; `null` if that never happened.
    pub complete: Option<f64>,
}

/// A change and its convergence time.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Agreement {
    /// The change.
    pub what: String,
    /// The time of the change.
    pub at: f64,
    /// Seconds until every member's list was correct; `null` if that never happened.
    pub after: Option<f64>,
}

/// The cluster's state at one moment. Counts cover the time since the previous sample.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Sample {
    /// The time of the sample.
    pub at: f64,
    /// The number of members that are up.
    pub up: usize,
    /// The number of members whose list differs from the set of members that are up.
    pub differing: usize,
    /// The total number of incorrect entries in all lists.
    pub wrong_entries: u64,
    /// UDP packets sent.
    pub packets: u64,
    /// UDP bytes sent.
    pub packet_bytes: u64,
    /// Bytes written to TCP streams.
    pub stream_bytes: u64,
    /// Failure declarations about members that were up, healthy and reachable.
    pub wrong_alarms: u64,
    /// New suspicions.
    pub suspicions: u64,
}

impl Sample {
    /// Merges consecutive samples until at most `most` remain. Counts are added, and the worst
    /// disagreement is kept.
    pub(super) fn merged(samples: &[Self], most: usize) -> Vec<Self> {
        let merge = |earlier: Self, next: &Self| Self {
            packets: earlier.packets + next.packets,
            packet_bytes: earlier.packet_bytes + next.packet_bytes,
            stream_bytes: earlier.stream_bytes + next.stream_bytes,
            wrong_alarms: earlier.wrong_alarms + next.wrong_alarms,
            suspicions: earlier.suspicions + next.suspicions,
            differing: earlier.differing.max(next.differing),
            wrong_entries: earlier.wrong_entries.max(next.wrong_entries),
            ..*next
        };
        let bins = samples.chunks(samples.len().div_ceil(most).max(1));
        bins.map(|bin| bin[1..].iter().fold(bin[0], merge))
            .collect()
    }
}

/// A fault, as marked on charts.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FaultMark {
    /// A description of the fault.
    pub what: String,
    /// Its start time.
    pub from: f64,
    /// Its end time. Equal to `from` if the fault is instantaneous or permanent.
    pub until: f64,
}
