//! A graceful leave must not look like a failure. A member should have the leave intent by the time
//! that it receives the leave message, or it lists the leaver as failed until the intent arrives.

use std::time::Duration;

use thane_core::{Cause, Config, Event, Node, Output, Path, Replay, Status, Time};
use thane_sim::{HostId, Loss, Observer, ProcessId, Quality, World};

const SECOND: Duration = Duration::from_secs(1);

/// How the others saw the leave.
#[derive(Debug, Default, Clone, Copy)]
struct Seen {
    failed: u32,
    left: u32,
    /// How many of the members that saw the leave had not received its intent. Serf would have
    /// reported a failure.
    without_intent: u32,
}

#[derive(Debug, Default)]
struct Watch {
    /// The leaver's name, and the Lamport time of its intent.
    leaver: Option<(String, u64)>,
    seen: Seen,
}

impl Observer for Watch {
    fn output(&mut self, _at: Time, _process: ProcessId, output: &Output) {
        let (Some((name, ltime)), Output::Event(event)) = (&self.leaver, output) else {
            return;
        };
        match event {
            Event::Failed(change) if *change.member.name == **name => self.seen.failed += 1,
            Event::Left(change) if *change.member.name == **name => {
                self.seen.left += 1;
                // A state exchange carries both messages, and Serf unavoidably processes the leave
                // message first.
                let by_gossip = matches!(
                    change.cause,
                    Cause::SaidGoodbye {
                        via: Path::Packet(_)
                    }
                );
                let unheard = change.member.status_ltime < *ltime;
                self.seen.without_intent += u32::from(by_gossip && unheard);
            }
            _ => {}
        }
    }
}

/// Runs `count` clusters with different seeds, and has one member leave each.
fn leaves(members: usize, loss: f64, count: u64) -> Seen {
    let mut total = Seen::default();
    for seed in 0..count {
        let mut world = World::observed(seed, Quality::good(), Watch::default());
        for number in 0..members {
            let config = Config::local(format!("n{number}"), world.next_addr());
            world.add_host(config);
        }
        let hosts: Vec<HostId> = world.hosts().collect();
        let first = world.addr(hosts[0]);
        for &host in &hosts {
            world.start(host);
            world.command(host, |node, now| {
                node.join(now, &[first], Replay::Ignore).unwrap()
            });
        }
        let all_there = |world: &World<Watch>| {
            let alive_at = |host| {
                let node: &Node = world.node(host).unwrap();
                node.members()
                    .filter(|member| member.status == Status::Alive)
                    .count()
            };
            world.hosts().all(|host| alive_at(host) == members)
        };
        assert!(world.run_until(60 * SECOND, all_there), "seed {seed}");
        // Let the startup gossip finish, and start the leave at a varying point between two gossip
        // rounds.
        world.run_for(2 * SECOND + Duration::from_millis(seed % 500));
        world.network_mut().quality.loss = Loss::Uniform(loss);
        let ltime = world.node(hosts[1]).unwrap().stats().member_time;
        world.observer_mut().leaver = Some((world.name(hosts[1]).to_owned(), ltime));
        world.leave(hosts[1]).unwrap().unwrap();
        world.run_for(30 * SECOND);
        let seen = world.observer().seen;
        total.failed += seen.failed;
        // The leaver itself sees it too.
        total.left += seen.left - 1;
        total.without_intent += seen.without_intent;
    }
    total
}

/// The local profile sends each message only twice, so an intent often misses a member of a small
/// cluster. If the leave message travels without the intent, one observer in 18 sees a failure with
/// four members (about 50 of 900), and one in five with eight (210 of 1,050).
///
/// We measured 41 batches of these sizes with different seeds. With four members, a batch had 0 or
/// 1 failures or missed intents (mean 0.02 to 0.15). With eight, it had 2 to 16 failures (mean 7.7,
/// standard deviation 3.3) and 0 to 3 missed intents. The limits are far above this noise, and far
/// below the figures without the rule.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_leave_is_seen_as_a_leave_with_few_retransmissions_and_loss() {
    for (members, loss, count, at_most) in
        [(4, 0.0, 300, 12), (4, 0.05, 300, 12), (8, 0.0, 150, 60)]
    {
        let seen = leaves(members, loss, count);
        // The only remaining failures are at members that miss the leave message itself, and then
        // probe the leaver.
        assert!(
            seen.failed <= at_most,
            "{members} members, {loss} lost: {seen:?}"
        );
        assert!(
            seen.without_intent <= at_most,
            "{members} members, {loss} lost: {seen:?}"
        );
        assert_eq!(
            u64::from(seen.left),
            count * (members as u64 - 1),
            "every member eventually learns of the leave"
        );
    }
}
