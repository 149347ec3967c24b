//! No admitted member is ever locked out, whatever happens during a rolling migration.

use std::panic::{self, AssertUnwindSafe};
use std::time::Duration;

use thane_core::identity::{Mode, Role, Standing};
use thane_core::{Node, Output};
use thane_sim::{Crash, Latency, Loss, Quality, SimRng};
use thane_test_support::seeds;

use super::cluster::{Cluster, SECOND, host, name, with_gossip_key};

const MEMBERS: usize = 4;
const STEPS: usize = 24;
/// Maximum time for the cluster to become whole once the faults have stopped.
const HEALED_MAX: Duration = Duration::from_secs(240);
/// The time between a member's attempts to join, as with `retry_join`.
const RETRY_JOIN: Duration = Duration::from_secs(10);

struct Run {
    cluster: Cluster,
    rng: SimRng,
    modes: [Mode; MEMBERS],
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "identities", 0);
        let quality = Quality {
            latency: Latency::Uniform {
                from: Duration::from_millis(1),
                to: rng.span(SECOND / 500, SECOND / 20),
            },
            loss: Loss::Uniform(rng.unit() * 0.25),
            duplication: 0.05,
            stream_breaks: rng.unit() * 0.05,
            ..Quality::good()
        };
        // Some runs start further along, so that more of their faults hit members that require
        // identities.
        let mode = [Mode::Off, Mode::Off, Mode::Optional, Mode::Required][rng.below(4)];
        let mut run = Self {
            cluster: Cluster::empty(seed, quality, with_gossip_key),
            rng,
            modes: [mode; MEMBERS],
        };
        for at in 0..MEMBERS {
            run.cluster.add(&name(at), Role::Member);
            run.cluster.start(at, mode);
            run.cluster.join(at, 0);
        }
        run
    }

    fn restart(&mut self, at: usize) {
        self.cluster.world.crash(host(at), Crash::Process);
        if self.rng.chance(0.2) {
            self.cluster.world.move_host(host(at));
        }
        if self.rng.chance(0.3) {
            self.cluster.reinstall(at, self.modes[at]);
        } else {
            self.cluster.start(at, self.modes[at]);
        }
        self.cluster.join(at, self.rng.below(MEMBERS));
    }

    /// Moves a member one step forward or back, if the manual allows that step now.
    fn migrate(&mut self, at: usize, is_forward: bool) {
        let mode = match (self.modes[at], is_forward) {
            (Mode::Off, true) | (Mode::Required, false) => Mode::Optional,
            (Mode::Optional, true) if !self.modes.contains(&Mode::Off) => Mode::Required,
            (Mode::Optional, false) if !self.modes.contains(&Mode::Required) => Mode::Off,
            _ => return,
        };
        let before = std::mem::replace(&mut self.modes[at], mode);
        if before == Mode::Off || mode == Mode::Off || self.cluster.world.node(host(at)).is_none() {
            self.restart(at);
        } else {
            self.cluster.world.set_identity_mode(host(at), mode);
        }
    }

    fn step(&mut self) {
        let at = self.rng.below(MEMBERS);
        match self.rng.below(10) {
            _ if self.cluster.world.node(host(at)).is_none() => self.restart(at),
            0..4 => self.migrate(at, true),
            4 => self.migrate(at, false),
            5 => self.restart(at),
            6 => self.cluster.world.crash(
                host(at),
                if self.rng.chance(0.5) {
                    Crash::Process
                } else {
                    Crash::Machine
                },
            ),
            7 => self
                .cluster
                .world
                .partition(&[host(at), host((at + self.rng.below(2)) % MEMBERS)]),
            _ => self.cluster.world.network_mut().heal(),
        }
        let longest = if self.rng.chance(0.1) {
            45 * SECOND
        } else {
            3 * SECOND
        };
        self.cluster
            .world
            .run_for(self.rng.span(Duration::ZERO, longest));
    }

    /// Ends the faults and the migration, and demands that every member works with every other.
    fn finish(&mut self) {
        self.cluster.world.network_mut().heal();
        self.cluster.world.network_mut().quality = Quality::good();
        for at in (0..MEMBERS).chain(0..MEMBERS) {
            self.migrate(at, true);
            if self.cluster.world.node(host(at)).is_none() {
                self.restart(at);
            }
        }
        let deadline = self.cluster.world.now() + HEALED_MAX;
        while !self.is_settled() {
            assert!(
                self.cluster.world.now() < deadline,
                "a member is locked out:\n{}",
                self.cluster.describe()
            );
            for at in 0..MEMBERS {
                if self
                    .cluster
                    .world
                    .node(host(at))
                    .is_some_and(|node| node.stats().live < MEMBERS)
                {
                    self.cluster.join(at, self.rng.below(MEMBERS));
                }
            }
            self.cluster.world.run_for(RETRY_JOIN);
        }
        self.cluster.world.run_for(5 * SECOND);
        (0..MEMBERS).for_each(|at| self.cluster.send_event(at, &name(at)));
        self.cluster.world.run_for(3 * SECOND);
        for (at, other) in (0..MEMBERS).flat_map(|at| (0..MEMBERS).map(move |other| (at, other))) {
            assert!(
                self.cluster.has_event(at, &name(other)),
                "m{at} is not reached:\n{}",
                self.cluster.describe()
            );
        }
        for (at, output) in &self.cluster.world.observer().0 {
            let is_refusal = matches!(output, Output::Notice(it) if ["peer_refused", "impersonation"].contains(&it.kind));
            assert!(
                !is_refusal && !matches!(output, Output::Stop(_)),
                "m{at} was refused: {output:?}"
            );
        }
    }

    /// Returns whether each member lists all others as alive, with their current keys.
    fn is_settled(&self) -> bool {
        let knows_keys = |node: &Node| {
            let members = node
                .identity_report()
                .map_or_default(|report| report.members);
            members.iter().zip(&self.cluster.identities).all(|(member, identity)| {
                matches!(member.standing, Standing::Valid { key, .. } if key == identity.credential().key())
            })
        };
        let world = &self.cluster.world;
        Cluster::is_whole(world)
            && world
                .hosts()
                .all(|host| world.node(host).is_some_and(knows_keys))
    }
}

