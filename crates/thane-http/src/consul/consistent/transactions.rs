//! `/v1/txn`: several operations on keys, applied atomically.
//!
//! A transaction that only reads is evaluated on this member's replica, like any other read. All
//! other transactions go through the Raft log.

mod operation;
mod plan;

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::put;
use serde::{Serialize, Serializer};
use thane::access::{Kind, Principal};
use thane::consistent::{
    ConsistentError, ConsistentKv, ConsistentStore, IdenticalCas, Pair, Refusal, Step, Usage, Why,
    limits,
};

use self::operation::{Failure, KeyRequest, Operation, empty_pair, without_value};
use self::plan::Plan;
use super::{Mode, add_freshness, undecided};
use crate::bulk::{INLINE_BYTES_MAX, Worker};
use crate::consul::blocking;
use crate::consul::kv::{ANSWER_BYTES_MAX, PairDocument};
use crate::error::Reply;
use crate::params::{ApiRequest, Content, Place};
use crate::{Api, ApiError};

/// Maximum size of a request, as in Consul.
const BODY_BYTES_MAX: usize = 512 << 10;
/// Maximum number of attempts while other clients keep creating and deleting the keys of a
/// `get-or-empty`.
const ATTEMPTS_MAX: usize = 16;

pub(super) fn routes() -> Router<Api> {
    Router::new().route("/v1/txn", put(transact))
}

/// The results of a transaction, or the reasons why it was rolled back.
type Outcome = Result<Vec<Pair>, Vec<Failure>>;

async fn transact(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
    Place(mut ticket): Place,
    Content(body): Content,
) -> Reply {
    let requests = parse(&body)?;
    let is_read = requests.iter().all(KeyRequest::is_read);
    if let Some(ticket) = ticket.take_if(|_| is_read) {
        ticket.give_up();
    }
    let mut operations = Vec::new();
    let mut failures = Vec::new();
    for (op_index, request) in requests.iter().enumerate() {
        match request.parse() {
            Ok(operation) => operations.push(operation),
            Err(invalid) => failures.push(Failure {
                op_index,
                what: invalid.to_string(),
            }),
        }
    }
    if failures.is_empty() && principal.is_checked() {
        failures = denied(&principal, &operations);
    }
    if !failures.is_empty() {
        return respond(&Err(failures), is_read.then(ReadMeta::default));
    }
    let usage = if is_read {
        Mode::read(&params)?.usage()
    } else {
        Usage::Write
    };
    let parts = operations.iter().filter_map(|it| it.part_read(is_read));
    let parts: Vec<_> = parts.collect();
    let opening = api.node().readable_keys(&parts, &principal, usage);
    let kv = opening.await.map_err(undecided)?.with_ticket(ticket);
    for (op_index, operation) in operations.iter().enumerate() {
        if let Operation::Step(Step::Acquire { session, .. }) = operation
            && let Err(error) = principal
                .require_session(&kv, *session, api.node().name())
                .await
                .map_err(undecided)?
        {
            return respond(
                &Err(vec![Failure {
                    op_index,
                    what: error.to_string(),
                }]),
                None,
            );
        }
    }
    if !is_read {
        let outcome = write(&kv, &operations).await;
        kv.give_up_place();
        return respond_visible(principal, outcome?, None).await;
    }
    let last_contact = Mode::read(&params)?.accepts(&kv);
    if last_contact.is_none() {
        kv.catch_up().await.map_err(undecided)?;
    }
    let outcome = kv.read(|store| {
        ensure_fits(reads(&operations, store), 0).map(|()| read(store, &operations))
    })?;
    let meta = last_contact.map_or_else(ReadMeta::default, |age| ReadMeta::stale(&kv, age));
    let mut response = respond_visible(principal, outcome, Some(meta)).await?;
    add_freshness(
        response.headers_mut(),
        &kv,
        last_contact,
        params.has("consistent"),
    );
    Ok(response)
}

