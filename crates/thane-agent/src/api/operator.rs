//! Operator records: the signed policies, tokens and revocations. The agent never signs anything itself.

mod json;

use std::sync::Arc;

use thane::access::limits::PAGE_RECORDS_MAX;
use thane::access::{Access, Kind, Need, Record, Snapshot};
use thane::identity::is_identity_record;
use thane::{Error, Freshness, Node};
use thane_wire::rpc::{ListOperatorRecords, OperatorRecordPage, OperatorSubmission, SubmitOperatorRecords};
use tracing::info;

pub(crate) use self::json::{AclDocument, SubmissionDocument, TokenEntry};
use super::{Agent, Context, Operation, View};

/// Returns the node's operator records, which may still be loading.
pub(super) fn access(node: &Node) -> Result<Access, Error> {
    node.access().ok_or_else(|| {
        Error::disabled("this agent has no policies or tokens: start it with operator_public_keys")
    })
}

/// Returns all policies and tokens.
#[derive(Debug)]
pub(crate) struct ReadAcl;

impl Operation for ReadAcl {
    type Output = Arc<Snapshot>;
    const VIEW: View = View::OperatorRecords;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Acl, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Arc<Snapshot>, Error> {
        Ok(access(cx.node())?.snapshot())
    }
}

impl Operation for ListOperatorRecords {
    type Output = OperatorRecordPage;
    const VIEW: View = View::OperatorRecords;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Acl, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<OperatorRecordPage, Error> {
        Ok(page(&access(cx.node())?, self.from, |_| true))
    }
}

/// Returns the page of the wanted records that starts at this index.
pub(super) fn page(access: &Access, from: u64, is_wanted: fn(&Record) -> bool) -> OperatorRecordPage {
    let snapshot = access.snapshot();
    let wanted = snapshot.records().iter().filter(|record| is_wanted(record));
    let rest = wanted.skip(usize::try_from(from).unwrap_or(usize::MAX));
    let rest: Vec<_> = rest.take(PAGE_RECORDS_MAX + 1).cloned().collect();
    let page = Record::pages(&rest).next().unwrap_or_default();
    OperatorRecordPage {
        keys: snapshot.keys().iter().map(ToString::to_string).collect(),
        records: page.iter().map(|record| record.as_bytes().to_vec()).collect(),
        next: (page.len() < rest.len()).then(|| from + page.len() as u64),
        is_stale: matches!(access.freshness(), Freshness::Stale { .. }),
    }
}

impl Operation for SubmitOperatorRecords {
    type Output = OperatorSubmission;
    const VIEW: View = View::OperatorRecords;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        let is_identity =
            |encoded: &&Vec<u8>| Record::decode(encoded).is_ok_and(|record| is_identity_record(&record));
        let (acl, operator) = (Need::write(Kind::Acl, ""), Need::write(Kind::Operator, ""));
        match self.records.iter().filter(is_identity).count() {
            0 => vec![acl],
            count if count == self.records.len() => vec![operator],
            _ => vec![acl, operator],
        }
    }

    async fn run(self, cx: Context<'_>) -> Result<OperatorSubmission, Error> {
        let records: Result<Vec<_>, _> = self.records.iter().map(|record| Record::decode(record)).collect();
        let records = records.map_err(|error| Error::invalid(format!("invalid operator record: {error}")))?;
        // Boxed, so that the futures of all other commands stay small.
        let submitted = Box::pin(access(cx.node())?.submit(&records)).await?.ensure_accepted()?;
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
