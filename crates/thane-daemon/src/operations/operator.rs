//! Operator records: the signed policies, tokens and revocations. The agent never signs anything
//! itself.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thane::access::limits::PAGE_RECORDS_MAX;
use thane::access::{Access, Kind, Level, Need, Record, Snapshot, Token};
use thane::identity::is_identity_record;
use thane::{Error, Freshness, Node};
use thane_term::format::span;
use thane_wire::rpc::{
    ListOperatorRecords, OperatorCoverage, OperatorRecordPage, OperatorSubmission,
    ReadOperatorCoverage, ReadTokenClock, SubmitOperatorRecords,
};
use tracing::info;

use super::doctor::{cluster_clock_ms, excessive_lead};
use super::{Agent, Context, Operation, View};

/// A position in a listing is the snapshot's [`Snapshot::removals`] times this number, plus an
/// index.
const LISTING_STRIDE: u64 = 1 << 24;

/// Returns the node's operator records, which may still be loading.
pub(super) fn access(node: &Node) -> Result<Access, Error> {
    node.access().ok_or_else(|| {
        Error::disabled("this agent has no policies or tokens: start it with operator_public_keys")
    })
}

/// Returns all policies and tokens, and the time by which tokens expire.
#[derive(Debug)]
pub(crate) struct ReadAcl;

impl Operation for ReadAcl {
    type Output = (Arc<Snapshot>, SystemTime);
    const VIEW: View = View::OperatorRecords;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Acl, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let access = access(cx.node())?;
        Ok((access.snapshot(), access.now()))
    }
}

impl Operation for ReadTokenClock {
    type Output = u64;
    const VIEW: View = View::OperatorRecords;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Acl, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<u64, Error> {
        let elapsed = access(cx.node())?.now().duration_since(UNIX_EPOCH);
        Ok(elapsed.unwrap_or_default().as_millis() as u64)
    }
}

impl Operation for ListOperatorRecords {
    type Output = OperatorRecordPage;
    const VIEW: View = View::OperatorRecords;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Acl, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<OperatorRecordPage, Error> {
        Ok(page(&access(cx.node())?, self.from, |_| true))
    }
}

/// Returns the page of the wanted records that starts at this position. If records have been
/// removed since the previous page, it starts over, because a checkpoint would drop any record that
/// its signer had skipped.
pub(super) fn page(
    access: &Access,
    from: u64,
    is_wanted: fn(&Record) -> bool,
) -> OperatorRecordPage {
    let snapshot = access.snapshot();
    let start = snapshot.removals() * LISTING_STRIDE;
    let from = if from / LISTING_STRIDE == snapshot.removals() {
        from
    } else {
        start
    };
    let wanted = snapshot.records().iter().filter(|record| is_wanted(record));
    let rest = wanted.skip(usize::try_from(from - start).unwrap_or(usize::MAX));
    let rest: Vec<_> = rest.take(PAGE_RECORDS_MAX + 1).cloned().collect();
    let page = Record::pages(&rest).next().unwrap_or_default();
    OperatorRecordPage {
        keys: snapshot.keys().iter().map(ToString::to_string).collect(),
        records: page
            .iter()
            .map(|record| record.as_bytes().to_vec())
            .collect(),
        next: (page.len() < rest.len()).then(|| from + page.len() as u64),
        is_stale: matches!(access.freshness(), Freshness::Stale { .. }),
    }
}

