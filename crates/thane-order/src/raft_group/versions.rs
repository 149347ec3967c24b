//! Log entries that voters of 0.1.4 cannot read, and the check that precedes them.
//!
//! A voter that is down does not fail the check. If it returns with that release, it rejects
//! those entries and falls behind until it is upgraded. Its state therefore cannot diverge.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::consistent::Command;
use thane::sync::lock;
use thane::topics::authority::Answer;

use super::proposals::IsFor;
use super::{RaftGroup, Respond};
use crate::member::Member;
use crate::types::{DiskId, LOG_VERSION, Proposal, SKIPPING, VoterResponse};

/// How long a voter may take to report its version.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the other voters can read a version of the log.
#[derive(Debug)]
pub(super) enum Support {
    /// All running voters can read it.
    Complete,
    /// The named voter cannot read it.
    MissingOn(String),
    /// A live voter has not responded.
    Unknown,
}

/// The log version that each other voter has last reported. The probes keep it current.
#[derive(Debug, Default)]
pub(super) struct Versions(Mutex<BTreeMap<DiskId, u32>>);

impl Versions {
    pub(super) fn record(&self, voter: DiskId, version: u32) {
        lock(&self.0).insert(voter, version);
    }

    pub(super) fn retain(&self, is_voter: impl Fn(DiskId) -> bool) {
        lock(&self.0).retain(|voter, _| is_voter(*voter));
    }
}

impl<M: Member> RaftGroup<M> {
    /// The highest log version that all voters can read, or `None` if a running voter has not reported
    /// its version yet.
    pub(super) fn common_version(&self) -> Option<u32> {
        let membership = self.with_metrics(|metrics| Arc::clone(&metrics.membership_config));
        let versions = lock(&self.versions.0);
        let mut common = LOG_VERSION;
        for voter in membership.voter_ids().filter(|id| *id != self.own) {
            match versions.get(&voter) {
                Some(version) => common = common.min(*version),
                None if self.network.last_contact.is_reached(voter, HELLO_TIMEOUT) => return None,
                None => {}
            }
        }
        Some(common)
    }

    /// Asks the other voters for their versions.
    pub(super) async fn support_for(&self, version: u32) -> Support {
        let hello = self.setup.hello(false);
        let mut support = Support::Complete;
        for (disk, name) in self.others(&self.metrics()) {
            match self.network.call(&name, disk, &hello, HELLO_TIMEOUT).await {
                Ok(VoterResponse::Hello { commands, .. }) => {
                    self.versions.record(disk, commands);
                    if commands < version {
                        return Support::MissingOn(name);
                    }
                }
                _ if self.network.last_contact.is_reached(disk, HELLO_TIMEOUT) => {
                    support = Support::Unknown;
                }
                _ => {}
            }
        }
        support
    }

    /// Offers commands, with the marks that all voters can apply. Without one, every replica refuses a
    /// large transaction, and writes an unchanged value again.
    pub(super) fn offer_commands(
        self: &Arc<Self>,
        mut proposal: Proposal,
        version: u32,
        respond: Respond,
    ) {
        for command in proposal.commands_mut() {
            if version >= SKIPPING {
                Command::allow_skipping(command);
            }
            Command::admit(command);
        }
        self.offer(proposal, IsFor::Keys, respond);
    }

    /// Like [`RaftGroup::offer_commands`], while the [common version](Self::common_version) is unknown.
    pub(super) async fn offer_after_check(self: Arc<Self>, proposal: Proposal, respond: Respond) {
        if let Some(answer) = self.cannot_lead() {
            return respond(answer.encode());
        }
        self.support_for(0).await;
        match self.common_version() {
            Some(version) => self.offer_commands(proposal, version, respond),
            None => respond(Answer::Busy.encode()),
        }
    }
}
