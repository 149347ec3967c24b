//! Invariants about members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::{Cause, Event, LifeState, Member, State, Status, Time};
use thane_wire::CollectExt;

use super::{Checker, Observation};
use crate::world::{Ending, ProcessId};

/// **A running node never considers itself failed.** Before a leave, it is alive in both the
/// memberlist and the Serf layer. Afterwards it is left, and never failed.
#[derive(Debug, Clone, Copy)]
pub struct SelfNeverFails;

impl Checker for SelfNeverFails {
    fn rule(&self) -> &'static str {
        "a running node never considers itself failed"
    }

    fn see(&mut self, _: Time, _: ProcessId, seen: &Observation) -> Result<(), String> {
        let Observation::State { local, life, .. } = seen else {
            return Ok(());
        };
        let fine = match life {
            LifeState::Alive => local.status == Status::Alive && local.state == State::Alive,
            LifeState::Leaving => {
                local.status != Status::Failed && matches!(local.state, State::Alive | State::Left)
            }
            LifeState::Left => local.status == Status::Left && local.state == State::Left,
        };
        if fine {
            Ok(())
        } else {
            Err(format!(
                "the node is {life:?}, but it lists itself as {} / {}",
                local.status, local.state
            ))
        }
    }
}

/// **A member's incarnation never decreases in a node's view** while the node remembers the member.
/// The detector forgets a dead member after `gossip_to_the_dead_time`, and then accepts any
/// incarnation.
#[derive(Debug, Default)]
pub struct IncarnationsRise {
    /// The last incarnation and state that each process had for each member, and when that state
    /// began.
    held: BTreeMap<(ProcessId, String), (u32, State, Time)>,
    remembered: Duration,
}

impl IncarnationsRise {
    fn see_member(&mut self, at: Time, process: ProcessId, member: &Member) -> Result<(), String> {
        let now = (member.incarnation, member.state, member.state_since);
        let name = member.name.to_string();
        let Some((held, state, since)) = self.held.insert((process, name), now) else {
            return Ok(());
        };
        let forgettable = match state {
            State::Forgotten => true,
            // A clock may run up to 10% fast.
            State::Dead | State::Left => at.since(since) >= self.remembered * 10 / 11,
            State::Alive | State::Suspect => false,
        };
        if member.incarnation < held && !forgettable && member.state != State::Forgotten {
            return Err(format!(
                "incarnation of {} fell from {held} ({state} since {since}) to {} ({})",
                member.name, member.incarnation, member.state
            ));
        }
        Ok(())
    }
}