impl Operation for ReadOperatorCoverage {
    type Output = OperatorCoverage;
    const VIEW: View = View::OperatorRecords;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Acl, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<OperatorCoverage, Error> {
        let node = cx.node();
        let cells = cx.node().cells();
        let now_ms = Box::pin(cluster_clock_ms(node)).await;
        let uptime = node.now().since_start();
        let mut gaps = match access(node)?.freshness() {
            Freshness::Current => Vec::new(),
            Freshness::Stale { age } if age < uptime => {
                vec![(
                    age,
                    format!(
                        "the agent has been cut off from other members for {}",
                        span(age)
                    ),
                )]
            }
            _ => vec![(
                Duration::MAX,
                "the agent has not reached the other members since it started".to_owned(),
            )],
        };
        if cells.own().is_some() && cells.all().await.is_err() {
            gaps.push((
                Duration::MAX,
                "the agent has not loaded the list of cells".to_owned(),
            ));
        }
        for cell in cells
            .list()
            .into_iter()
            .filter(thane::cells::Listing::is_silent)
        {
            gaps.push((
                cell.age,
                format!(
                    "the cell '{}' has been silent for {}",
                    cell.name,
                    span(cell.age)
                ),
            ));
        }
        let longest = gaps
            .iter()
            .map(|(age, _)| age.as_millis())
            .max()
            .unwrap_or(0);
        let until_ms = now_ms.saturating_sub(u64::try_from(longest).unwrap_or(u64::MAX));
        Ok(OperatorCoverage {
            until_ms,
            gaps: gaps.into_iter().map(|(_, reason)| reason).collect(),
        })
    }
}

impl Operation for SubmitOperatorRecords {
    type Output = OperatorSubmission;
    const VIEW: View = View::OperatorRecords;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        let is_identity = |encoded: &&Vec<u8>| {
            Record::decode(encoded).is_ok_and(|record| is_identity_record(&record))
        };
        let acl = Need::write(Kind::Acl, "");
        let operator = Need::write(Kind::Operator, "");
        match self.records.iter().filter(is_identity).count() {
            0 => vec![acl],
            count if count == self.records.len() => vec![operator],
            _ => vec![acl, operator],
        }
    }

    async fn run(self, cx: Context<'_>) -> Result<OperatorSubmission, Error> {
        let records: Result<Vec<_>, _> = self
            .records
            .iter()
            .map(|record| Record::decode(record))
            .collect();
        let records =
            records.map_err(|error| Error::invalid(format!("invalid operator record: {error}")))?;
        // Boxed, so that the futures of all other commands stay small.
        Box::pin(ensure_signed_by_now(cx.node(), &records)).await?;
        let submitted = Box::pin(access(cx.node())?.submit(&records))
            .await?
            .ensure_accepted()?;
        match (&records[..], submitted.tally.new) {
            (_, 0) => {}
            ([only], _) => {
                info!(target: "agent", "accepted the operator record {} {:?}", only.kind(), Snapshot::name_in(only));
            }
            (_, new) => info!(target: "agent", "accepted {new} operator records"),
        }
        Ok(OperatorSubmission {
            new: submitted.tally.new.into(),
            outdated: submitted.tally.outdated.into(),
            is_durable: submitted.is_durable,
            failed_members: submitted.failed_members,
            missed_cells: submitted.missed_cells,
        })
    }
}

/// Rejects a new token with a TTL whose signer's clock is ahead, because it would be valid for too
/// long. No other record is checked, so that no clock can lock the operator out.
async fn ensure_signed_by_now(node: &Node, records: &[Record]) -> Result<(), Error> {
    let known = access(node)?.snapshot();
    let submitted = Snapshot::new(known.keys().to_vec(), records.to_vec());
    let is_new = |token: &Token| {
        // The lookup must find expired tokens too.
        let stored = known.token_by_id(&token.id, UNIX_EPOCH);
        stored.is_none_or(|stored| stored.expires != token.expires)
    };
    let expiring = submitted
        .tokens()
        .filter(|token| token.expires.is_some() && is_new(token));
    let Some(token) = expiring.max_by_key(|token| token.signed) else {
        return Ok(());
    };
    excessive_lead(node, token.signed).await.map_or(Ok(()), |lead| {
        Err(Error::invalid(format!(
            "the signer's clock is {} ahead of the cluster's, so the token {:?} would outlast its \
             TTL; correct the wrong clock",
            span(lead),
            token.name
        )))
    })
}
