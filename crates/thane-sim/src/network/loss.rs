//! Models of random packet loss.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use thane_core::Time;

use crate::portable::exp;
use crate::rng::SimRng;
use crate::span;

/// A model of random packet loss. In TOML and JSON, it is either a fraction (`0.05`) or the fields
/// of [`Bursts`].
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Loss {
    /// Each packet is lost independently with this probability, from 0 to 1.
    Uniform(f64),
    /// Packets are lost in bursts.
    Bursts(Bursts),
}

/// The Gilbert-Elliott model of burst loss. Each direction of a link is in a good or a bad state,
/// and switches state after an exponentially distributed time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bursts {
    /// Mean time in the good state.
    #[serde(with = "span")]
    pub every: Duration,
    /// Mean time in the bad state.
    #[serde(with = "span")]
    pub lasting: Duration,
    /// The loss rate in the bad state, from 0 to 1.
    #[serde(default = "one")]
    pub within: f64,
    /// The loss rate in the good state, from 0 to 1.
    #[serde(default)]
    pub between: f64,
}

fn one() -> f64 {
    1.0
}

impl Loss {
    /// No loss.
    pub const NONE: Self = Self::Uniform(0.0);

    /// Whether this model never loses a packet.
    pub fn is_none(&self) -> bool {
        match self {
            Self::Uniform(share) => *share <= 0.0,
            Self::Bursts(bursts) => bursts.within <= 0.0 && bursts.between <= 0.0,
        }
    }

    /// The long-run loss rate.
    pub fn mean(&self) -> f64 {
        match self {
            Self::Uniform(share) => share.clamp(0.0, 1.0),
            Self::Bursts(it) => {
                let bad = it.bad_share();
                bad * it.within.clamp(0.0, 1.0) + (1.0 - bad) * it.between.clamp(0.0, 1.0)
            }
        }
    }
}

impl From<f64> for Loss {
    fn from(share: f64) -> Self {
        Self::Uniform(share)
    }
}

impl Bursts {
    /// The fraction of time spent in the bad state.
    fn bad_share(&self) -> f64 {
        let good = self.every.as_secs_f64();
        let bad = self.lasting.as_secs_f64();
        if good + bad > 0.0 {
            bad / (good + bad)
        } else {
            0.0
        }
    }
}

/// The state of one direction when it was last sampled. State changes need no scheduled events,
/// because the probability of the current state can be computed from the last sample.
#[derive(Debug, Clone, Copy)]
pub(super) struct Weather {
    at: Time,
    bad: bool,
}

impl Weather {
    /// Samples the state at `now`, given the previous sample.
    pub(super) fn at(bursts: &Bursts, before: Option<Self>, now: Time, rng: &mut SimRng) -> Self {
        let share = bursts.bad_share();
        let chance = match before {
            None => share,
            Some(Self { at, bad }) if at >= now => f64::from(u8::from(bad)),
            Some(Self { at, bad }) => {
                let rate = 1.0 / bursts.every.as_secs_f64().max(1e-9)
                    + 1.0 / bursts.lasting.as_secs_f64().max(1e-9);
                let remembered = exp(-rate * now.since(at).as_secs_f64());
                share + (f64::from(u8::from(bad)) - share) * remembered
            }
        };
        // Stream retransmissions are sampled ahead of time, so `now` may be before the last sample.
        // Never move backward.
        let at = before.map_or(now, |sample| sample.at.max(now));
        Self {
            at,
            bad: rng.chance(chance),
        }
    }

    pub(super) fn share(self, bursts: &Bursts) -> f64 {
        if self.bad {
            bursts.within
        } else {
            bursts.between
        }
    }

    pub(super) fn is_bad(self) -> bool {
        self.bad
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bursts_last_as_long_and_come_as_often_as_asked() {
        let bursts = Bursts {
            every: Duration::from_secs(4),
            lasting: Duration::from_secs(1),
            within: 1.0,
            between: 0.0,
        };
        let mut rng = SimRng::new(3, "test", 0);
        let mut now = Time::ZERO;
        let mut weather = None;
        let mut bad = 0;
        let mut begun = 0;
        let looks = 2_000_000;
        for _ in 0..looks {
            now += Duration::from_millis(10);
            let next = Weather::at(&bursts, weather, now, &mut rng);
            bad += i32::from(next.bad);
            begun += i32::from(next.bad && !weather.is_some_and(|it: Weather| it.bad));
            weather = Some(next);
        }
        let share = f64::from(bad) / f64::from(looks);
        assert!(
            (share - 0.2).abs() < 0.01,
            "the link was in the bad state for {share} of the time"
        );
        let length = f64::from(bad) * 0.01 / f64::from(begun);
        assert!((length - 1.0).abs() < 0.05, "bursts of {length} s");
        assert!((Loss::Bursts(bursts).mean() - 0.2).abs() < 1e-9);
    }

    #[test]
    fn both_forms_are_read() {
        let uniform: Loss = serde_json::from_str("0.05").expect("a share");
        assert_eq!(uniform, Loss::Uniform(0.05));
        let bursts: Loss =
            serde_json::from_str(r#"{"every": "10s", "lasting": "500ms"}"#).expect("bursts");
        let Loss::Bursts(bursts) = bursts else {
            panic!("{bursts:?}")
        };
        assert_eq!((bursts.within, bursts.between), (1.0, 0.0));
    }
}