/// Checks every operation, and returns those that the principal may not perform.
fn denied(principal: &Principal, operations: &[Operation]) -> Vec<Failure> {
    let needs: Vec<_> = operations.iter().map(Operation::need).collect();
    let Err(first) = principal.require_all(&needs) else {
        return Vec::new();
    };
    let mut first = Some(first.to_string());
    let unmet = needs
        .iter()
        .enumerate()
        .filter(|(_, need)| !principal.meets(need));
    unmet
        .map(|(op_index, _)| Failure {
            op_index,
            what: first
                .take()
                .unwrap_or_else(|| "Permission denied".to_owned()),
        })
        .collect()
}

/// Responds without the keys of a `get-tree` that the principal may not read.
async fn respond_visible(
    principal: Principal,
    mut outcome: Outcome,
    meta: Option<ReadMeta>,
) -> Reply {
    let sizes = outcome
        .iter()
        .flatten()
        .map(|pair| pair.value.len() + limits::PAIR_COST);
    let is_small = sizes.sum::<usize>() <= INLINE_BYTES_MAX;
    let build = move || {
        if let Ok(pairs) = &mut outcome {
            pairs.retain(|pair| principal.sees(Kind::Key, &pair.key));
        }
        respond(&outcome, meta)
    };
    if is_small {
        build()
    } else {
        Worker::acquire().await.run(build).await
    }
}

fn parse(body: &[u8]) -> Result<Vec<KeyRequest>, ApiError> {
    if body.len() > BODY_BYTES_MAX {
        let text = format!(
            "Request body({} bytes) too large, max size: {BODY_BYTES_MAX} bytes",
            body.len()
        );
        return Err(ApiError::too_large(text));
    }
    let requests = operation::decode(body)?;
    if requests.len() > limits::LARGE_STEPS_MAX {
        return Err(too_many_operations(
            requests.len(),
            limits::LARGE_STEPS_MAX,
            "",
        ));
    }
    Ok(requests)
}

fn too_many_operations(count: usize, limit: usize, advice: &str) -> ApiError {
    ApiError::too_large(format!(
        "Transaction contains too many operations ({count} > {limit}){advice}"
    ))
}

fn reads<'a>(
    operations: &'a [Operation],
    store: &'a ConsistentStore,
) -> impl Iterator<Item = &'a Pair> {
    operations
        .iter()
        .flat_map(move |operation| operation.reads(store))
}

/// Fails as soon as `bytes` plus the size of the pairs exceeds the maximum response size.
fn ensure_fits<'a>(
    pairs: impl IntoIterator<Item = &'a Pair>,
    mut bytes: usize,
) -> Result<(), ApiError> {
    let mut pairs = pairs.into_iter();
    while bytes <= ANSWER_BYTES_MAX {
        let Some(pair) = pairs.next() else {
            return Ok(());
        };
        bytes += pair.key.len() + pair.value.len() + limits::PAIR_COST;
    }
    let text = format!(
        "The results exceed the maximum of {} MiB; read fewer keys per transaction",
        ANSWER_BYTES_MAX >> 20
    );
    Err(ApiError::too_large(text))
}

/// Evaluates a transaction that only reads.
fn read(store: &ConsistentStore, operations: &[Operation]) -> Outcome {
    let mut results = Vec::new();
    let mut failures = Vec::new();
    for (at, operation) in operations.iter().enumerate() {
        results.extend(operation.reads(store).cloned());
        match operation {
            Operation::GetOrEmpty(key) if store.get(key).is_none() => results.push(empty_pair(key)),
            Operation::Step(Step::Get(key)) if store.get(key).is_none() => {
                failures.push(operation.failure(at, Why::Missing));
            }
            Operation::Step(Step::Check { key, is }) => match store.check(key, *is) {
                Ok(()) => results.extend(store.get(key).cloned().map(without_value)),
                Err(why) => failures.push(operation.failure(at, why)),
            },
            _ => {}
        }
    }
    if failures.is_empty() {
        Ok(results)
    } else {
        Err(failures)
    }
}