fn survive(seed: u64, plant: fn(&mut Run)) {
    let mut run = Run::new(seed);
    (0..STEPS).for_each(|_| run.step());
    plant(&mut run);
    run.finish();
}

fn sweep(count: u64) {
    let failed: Vec<_> = seeds(count)
        .filter(|seed| panic::catch_unwind(|| survive(*seed, |_| ())).is_err())
        .take(5)
        .collect();
    assert!(
        failed.is_empty(),
        "the seeds {failed:?} failed; repeat one with THANE_SEEDS=1@SEED"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn no_admitted_member_is_locked_out() {
    sweep(300);
}

/// The quick tier's sample of the sweep above.
#[test]
fn a_few_migrations_lock_nobody_out() {
    (0..4).for_each(|seed| survive(seed, |_| ()));
}

/// In this run, a member drops the keys of a packet while it handles that packet, and then replies.
#[test]
fn a_reply_never_uses_keys_that_were_just_dropped() {
    survive(5399, |_| ());
}

#[test]
fn the_sweep_notices_a_member_that_is_locked_out() {
    let failure = panic::catch_unwind(AssertUnwindSafe(|| {
        survive(0, |run| {
            run.cluster.operator = thane_core::operator::SigningKey::from_seed(&[200; 32]).unwrap();
            run.modes[0] = Mode::Optional;
            run.restart(0);
        });
    }));
    assert!(
        failure
            .unwrap_err()
            .downcast::<String>()
            .unwrap()
            .contains("a member is locked out")
    );
}
