//! Why a member was absent, or this agent was down. The journal groups entries by these kinds, so
//! their sentences may be reworded.

use serde::{Deserialize, Serialize};
use thane::Cause;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reason {
    // Members.
    Refused,
    NoResponse,
    Silent,
    Stopping,
    MarkExpired,
    Unsteady,
    MissedProbe,
    Steady,
    LeftGracefully,
    ForcedToLeave,
    Pruned,
    Revoked,
    Expired,
    // This agent.
    Stopped,
    StoppedWithoutSaving,
    Crashed,
    CrashedUndated,
    /// A reason of a later release.
    #[serde(other)]
    Unknown,
}

impl Reason {
    pub(crate) fn of(cause: &Cause) -> Option<Self> {
        Some(match cause {
            Cause::Refused { .. } | Cause::Crashed { .. } => Self::Refused,
            Cause::SuspicionExpired { .. } | Cause::DeclaredDead { .. } => Self::NoResponse,
            Cause::Silent { .. } => Self::Silent,
            Cause::Stopping => Self::Stopping,
            Cause::MarkExpired => Self::MarkExpired,
            Cause::Unsteady { .. } => Self::Unsteady,
            Cause::ProbeFailed(_) | Cause::Accused { .. } => Self::MissedProbe,
            Cause::Steady { .. } => Self::Steady,
            Cause::SaidGoodbye { .. } => Self::LeftGracefully,
            Cause::LeaveIntent { .. } => Self::ForcedToLeave,
            Cause::Pruned => Self::Pruned,
            Cause::Revoked => Self::Revoked,
            Cause::TimedOut { .. } => Self::Expired,
            _ => return None,
        })
    }

    /// Describes the reason in a few words. `thane explain` has the full sentence.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Refused => "connection refused: the host is up, but the agent is not running",
            Self::NoResponse => "no response to probes from any member",
            Self::Silent => "its observers get no response from its host",
            Self::Stopping => "it announced its shutdown",
            Self::MarkExpired => "no member has confirmed the silence",
            Self::Unsteady => "most pings to it are lost",
            Self::MissedProbe => "no response to a probe",
            Self::Steady => "responding again",
            Self::LeftGracefully => "left gracefully",
            Self::ForcedToLeave => "removed with force-leave",
            Self::Pruned => "removed with force-leave -prune",
            Self::Revoked => "revoked by the operator",
            Self::Expired => "expired after a long absence",
            Self::Stopped => "it was stopped",
            Self::StoppedWithoutSaving => "it was stopped, but could not save its last entries",
            Self::Crashed => "it crashed or lost power at about this time",
            Self::CrashedUndated => "it crashed or lost power at some time in this period",
            Self::Unknown => "",
        }
    }
}

/// The cause of an entry. A check's output, for example, has no reason.
#[derive(Debug, Clone, Default)]
pub(super) struct Explanation {
    pub(super) reason: Option<Reason>,
    pub(super) text: String,
}

impl From<Reason> for Explanation {
    fn from(reason: Reason) -> Self {
        Self {
            reason: Some(reason),
            text: reason.text().to_owned(),
        }
    }
}

impl From<String> for Explanation {
    fn from(text: String) -> Self {
        Self { reason: None, text }
    }
}

impl From<&str> for Explanation {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}
