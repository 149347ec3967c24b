//! Carries operator records between cells. The core decides when, and what to send.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::operator::command::{OperatorAnswer, OperatorCommand};
use thane_core::operator::{Record, Session, kind};

use super::handle::{Access, unexpected};
use crate::Error;
use crate::cells::{Listing, service};

/// Maximum time for one request to another cell.
const CALL_MAX: Duration = Duration::from_secs(4);
/// Maximum time for a request that may carry a page of records, which takes 50 s at 64 kbit/s. The
/// link reports a dead peer much sooner.
const PAGE_MAX: Duration = Duration::from_secs(100);
/// Maximum time by which other cells can delay a revocation in this cell.
const AHEAD_MAX: Duration = Duration::from_millis(500);
/// After this time, a session with another cell sends no further request. If copying the records
/// takes longer, the next session continues it.
const SESSION_MAX: Duration = Duration::from_secs(60);
/// Maximum number of cells to try in one round of reconciliation. The round ends once a cell with
/// current records responds.
const ATTEMPTS_MAX: usize = 3;

impl Access {
    /// Responds to the requests of other cells for as long as the node runs. They need no
    /// authorization, because records are signed and contain no secrets.
    pub(crate) fn serve_fleet(&self) {
        let node = Arc::downgrade(&self.node.inner);
        let serving = self
            .node
            .cells()
            .serve(service::OPERATOR_RECORDS, move |request| {
                let access = Self::upgrade(&node);
                async move {
                    let access = access.ok_or("the member has stopped")?;
                    access
                        .respond(request)
                        .await
                        .map_err(|error| error.to_string())
                }
            });
        _ = self.replica.serving.set(serving);
    }

    async fn respond(&self, request: Bytes) -> Result<Bytes, Error> {
        match self.command(OperatorCommand::Serve { request }).await? {
            OperatorAnswer::Response(response) => Ok(response),
            other => Err(unexpected(&other)),
        }
    }

    /// Offers revocations to the other cells before they take effect here. The revoked member may
    /// be the only gateway between two cells, which could then never pass the revocation on. Its
    /// response proves nothing, so the regular delivery follows in any case.
    pub(super) async fn send_revocations_ahead(&self, records: &[Record]) {
        let revocations: Vec<_> = records
            .iter()
            .filter(|it| it.kind() == kind::REVOKED_MEMBER)
            .cloned()
            .collect();
        if !revocations.is_empty() {
            self.node
                .within(AHEAD_MAX, self.deliver_to_fleet(&revocations))
                .await;
        }
    }

    /// Delivers records to every other cell. Returns the cells that missed any, with the reason.
    pub(super) async fn deliver_to_fleet(&self, records: &[Record]) -> BTreeMap<String, String> {
        let cells = self.node.cells();
        let mut missed = BTreeMap::new();
        let Some(own) = cells.own() else {
            return missed;
        };
        let mut remaining = match cells.all().await {
            Ok(all) => all,
            Err(error) => return [("*".to_owned(), error.to_string())].into(),
        };
        for page in Record::pages(records) {
            remaining.retain(|cell| *cell != own.name && !missed.contains_key(cell));
            let mut responses = cells.ask(
                &remaining,
                service::OPERATOR_RECORDS,
                Session::delivery(page),
                CALL_MAX,
            );
            while let Some((cell, response)) = responses.next().await {
                let reason = match response.map(|response| Session::rejected(&response)) {
                    Ok(Ok(0)) => continue,
                    Ok(Ok(_)) => {
                        "it rejected the records; check its operator_public_keys".to_owned()
                    }
                    Ok(Err(malformed)) => malformed.to_string(),
                    Err(failed) => failed.to_string(),
                };
                missed.insert(cell, reason);
            }
        }
        missed
    }

    /// Reconciles the records with one other cell, which the number `lot` selects.
    pub(super) async fn reconcile_with_fleet(&self, lot: u32) {
        let cells = self.node.cells();
        let is_other = |listing: &Listing| cells.own().is_some_and(|own| own.name != listing.name);
        // A subscriber notices a difference by itself, and each session would cost it a handshake.
        let is_loaded = self.replica.view.freshness(self.node.now()).is_loaded();
        let is_spared = |cell: &Listing| is_loaded && cell.summary.is_subscriber;
        let (others, own): (Vec<_>, Vec<_>) = cells.list().into_iter().partition(is_other);
        let others = others.into_iter().filter(|cell| !cell.is_silent());
        let (spared, others): (Vec<_>, Vec<_>) = others.partition(is_spared);
        // A subscriber turns to its peers if the other cells are down.
        let fallbacks = if own.iter().any(is_spared) {
            &spared[..]
        } else {
            &[]
        };
        for cell in in_turn(&others, lot).chain(in_turn(fallbacks, lot)) {
            match self.reconcile_with(&cell.name).await {
                Err(error) => {
                    tracing::debug!(target: "thane::serf", kind = "operator_cell", "cannot compare operator records with the cell {}: {error}", cell.name);
                }
                // A cell that is still loading may be missing records that a third cell has, so try
                // another cell.
                Ok(Some(session)) if !(session.is_complete() && session.is_peer_current()) => {}
                Ok(_) => break,
            }
        }
        // If the node has stopped, there is no next turn.
        _ = self.command(OperatorCommand::Reconciled).await;
    }

    /// Returns the finished session, or `None` if its time is up.
    async fn reconcile_with(&self, cell: &str) -> Result<Option<Session>, Error> {
        let deadline = self.node.now() + SESSION_MAX;
        let (mut session, first) = Session::begin(&self.replica.view);
        let mut next = Some(first);
        // The first request is small, and shows whether the cell responds at all.
        let mut timeout = CALL_MAX;
        while let Some(request) = next {
            if self.node.now() >= deadline {
                return Ok(None);
            }
            let response = self
                .node
                .cells()
                .call(cell, service::OPERATOR_RECORDS, request, timeout)
                .await;
            let response = response.map_err(|error| Error::unreachable(error.to_string()))?;
            let step = session
                .step(&self.replica.view, &response)
                .map_err(|error| Error::invalid(error.to_string()))?;
            if !step.records.is_empty() {
                self.merge(step.records).await?;
            }
            next = step.request;
            timeout = PAGE_MAX;
        }
        Ok(Some(session))
    }
}

/// Returns the cells to try, beginning with the one that `lot` selects.
fn in_turn(cells: &[Listing], lot: u32) -> impl Iterator<Item = &Listing> {
    let first = lot as usize % cells.len().max(1);
    let following = cells.iter().cycle().skip(first);
    following.take(cells.len().min(ATTEMPTS_MAX))
}
