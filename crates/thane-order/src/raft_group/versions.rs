//! Log entries that voters of earlier releases cannot read, and the check that precedes them.
//!
//! A voter that is down does not fail the check. If it returns with an earlier release, it rejects
//! those entries and falls behind until it is upgraded. Its state therefore cannot diverge.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::consistent::Command;
use thane::sync::lock;
use thane::task::boxed;
use thane::topics::authority::Answer;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::proposals::IsFor;
use super::{RaftGroup, Respond};
use crate::member::Member;
use crate::types::{LARGE_TRANSACTIONS, Proposal, UNLOGGED_RENEWALS, VoterResponse};

/// How long a voter may take to report its version.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader relies on the voters' versions before it checks them again.
const CHECK_TTL: Duration = Duration::from_secs(30);
/// How long a renewal waits for a leader's first check of the voters, before it uses the log.
const FIRST_CHECK_WAIT: Duration = Duration::from_millis(100);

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

/// When all voters were last confirmed to support large transactions.
#[derive(Debug, Default)]
pub(super) struct LargeTransactions(Mutex<Option<Instant>>);

/// The last check of whether all voters support [`UNLOGGED_RENEWALS`].
#[derive(Debug, Default)]
pub(super) struct UnloggedRenewals {
    started: Mutex<Option<Instant>>,
    is_supported: watch::Sender<Option<bool>>,
}

impl<M: Member> RaftGroup<M> {
    /// Whether renewals may bypass the log. The check is repeated in the background.
    pub(super) async fn may_renew_without_log(self: &Arc<Self>) -> bool {
        let UnloggedRenewals {
            started,
            is_supported,
        } = &self.unlogged_renewals;
        let is_due = {
            let mut started = lock(started);
            started.take_if(|at| at.elapsed() >= CHECK_TTL);
            let is_due = started.is_none();
            started.get_or_insert_with(Instant::now);
            is_due
        };
        if is_due {
            tokio::spawn(boxed(Arc::clone(self).check_unlogged_renewals()));
        }
        let mut result = is_supported.subscribe();
        let checked = timeout(FIRST_CHECK_WAIT, result.wait_for(Option::is_some)).await;
        matches!(checked, Ok(Ok(it)) if *it == Some(true))
    }

    async fn check_unlogged_renewals(self: Arc<Self>) {
        let check = &self.unlogged_renewals;
        match self.support_for(UNLOGGED_RENEWALS).await {
            Support::Complete => _ = check.is_supported.send_replace(Some(true)),
            Support::MissingOn(_) => _ = check.is_supported.send_replace(Some(false)),
            // The next renewal checks again.
            Support::Unknown => *lock(&check.started) = None,
        }
    }

    pub(super) async fn support_for(&self, version: u32) -> Support {
        let hello = self.setup.hello(false);
        let mut support = Support::Complete;
        for (disk, name) in self.others(&self.metrics()) {
            match self.network.call(&name, disk, &hello, HELLO_TIMEOUT).await {
                Ok(VoterResponse::Hello { commands, .. }) if commands >= version => {}
                Ok(VoterResponse::Hello { .. }) => return Support::MissingOn(name),
                _ if self.network.last_contact.is_reached(disk, HELLO_TIMEOUT) => {
                    support = Support::Unknown;
                }
                _ => {}
            }
        }
        support
    }

    /// Offers a proposal that has a large transaction. Unless it is [admitted](Command::admit)
    /// here, every replica refuses it.
    pub(super) async fn offer_large(self: Arc<Self>, mut proposal: Proposal, respond: Respond) {
        if let Some(answer) = self.cannot_lead() {
            return respond(answer.encode());
        }
        if lock(&self.large_transactions.0).is_none_or(|checked| checked.elapsed() >= CHECK_TTL) {
            match self.support_for(LARGE_TRANSACTIONS).await {
                Support::Complete => *lock(&self.large_transactions.0) = Some(Instant::now()),
                Support::MissingOn(_) => return self.offer(proposal, IsFor::Keys, respond),
                Support::Unknown => return respond(Answer::Busy.encode()),
            }
        }
        for command in proposal.commands_mut() {
            Command::admit(command);
        }
        self.offer(proposal, IsFor::Keys, respond);
    }
}