impl Checker for IncarnationsRise {
    fn rule(&self) -> &'static str {
        "a member's incarnation never decreases at a node that still remembers the member"
    }

    fn see(&mut self, at: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Started { limits, .. } => self.remembered = limits.remembered,
            Observation::Stopped(_) => self.held.retain(|(holder, _), _| *holder != process),
            Observation::View(view) => {
                for member in view {
                    self.see_member(at, process, member)?;
                }
            }
            // A member can depart and be pruned in one step, so that no view shows it as gone.
            Observation::Told(Event::Reaped(change)) => {
                self.see_member(at, process, &change.member)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// **Lamport clocks never decrease.** This applies to all three clocks, for the lifetime of a
/// process.
#[derive(Debug, Default)]
pub struct ClocksRise {
    held: BTreeMap<ProcessId, [u64; 3]>,
}

impl Checker for ClocksRise {
    fn rule(&self) -> &'static str {
        "Lamport clocks never decrease"
    }

    fn see(&mut self, _: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Stopped(_) => {
                self.held.remove(&process);
            }
            Observation::State { stats, .. } => {
                let now = [stats.member_time, stats.event_time, stats.query_time];
                if let Some(held) = self.held.insert(process, now) {
                    for (clock, (before, after)) in ["member", "event", "query"]
                        .iter()
                        .zip(held.into_iter().zip(now))
                    {
                        if after < before {
                            return Err(format!("its {clock} clock fell from {before} to {after}"));
                        }
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// **Stale gossip never revives a member that left.** Once a node has received a member's graceful
/// leave message, it does not report that member as joined until the member restarts.
///
/// There are two exceptions. A node that saw only the leave intent cannot distinguish a stale
/// refutation from a new one. And if the leave message had a lower incarnation than a previous run
/// of the member, a distant node's record of that run looks like a restart.
#[derive(Debug, Default)]
pub struct LeftStaysLeft {
    names: BTreeMap<u32, String>,
    /// The highest incarnation that each member has had, across all its runs.
    highest: BTreeMap<String, u32>,
    /// Members whose last process left gracefully, and that have not restarted.
    gone: BTreeSet<String>,
    /// When each process learned of a member's leave.
    heard: BTreeMap<(ProcessId, String), Time>,
}

impl Checker for LeftStaysLeft {
    fn rule(&self) -> &'static str {
        "a member that left gracefully does not become alive again unless it restarts"
    }

    fn see(&mut self, at: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Started { name, .. } => {
                self.names.insert(process.host.0, name.clone());
                self.gone.remove(name);
                self.heard.retain(|(_, left), _| left != name);
            }
            // Most inputs change nothing here, so copy the name only if there is something to
            // record.
            Observation::State { local, .. }
                if self
                    .highest
                    .get(&*local.name)
                    .is_none_or(|highest| *highest < local.incarnation) =>
            {
                self.highest
                    .insert(local.name.to_string(), local.incarnation);
            }
            Observation::Stopped(ending) => {
                if let (Ending::Left, Some(name)) = (ending, self.names.get(&process.host.0)) {
                    self.gone.insert(name.clone());
                }
                self.heard.retain(|(holder, _), _| *holder != process);
            }
            Observation::View(view) => {
                for member in view.iter().filter(|member| member.state == State::Left) {
                    let highest = self.highest.get(&*member.name).copied().unwrap_or(0);
                    if self.gone.contains(&*member.name) && member.incarnation >= highest {
                        self.heard
                            .entry((process, member.name.to_string()))
                            .or_insert(at);
                    }
                }
            }
            Observation::Told(Event::Joined(change)) => {
                let name = change.member.name.to_string();
                if let Some(since) = self.heard.get(&(process, name)) {
                    return Err(format!(
                        "{} was reported as joined, although its leave message had arrived at \
                         {since}: {:?}",
                        change.member.name, change.cause
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn survives_forgery(&mut self, _: usize) -> bool {
        false
    }
}

/// **No member is abandoned.** Once a node has listed a member as alive or failed, it keeps listing
/// it or trying to reach it until the member is reported as having left. A live member therefore
/// never stays dead permanently: a node that lost contact with the member keeps retrying for as
/// long as both are running.
#[derive(Debug, Default)]
pub struct NobodyIsGivenUp {
    /// The members that each process must keep listing or trying to reach.
    owed: BTreeMap<ProcessId, BTreeSet<String>>,
    /// Members that a process tries to rejoin without listing them.
    sought: BTreeMap<ProcessId, BTreeSet<String>>,
    /// Names that any member ever reported as having left. The report may reach a node late, and
    /// justifies dropping the name.
    departed: BTreeSet<String>,
    /// Processes that are leaving. Nothing is required of them.
    going: BTreeSet<ProcessId>,
}

impl NobodyIsGivenUp {
    fn depart(&mut self, name: &str) {
        if self.departed.insert(name.to_owned()) {
            self.owed.values_mut().for_each(|owed| {
                owed.remove(name);
            });
        }
    }
}

impl Checker for NobodyIsGivenUp {
    fn rule(&self) -> &'static str {
        "unless a member is reported to have left, every node that knew it still lists it or tries \
         to reconnect"
    }

    fn see(&mut self, _: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Stopped(_) => {
                self.owed.remove(&process);
                self.sought.remove(&process);
                self.going.remove(&process);
            }
            Observation::Dismissing { name } => self.depart(name),
            Observation::State { life, .. } if *life != LifeState::Alive => {
                self.going.insert(process);
            }
            Observation::Seeking(names) => {
                self.sought
                    .insert(process, names.iter().cloned().collect_set());
            }
            Observation::View(view) if !self.going.contains(&process) => {
                let gone = view
                    .iter()
                    .filter(|member| matches!(member.status, Status::Leaving | Status::Left));
                let gone: Vec<_> = gone.map(|it| it.name.to_string()).collect();
                for name in &gone {
                    self.depart(name);
                }
                let owed = self.owed.entry(process).or_default();
                let listed = view.iter().map(|member| &*member.name).collect_set();
                let sought = self.sought.get(&process);
                let lost = |name: &&String| {
                    !listed.contains(name.as_str())
                        && !sought.is_some_and(|them| them.contains(*name))
                };
                if let Some(name) = owed.iter().find(lost) {
                    return Err(format!("{name} is no longer listed or retried"));
                }
                for member in view
                    .iter()
                    .filter(|listed| matches!(listed.status, Status::Alive | Status::Failed))
                {
                    if !self.departed.contains(&*member.name) && !owed.contains(&*member.name) {
                        owed.insert(member.name.to_string());
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn survives_forgery(&mut self, _: usize) -> bool {
        false
    }
}

/// How long complaints about an intermittently responsive member stay valid under the steady rules,
/// in both profiles. An accusation within this time after the faults end may still be caused by
/// those faults.
const COMPLAINTS_COUNT: Duration = Duration::from_secs(30);

/// **There are no false accusations without faults**: while no fault is active, no running member
/// is suspected, marked unreachable or declared failed.
#[derive(Debug, Default)]
pub struct PeaceIsQuiet {
    calm_since: Option<Time>,
    running: BTreeMap<ProcessId, String>,
}

impl Checker for PeaceIsQuiet {
    fn rule(&self) -> &'static str {
        "without a fault, no running member is suspected or declared failed"
    }

    fn see(&mut self, at: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Calm(is_calm) => self.calm_since = is_calm.then_some(at),
            Observation::Started { name, .. } => {
                self.running.insert(process, name.clone());
            }
            Observation::Stopped(_) => {
                self.running.remove(&process);
            }
            Observation::Told(
                Event::Suspected(change) | Event::Failed(change) | Event::Unreachable(change),
            ) => {
                let name = &change.member.name;
                let Some(since) = self.calm_since else {
                    return Ok(());
                };
                let is_late = matches!(change.cause, Cause::Unsteady { .. })
                    && at.since(since) < COMPLAINTS_COUNT;
                if !is_late && self.running.values().any(|running| running == &**name) {
                    return Err(format!(
                        "{name} is running, but is {}: {:?}",
                        change.member.state, change.cause
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// **No core requests a stop.** Every name in these worlds belongs to one host, so there are no
/// name conflicts.
#[derive(Debug, Clone, Copy)]
pub struct NeverStopsItself;

impl Checker for NeverStopsItself {
    fn rule(&self) -> &'static str {
        "a node never stops itself while it owns its name"
    }

    fn see(&mut self, _: Time, _: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::AskedToStop(reason) => Err(reason.to_string()),
            _ => Ok(()),
        }
    }

    fn survives_forgery(&mut self, _: usize) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use thane_core::{Cause, Change, Config, Node, Path, Seed, Stats};

    use super::super::Limits;
    use super::*;
    use crate::world::HostId;

    fn member(incarnation: u32, state: State) -> Member {
        let config = Config::lan("n1", SocketAddr::from(([10, 0, 0, 2], 7946)));
        let member = Node::new(config, Seed::from(1), Time::ZERO)
            .unwrap()
            .local();
        Member {
            incarnation,
            state,
            ..member
        }
    }

    /// Whether the checker fails when host 0 reports a join of `n1`, although the last process of
    /// `n1` has left. `lives` holds the incarnation of each of its processes.
    fn objects(lives: &[u32]) -> bool {
        let mut checker = LeftStaysLeft::default();
        let mut see = |process, seen| checker.see(Time::ZERO, process, &seen);
        let process = |host, life| ProcessId {
            host: HostId(host),
            life,
        };
        let limits = Limits {
            queue_depth: 1,
            min_queue_depth: 0,
            health_score: 8,
            remembered: Duration::from_secs(30),
            complaints: false,
        };
        for (life, incarnation) in (1..).zip(lives) {
            let it = process(1, life);
            let local = member(*incarnation, State::Alive);
            see(
                it,
                Observation::Started {
                    name: "n1".to_owned(),
                    limits,
                },
            )
            .unwrap();
            see(
                it,
                Observation::State {
                    local,
                    life: LifeState::Alive,
                    stats: Stats::default(),
                },
            )
            .unwrap();
        }
        let last = *lives.last().unwrap();
        see(
            process(1, lives.len() as u32),
            Observation::Stopped(Ending::Left),
        )
        .unwrap();
        see(
            process(0, 1),
            Observation::View(vec![member(last, State::Left)]),
        )
        .unwrap();
        let cause = Cause::Announced {
            incarnation: last + 1,
            via: Path::Local,
        };
        let joined = Change {
            member: member(last + 1, State::Alive),
            cause,
        };
        see(process(0, 1), Observation::Told(Event::Joined(joined))).is_err()
    }

    #[test]
    fn only_a_leave_at_the_highest_incarnation_is_final() {
        for (lives, wanted) in [
            (&[1][..], true),
            (&[1, 2], true),
            (&[3, 3], true),
            (&[3, 1], false),
        ] {
            assert_eq!(objects(lives), wanted, "{lives:?}");
        }
    }
}

/// **Separate clusters never merge without a join**, even if an address moves from a member of one
/// to a member of the other. The tag `cluster` identifies a member's cluster, so that two clusters
/// can use the same names. Without the tag, the name's prefix does, as in `shop/1` and `blog/1`.
#[derive(Debug, Default)]
pub struct ClustersStayApart {
    names: BTreeMap<u32, String>,
}

fn cluster_of(member: &Member) -> Option<String> {
    member.tags().remove("cluster").or_else(|| {
        member
            .name
            .split_once('/')
            .map(|(cluster, _)| cluster.to_owned())
    })
}

impl Checker for ClustersStayApart {
    fn rule(&self) -> &'static str {
        "clusters never merge without a join"
    }

    fn see(&mut self, _: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Started { name, .. } => {
                self.names.insert(process.host.0, name.clone());
            }
            Observation::View(view) => {
                let local = self
                    .names
                    .get(&process.host.0)
                    .and_then(|name| view.iter().find(|it| *it.name == **name));
                let Some(own) = local.and_then(cluster_of) else {
                    return Ok(());
                };
                let is_foreign =
                    |member: &&Member| cluster_of(member).is_some_and(|cluster| cluster != own);
                if let Some(stranger) = view.iter().find(is_foreign) {
                    return Err(format!(
                        "a member of {own} lists {} at {}",
                        stranger.name, stranger.addr
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
