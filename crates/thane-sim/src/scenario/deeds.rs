//! The more complex plan steps: machine and link faults, disks, byzantine peers, queries and keys.

use std::time::Duration;

use thane_core::{Key, KeyCommand, Node, OpId, QueryId, QueryParams};

use super::run::{Joining, Program, Run};
use super::{Action, FailureCause};
use crate::byzantine::Byzantine;
use crate::check::Observation;
use crate::world::{Crash, HostId, ProcessId};

/// How long a process may try to rejoin from its snapshot before an operator gives it an address.
const REJOIN_TIME: Duration = Duration::from_secs(5);
/// The timeout for queries that are sent while faults are active.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A key rotation in progress.
#[derive(Debug, Clone)]
pub(super) struct Rotation {
    by: ProcessId,
    op: OpId,
    step: Step,
    new: Key,
    old: Key,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Install,
    Use,
    Remove,
}

/// How long messages about a finished key rotation may still be gossiped.
const LATE_KEYS: Duration = Duration::from_secs(10);

impl Run<'_> {
    /// Executes a complex plan step.
    pub(super) fn act_on_more(&mut self, action: &Action) {
        match action {
            Action::Topology(topology) => self.world.network_mut().topology = topology.clone(),
            Action::Clock(host, clock) if !self.world.is_running(*host) => {
                self.world.set_clock(*host, *clock);
            }
            Action::Disk(host, rejoin_after_leave) if !self.world.is_running(*host) => {
                self.world.add_disk(*host, *rejoin_after_leave);
            }
            Action::Fault(fault, span) => {
                self.world.fault_for(fault.clone(), *span);
            }
            Action::Slow(host, each, span) => self.world.slow(*host, *each, *span),
            Action::Block(host, span) => self.world.block(*host, *span),
            Action::BreakDisk(host, fault, span) => self.world.break_disk(*host, *fault, *span),
            Action::Move(host) if !self.world.is_running(*host) => {
                self.world.move_host(*host);
            }
            Action::ChangeAddress(host) if self.world.command(*host, |_, _| ()).is_some() => {
                self.world.change_address(*host);
            }
            Action::Restart(host) => self.restart(*host),
            Action::Byzantine(what) => self.add_byzantine_peers(what),
            Action::Query(host) => self.query(*host),
            Action::Publish(host) => self.publish(*host),
            Action::RotateKeys(host) => self.begin_rotation(*host),
            _ => {}
        }
    }

    fn restart(&mut self, host: HostId) {
        if self.world.is_running(host) {
            return;
        }
        let process = self.world.restart(host);
        let joining = Joining::RetryAt(self.world.now() + REJOIN_TIME);
        let dealt_with = self
            .world
            .node(host)
            .map_or(0, |node| node.stats().event_time);
        self.begin_program(
            host,
            Program {
                process,
                joining,
                listens_from: u64::MAX,
                dealt_with,
            },
        );
    }

    fn add_byzantine_peers(&mut self, what: &Byzantine) {
        let number = self.liars;
        self.liars += 1;
        let config = super::run::config(
            self.scenario,
            format!("liar-{number}"),
            self.world.next_addr(),
        );
        if what.can_forge(self.scenario.parameters.encrypted) {
            self.forged = true;
            self.world
                .observer_mut()
                .expect_forgery(what.messages as usize);
        }
        self.world.add_byzantine(config, what.clone());
    }

    fn query(&mut self, host: HostId) {
        // Allow extra time for a slow machine or a skewed clock, but the query must still finish.
        if self
            .send_query(host, QUERY_TIMEOUT, QUERY_TIMEOUT * 2)
            .is_some()
        {
            self.asked += 1;
        }
    }

    /// Sends a query that every member answers, and tells the checkers that it must end `within` a
    /// span.
    pub(super) fn send_query(
        &mut self,
        host: HostId,
        timeout: Duration,
        within: Duration,
    ) -> Option<(ProcessId, QueryId)> {
        let params = QueryParams {
            request_ack: true,
            timeout: Some(timeout),
            ..QueryParams::default()
        };
        let query = self
            .world
            .command(host, |node, now| {
                node.query(now, "who", b"is there", &params)
            })?
            .ok()?;
        let process = self.world.process(host)?;
        let now = self.world.now();
        self.world.observer_mut().see(
            now,
            process,
            Observation::Asked {
                query,
                until: now + within,
            },
        );
        Some((process, query))
    }

    // ---- keys ----

    fn begin_rotation(&mut self, host: HostId) {
        let (Some(old), None) = (self.keys.primary().cloned(), &self.rotation) else {
            return;
        };
        self.keys_made += 1;
        let Ok(new) = Key::new(&[100 + self.keys_made; 32]) else {
            return;
        };
        let Some(by) = self.world.process(host) else {
            return;
        };
        let command = KeyCommand::Install(new.clone());
        if let Some(Ok(op)) = self
            .world
            .command(host, |node, now| node.keys(now, &command, 0))
        {
            self.rotation = Some(Rotation {
                by,
                op,
                step: Step::Install,
                new,
                old,
            });
        }
    }

    /// Advances the key rotation if all members completed the last step, and abandons the rotation
    /// otherwise.
    pub(super) fn continue_rotation(&mut self) {
        let Some(rotation) = self.rotation.clone() else {
            return;
        };
        if self.world.process(rotation.by.host) != Some(rotation.by) {
            self.rotation = None;
            return;
        }
        let Some(report) = self.key_reports.remove(&(rotation.by, rotation.op)) else {
            return;
        };
        self.rotation = None;
        if report.result().is_err() {
            return;
        }
        let Rotation {
            by, step, new, old, ..
        } = rotation;
        let mut ring = self.keys.clone();
        let next = match step {
            Step::Install => {
                ring.install(new.clone());
                Some((Step::Use, KeyCommand::Use(new.clone())))
            }
            Step::Use => {
                // The previous step installed the key.
                _ = ring.use_key(&new);
                Some((Step::Remove, KeyCommand::Remove(old.clone())))
            }
            Step::Remove => {
                self.keys_rotated += 1;
                _ = ring.remove(&old);
                None
            }
        };
        for host in self.world.hosts() {
            self.world.set_keyring(host, ring.clone());
        }
        self.keys = ring;
        if let Some((step, command)) = next
            && let Some(Ok(op)) = self
                .world
                .command(by.host, |node, now| node.keys(now, &command, 0))
        {
            self.rotation = Some(Rotation {
                by,
                op,
                step,
                new,
                old,
            });
        }
    }

    /// Restarts processes that missed a key rotation, and gives them the operator's current keys.
    pub(super) fn rekey_the_locked_out(&mut self) -> Result<(), FailureCause> {
        while self.rotation.is_some() {
            self.run_for(Duration::from_millis(250))?;
        }
        // A restarted process may be missing a key that a peer uses, or may receive the delayed
        // messages of an earlier rotation. Repeat until all processes can decrypt each other's
        // messages.
        while let Some(host) = self.locked_out() {
            self.operator_restarts += 1;
            self.act(&Action::Crash(host, Crash::Process));
            self.act(&Action::Start(host));
            if self.locked_out().is_none() {
                self.run_for(LATE_KEYS)?;
            }
        }
        Ok(())
    }

    /// Finds a process that is missing the operator's key, or that encrypts with a key that another
    /// process is missing.
    fn locked_out(&self) -> Option<HostId> {
        let wanted = self.keys.primary()?;
        let running = self.running();
        let ring_of = |host: &HostId| self.world.node(*host).map(Node::keyring);
        let all_read = |key: &Key| {
            running
                .iter()
                .filter_map(ring_of)
                .all(|ring| ring.keys().contains(key))
        };
        running.iter().copied().find(|host| {
            ring_of(host).is_some_and(|ring| {
                let sealing = ring.primary();
                !ring.keys().contains(wanted)
                    || sealing.is_some_and(|key| key != wanted && !all_read(key))
            })
        })
    }

    /// Restarts members that lost their name to a byzantine peer.
    pub(super) fn restart_the_impersonated(&mut self) {
        if !self.forged {
            return;
        }
        let lost: Vec<_> = self
            .world
            .hosts()
            .filter(|host| !self.world.is_running(*host) && self.world.was_stopped(*host))
            .collect();
        for host in lost {
            self.operator_restarts += 1;
            self.act(&Action::Start(host));
        }
    }
}
