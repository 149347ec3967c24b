//! A live view of a run from one member's perspective.

use std::fmt;

use thane_core::recording::Happening;
use thane_core::{Node, Time};

use super::{Play, Progress, Report};
use crate::lab::meter::Watched;
use crate::lab::setup::{Setup, SetupError};
use crate::world::HostId;

/// A member's state at one moment of a run.
#[derive(Debug)]
pub struct Scene<'a> {
    /// Virtual time since the start of the world.
    pub now: Time,
    /// The member.
    pub node: &'a Node,
    /// The member's events since the last scene, oldest first.
    pub happened: Vec<(Time, Happening)>,
    /// The faults that have started since the last scene.
    pub faults: Vec<String>,
    /// Whether the run ends here.
    pub is_last: bool,
}

/// A callback that watches a run. It returns false to end the run.
pub(super) struct Spectator<'a> {
    look: Box<dyn FnMut(Scene<'_>) -> bool + 'a>,
    faults: usize,
}

impl fmt::Debug for Spectator<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spectator")
            .field("faults", &self.faults)
            .finish_non_exhaustive()
    }
}

/// Runs a setup once, and passes a scene to `look` every 100 ms of virtual time. The scene is from
/// the watched member, or from the first member by default. While that member is down or paused,
/// the first available member is used.
///
/// # Errors
/// If the setup is incomplete or inconsistent.
pub fn watch<'a>(
    setup: &'a Setup,
    seed: u64,
    look: impl FnMut(Scene<'_>) -> bool + 'a,
) -> Result<Report, SetupError> {
    setup.complete()?;
    let mut play = Play::new(setup, seed);
    play.form(&mut |_: &Progress| true);
    play.spectator = Some(Spectator {
        look: Box::new(look),
        faults: 0,
    });
    play.go_on(&mut |_: &Progress| true);
    Ok(play.finish())
}

impl Play<'_> {
    /// Shows the current scene to the spectator, if any. Returns whether the run should continue.
    pub(super) fn show(&mut self) -> bool {
        let Some(spectator) = &mut self.spectator else {
            return true;
        };
        let wanted = self
            .setup
            .watch
            .map_or(HostId(0), |number| HostId(number as u32 - 1));
        let hosts = [wanted].into_iter().chain(self.world.hosts());
        let Some(host) = hosts
            .into_iter()
            .find(|host| self.world.is_running(*host) && !self.world.is_paused(*host))
        else {
            return true;
        };
        let watched = self.world.observer_mut().watched.replace(Watched {
            host,
            happened: Vec::new(),
        });
        let happened = watched
            .filter(|watched| watched.host == host)
            .map(|watched| watched.happened);
        let faults = self.marks[spectator.faults..]
            .iter()
            .map(|mark| mark.what.clone())
            .collect();
        spectator.faults = self.marks.len();
        let Some(node) = self.world.node(host) else {
            return true;
        };
        let now = self.world.now();
        let happened = happened.unwrap_or_default();
        let is_last = now >= self.zero + self.setup.duration;
        let scene = Scene {
            now,
            node,
            happened,
            faults,
            is_last,
        };
        (spectator.look)(scene)
    }
}

#[cfg(test)]
mod tests {
    use thane_core::recording::MemberChange;

    use super::*;

    #[test]
    fn a_spectator_sees_failures_and_can_stop_the_run() {
        let setup = Setup::parse("nodes=5, fault=crash 1 at 2s, duration=30s").unwrap();
        let mut failed = Vec::new();
        let mut faults = Vec::new();
        let mut last = Time::ZERO;
        let report = watch(&setup, 3, |scene| {
            for (_, happening) in &scene.happened {
                if let Happening::Member {
                    what: MemberChange::Failed,
                    change,
                } = happening
                {
                    failed.push(change.member.name.to_string());
                }
            }
            faults.extend(scene.faults);
            assert!(scene.now > last);
            last = scene.now;
            failed.is_empty()
        });
        assert!(report.unwrap().interrupted);
        assert_eq!((failed.len(), faults), (1, vec!["crash 1".to_owned()]));
    }
}
