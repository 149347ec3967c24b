//! The last phase of a run, which checks that every feature works in the healed cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use thane_core::{Key, KeyCommand, Keyring, Node};
use thane_wire::CollectExt;

use super::run::Run;
use super::{Action, FailureCause, Profile};
use crate::check::agreement::keyrings_agree;
use crate::world::{Crash, HostId};

/// The query timeout.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of attempts for an operation that relies on gossip alone, which is best-effort,
/// as in Serf. With the local profile, each recipient forwards a message twice, and one member in
/// five misses a query. With the LAN profile, one member in fifty misses a query, so one key
/// command in four fails to reach every member.
const TRIES: usize = 30;
/// Maximum duration of a key command.
const KEYS_TIMEOUT: Duration = Duration::from_secs(60);

impl Run<'_> {
    /// Checks that user events and tags reach all members, all members respond to queries, keys
    /// rotate everywhere, a crash is detected, and a leave is propagated.
    pub(super) fn good_order(&mut self) -> Result<(), FailureCause> {
        let running = self.running();
        let sender = self.rng.one_of(&running);
        let another = self.rng.one_of(&running);
        let before = self.sent;
        self.act(&Action::UserEvent(sender));
        self.act(&Action::UserEvent(another));
        self.act(&Action::SetTags(another));
        assert!(
            self.sent == before + 2,
            "a healthy node rejected a user event"
        );
        self.events_spread()?;
        self.agree("tags")?;
        self.all_answer(sender)?;
        let parameters = &self.scenario.parameters;
        if parameters.encrypted && parameters.profile == Profile::Lan {
            self.rotate_keys(another)?;
        }
        if running.len() >= 3 {
            let host = self.rng.one_of(&running);
            if self.rng.chance(0.5) {
                self.act(&Action::Leave(host));
                self.heard_leaving.insert(host);
            } else {
                self.act(&Action::Crash(host, Crash::Process));
            }
            self.agree("a member that left gracefully")?;
        }
        self.still_fine()
    }

    /// Tells the checkers whether the world is free of faults.
    pub(super) fn calm(&mut self, is_calm: bool) {
        let now = self.world.now();
        self.world.observer_mut().calm(now, is_calm);
    }

    /// Checks that every running member acknowledges a query and responds to it.
    fn all_answer(&mut self, asker: HostId) -> Result<(), FailureCause> {
        let mut missing = None;
        for _ in 0..TRIES {
            let now_missing = self.ask(asker)?;
            let still = missing.map_or(now_missing.clone(), |before| &before & &now_missing);
            if still.is_empty() {
                return Ok(());
            }
            missing = Some(still);
        }
        let differences = missing.into_iter().flatten().collect();
        Err(FailureCause::Disagreement {
            bound: QUERY_TIMEOUT * TRIES as u32,
            about: "a query",
            differences,
        })
    }

    /// Sends one query, and returns the members that failed to acknowledge it or to respond.
    fn ask(&mut self, asker: HostId) -> Result<BTreeSet<String>, FailureCause> {
        // A slow clock makes the query take longer.
        let within = QUERY_TIMEOUT.mul_f64(1.25);
        let Some((process, query)) = self.send_query(asker, QUERY_TIMEOUT, within) else {
            return Ok(BTreeSet::from([format!(
                "{} could not send the query",
                self.world.name(asker)
            )]));
        };
        self.run_for(within + Duration::from_secs(1))?;
        let replies = self.world.observer().replies();
        let mut missing = BTreeSet::new();
        for host in self.running() {
            let name = self.world.name(host);
            let (acked, answered) = replies.of(process, query, name);
            if !(acked && answered) {
                missing.insert(format!("{name} did not acknowledge and respond"));
            }
        }
        Ok(missing)
    }

    /// Installs a new key everywhere and removes the old keys. All members must then have the same
    /// keyring.
    fn rotate_keys(&mut self, host: HostId) -> Result<(), FailureCause> {
        let new = Key::new(&[8; 32]).expect("invariant: 32 bytes make a key");
        let rings = self.world.nodes_on(self.running()).map(Node::keyring);
        let old = rings
            .flat_map(Keyring::keys)
            .map(Key::to_base64)
            .collect_set();
        self.keys(host, &KeyCommand::Install(new.clone()))?;
        self.keys(host, &KeyCommand::Use(new.clone()))?;
        for old in old
            .iter()
            .filter_map(|text| Key::from_base64(text).ok())
            .filter(|old| *old != new)
        {
            self.keys(host, &KeyCommand::Remove(old))?;
        }
        let rings = self
            .running()
            .into_iter()
            .filter_map(|host| {
                Some((
                    self.world.name(host).to_owned(),
                    self.world.node(host)?.keyring().clone(),
                ))
            })
            .collect_map();
        let differences = keyrings_agree(&rings);
        if differences.is_empty() {
            return Ok(());
        }
        Err(FailureCause::Disagreement {
            bound: KEYS_TIMEOUT,
            about: "keys",
            differences,
        })
    }

    /// Repeats a key command until all members have executed it. Like a query, a key command is
    /// gossiped and can miss members.
    fn keys(&mut self, host: HostId, command: &KeyCommand) -> Result<(), FailureCause> {
        let mut complaints = Vec::new();
        for _ in 0..TRIES {
            let given = self
                .world
                .command(host, |node, now| node.keys(now, command, 0));
            let (Some(Ok(op)), Some(process)) = (given, self.world.process(host)) else {
                complaints = vec![format!("{} refused {command:?}", self.world.name(host))];
                continue;
            };
            let deadline = self.world.now() + KEYS_TIMEOUT;
            let report = loop {
                self.run_for(Duration::from_millis(500))?;
                if let Some(report) = self.key_reports.remove(&(process, op)) {
                    break Some(report);
                }
                if self.world.now() >= deadline {
                    break None;
                }
            };
            match report.map(|report| (report.result(), report)) {
                Some((Ok(()), _)) => return Ok(()),
                Some((Err(error), report)) => {
                    complaints = vec![format!("{error}: {:?}", report.messages)];
                }
                None => complaints = vec!["the command did not finish".to_owned()],
            }
        }
        Err(FailureCause::Disagreement {
            bound: KEYS_TIMEOUT,
            about: "a change of keys",
            differences: complaints,
        })
    }
}