/// Submits a transaction to the voters.
async fn write(kv: &ConsistentKv, operations: &[Operation]) -> Result<Outcome, ApiError> {
    // Every replica collects the results, so check their size before submitting the transaction.
    // Catch up first only for a prefix read, because no other result can be much larger than a
    // stale replica suggests.
    if operations
        .iter()
        .any(|operation| matches!(operation, Operation::Step(Step::GetTree(_))))
    {
        kv.catch_up().await.map_err(undecided)?;
    }
    let mut plan = kv.read(|store| {
        let plan = Plan::new(operations, store);
        ensure_fits(reads(operations, store), plan.bytes_read_back()).map(|()| plan)
    })?;
    // No later write may come between the attempts.
    let may_retry = |operation: &Operation| matches!(operation, Operation::GetOrEmpty(_));
    let kv = if operations.iter().any(may_retry) {
        &kv.for_retries()
    } else {
        kv
    };
    for _ in 0..ATTEMPTS_MAX {
        match kv
            .transact_with_revision(plan.steps(), IdenticalCas::IsSkipped)
            .await
        {
            Ok((revision, pairs)) => {
                let results = plan.results(revision, pairs);
                let grown = "The transaction was applied, but concurrent writes made its results \
                             too large to return";
                let read = results.iter().filter(|pair| !pair.value.is_empty());
                return ensure_fits(read, 0)
                    .map_err(|_too_large| ApiError::internal(grown))
                    .map(|()| Ok(results));
            }
            Err(ConsistentError::Refused(refusals)) if was_not_admitted(operations, &refusals) => {
                return Err(too_many_operations(
                    operations.len(),
                    limits::STEPS_MAX,
                    "; upgrade all voters to raise the limit",
                ));
            }
            Err(ConsistentError::Refused(refusals)) => {
                let failures = plan.revise(&refusals);
                if !failures.is_empty() {
                    return Ok(Err(failures));
                }
            }
            Err(error) => return Err(undecided(error)),
        }
    }
    Err(ApiError::internal(
        "The transaction was not applied, because the keys of its get-or-empty operations keep \
         changing; try again",
    ))
}

/// Whether a large transaction was refused as a whole, which replicas report by marking its first
/// step as invalid.
fn was_not_admitted(operations: &[Operation], refusals: &[Refusal]) -> bool {
    operations.len() > limits::STEPS_MAX
        && refusals
            == [Refusal {
                step: 0,
                why: Why::Invalid,
            }]
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Document<'a> {
    results: Option<Results<'a>>,
    errors: Option<&'a [Failure]>,
    #[serde(flatten)]
    meta: Option<ReadMeta>,
}

/// Serializes one pair at a time, so that only the response holds all encoded values.
#[derive(Debug)]
struct Results<'a>(&'a [Pair]);

impl Serialize for Results<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Entry<'a> {
            #[serde(rename = "KV")]
            kv: PairDocument<'a>,
        }

        serializer.collect_seq(self.0.iter().map(|pair| Entry {
            kv: PairDocument::of(pair),
        }))
    }
}

/// The fields that Consul adds for a transaction that only reads.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReadMeta {
    index: u64,
    /// In nanoseconds.
    last_contact: u64,
    known_leader: bool,
    consistency_level: &'static str,
}

impl Default for ReadMeta {
    fn default() -> Self {
        Self {
            index: 0,
            last_contact: 0,
            known_leader: true,
            consistency_level: "",
        }
    }
}

impl ReadMeta {
    fn stale(kv: &ConsistentKv, age: Duration) -> Self {
        Self {
            last_contact: age.as_nanos() as u64,
            known_leader: kv.leader().is_some(),
            ..Self::default()
        }
    }
}

fn respond(outcome: &Outcome, meta: Option<ReadMeta>) -> Reply {
    let is_read = meta.is_some();
    let results = outcome.as_deref().ok().map(Results);
    let errors = outcome.as_ref().err().map(Vec::as_slice);
    let mut response = blocking::json(&Document {
        results,
        errors,
        meta,
    })?;
    if errors.is_some() {
        *response.status_mut() = StatusCode::CONFLICT;
    }
    if is_read {
        blocking::add_index(response.headers_mut(), 1);
    }
    Ok(response)
}
