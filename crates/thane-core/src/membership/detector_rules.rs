//! The failure detector's rules, each of which can be switched on or off.

use std::str::FromStr;

/// The rules of failure detection. Start from a constructor and override what you need.
///
/// Every combination speaks the same protocol, so members with different rules can share a cluster.
/// A rule only determines when this node checks other members, which evidence it accepts, and when
/// it reports a failure. The default is [`Detector::thane`].
///
/// SWIM is described by Das, Gupta and Motivala (DSN 2002). Lifeguard is described by Dadgar,
/// Phillips and Currey (DSN 2018), who name its three components in section 4. Suspicion timeouts
/// are set by [`crate::Config::suspicion_mult`] (Lifeguard's alpha) and
/// [`crate::Config::suspicion_max_timeout_mult`] (its beta).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each flag is an independent rule, and all combinations are valid"
)]
pub struct Detector {
    /// Lifeguard's LHA-Probe: the node keeps a health score, requests nacks from relays, and allows
    /// more time for probes while it is unhealthy. When off, the score stays at 0 and no nacks are
    /// requested.
    pub lha_probe: bool,
    /// Lifeguard's LHA-Suspicion: the suspicion timeout starts long and shrinks as other members
    /// confirm it. When off, it is fixed at `suspicion_mult × log10(n) × probe_interval` as in
    /// SWIM, and confirmations are neither awaited nor forwarded.
    pub lha_suspicion: bool,
    /// Lifeguard's Buddy System: a ping to a suspect carries the accusation. When off, the suspect
    /// learns of the accusation by gossip, like any other member.
    pub buddy: bool,
    /// Treats waking up much later than scheduled as a pause. After a pause, the node abandons the
    /// current probe, extends suspicions by the lost time, and exchanges state before accusing any
    /// member. Likewise, while it cannot send packets, it does not accuse or fail members over
    /// missed responses.
    ///
    /// With [`Capabilities::REACH_CHECK`](crate::Capabilities::REACH_CHECK), the node also
    /// withholds suspicions until another member has reached it at its advertised address. Thane
    /// only.
    pub pause_doubt: bool,
    /// Makes a relay send its nack after 80% of the probe timeout, as in the Lifeguard paper
    /// (section 4.1). When off, the relay waits for the full timeout as memberlist does, which is
    /// too late with typical settings.
    pub early_nacks: bool,
    /// Treats a refused connection as evidence that the process has died while its host is still
    /// up. If a ping gets no ack within a few round trips, a TCP ping follows immediately, and a
    /// refusal triggers an accusation. If refusals repeat and other members confirm them, the
    /// member is declared failed without waiting for the suspicion timeout.
    ///
    /// With [`Capabilities::OBSERVERS`](crate::Capabilities::OBSERVERS), three members also observe
    /// each member, and notice a crash within milliseconds. Requires [`crate::Config::tcp_pings`].
    /// Thane only.
    pub refusals: bool,
    /// Makes a member that receives an accusation check the accused directly, over UDP and TCP, and
    /// notify it of the accusation. Requires [`crate::Config::tcp_pings`]. Thane only.
    pub look_for_yourself: bool,
    /// Makes an observer declare a silent host failed, instead of marking it unreachable. That
    /// takes less than two seconds, and includes hosts that are merely cut off or frozen for that
    /// long; they return once they respond. A paused process is spared, because its kernel still
    /// responds. Requires [`Self::refusals`]. Thane only, and off by default.
    pub silent_witnesses: bool,
    /// Reports an unsteady member as failed. An unsteady member responds only intermittently,
    /// because it loses most of its packets or receives nothing half of the time.
    ///
    /// Five other members must each have lost four of five pings to it while it was alive, and this
    /// node must have lost three of five (or two, if eight members report losses). The member is
    /// reported as back one minute after the losses stop. Until then, its refutations are ignored.
    /// Requires at least twelve members. Thane only, and off by default.
    pub unsteady: bool,
    /// Sends death notices and their refutations in an immediate extra gossip round instead of
    /// waiting for the next round. Thane only.
    pub spread_at_once: bool,
}

impl Detector {
    /// SWIM with suspicion: fixed timeouts, no health score.
    pub const fn swim() -> Self {
        Self {
            lha_probe: false,
            lha_suspicion: false,
            buddy: false,
            pause_doubt: false,
            early_nacks: false,
            refusals: false,
            look_for_yourself: false,
            silent_witnesses: false,
            unsteady: false,
            spread_at_once: false,
        }
    }

    /// SWIM plus Lifeguard's health score and its effect on probes.
    pub const fn lha_probe() -> Self {
        Self {
            lha_probe: true,
            ..Self::swim()
        }
    }

    /// SWIM plus Lifeguard's shrinking suspicion timeouts.
    pub const fn lha_suspicion() -> Self {
        Self {
            lha_suspicion: true,
            ..Self::swim()
        }
    }

    /// SWIM plus Lifeguard's Buddy System, which sends the accusation with the ping.
    pub const fn buddy() -> Self {
        Self {
            buddy: true,
            ..Self::swim()
        }
    }

    /// All of Lifeguard and nothing else, as in memberlist and Serf.
    pub const fn lifeguard() -> Self {
        Self {
            lha_probe: true,
            lha_suspicion: true,
            buddy: true,
            ..Self::swim()
        }
    }

    /// Lifeguard plus Thane's own rules.
    pub const fn thane() -> Self {
        Self {
            pause_doubt: true,
            early_nacks: true,
            refusals: true,
            look_for_yourself: true,
            spread_at_once: true,
            ..Self::lifeguard()
        }
    }

    /// Like [`Detector::thane`], but declares a silent host failed where the default only marks it
    /// unreachable.
    pub const fn eager() -> Self {
        Self {
            silent_witnesses: true,
            ..Self::thane()
        }
    }

    /// Like [`Detector::thane`], but also reports members as failed if they are only intermittently
    /// reachable.
    pub const fn steady() -> Self {
        Self {
            unsteady: true,
            ..Self::thane()
        }
    }
}

/// A named rule set.
type Named = (&'static str, Detector);

/// The rule sets by the names used in flags and configuration files, with the user-facing sets
/// first.
const NAMED: [Named; 9] = [
    ("thane", Detector::thane()),
    ("eager", Detector::eager()),
    ("steady", Detector::steady()),
    ("serf", Detector::lifeguard()),
    ("lifeguard", Detector::lifeguard()),
    ("swim", Detector::swim()),
    ("lha-probe", Detector::lha_probe()),
    ("lha-suspicion", Detector::lha_suspicion()),
    ("buddy", Detector::buddy()),
];

/// The error for an unknown detector name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown detector '{0}'; valid values are {names}", names = NAMED.map(|(name, _)| name).join(", "))]
pub struct UnknownDetector(String);

/// Parses `thane`, `eager`, `steady`, `serf` or `lifeguard`. The names `swim`, `lha-probe`,
/// `lha-suspicion` and `buddy` are available for comparisons.
///
/// ```
/// # use thane_core::Detector;
/// assert_eq!("serf".parse(), Ok(Detector::lifeguard()));
/// assert!("quick".parse::<Detector>().is_err());
/// ```
impl FromStr for Detector {
    type Err = UnknownDetector;

    fn from_str(name: &str) -> Result<Self, UnknownDetector> {
        let found = NAMED.into_iter().find(|(known, _)| *known == name);
        found
            .map(|(_, detector)| detector)
            .ok_or_else(|| UnknownDetector(name.to_owned()))
    }
}

impl Default for Detector {
    fn default() -> Self {
        Self::thane()
    }
}
