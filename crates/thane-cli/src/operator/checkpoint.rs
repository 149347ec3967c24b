//! `thane operator checkpoint`, and the checkpoints that other commands sign when one is due.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use anyhow::{anyhow, bail};
use thane::CollectExt;
use thane::access::checkpoint::{Plan, RETENTION, Scope};
use thane::access::{Record, Snapshot, kind};
use thane::identity::{PublicKey, format_key, parse_key};
use thane_term::format::counted;
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{
    ListIdentities, OperatorCoverage, ReadOperatorCoverage, SubmitOperatorRecords,
};

use crate::connection::OrFailed as _;
use crate::identity::census::{Census, list};
use crate::signed_change::{DRY_RUN, SignedChange, fetch, warn, with_operator_key};

thane_term::flags! {
    MIN_AGE: GoDuration = "min-age",
    RETIRE_JOIN_TOKENS: bool = "retire-join-tokens",
    FORCE: bool = "force",
}

const WHAT: &str = "signing a checkpoint";
/// Lower bound of `-min-age`. A change that is in progress must stay ahead of the horizon, even if
/// clocks differ a little.
const AGE_MIN: Duration = Duration::from_secs(3600);

pub(super) fn flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "operator checkpoint [flags]",
        "Forget expired tokens",
        "Makes all agents forget the tokens that expired more than 7 days ago, even if they were \
         revoked.\n\
         'thane acl token create' and 'thane acl policy set' do this automatically.",
    ))
    .flag(DRY_RUN, "Count the records without changing anything.")
    .flag(
        MIN_AGE,
        "Use this age instead of 7 days. It must be at least 1h.",
    )
    .flag(
        RETIRE_JOIN_TOKENS,
        "Also invalidate the old join tokens that no listed member uses, even unused ones, and \
         forget their revoked members.",
    )
    .flag(
        FORCE,
        "Ignore that the agent or a cell is cut off. Old join tokens that the agent is missing may \
         be retired.",
    )
    .example("thane operator checkpoint -operator-key=operator.key")
    .example("thane operator checkpoint -operator-key=operator.key -retire-join-tokens -dry-run")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let age = if parsed.is_set(MIN_AGE) {
        parsed[MIN_AGE].to_std()
    } else {
        Some(RETENTION)
    };
    let age = age
        .filter(|age| *age >= AGE_MIN)
        .ok_or(Failure::Usage("-min-age must be at least 1h."))?;
    let mut change = SignedChange::begin(parsed, WHAT)?;
    let (until, gaps) = if parsed[FORCE] {
        (SystemTime::now(), Vec::new())
    } else {
        coverage(&mut change)?
    };
    if !gaps.is_empty() {
        return Err(Failure::with_hint(
            format!(
                "Nothing was forgotten, because the agent may be missing records: {}.",
                gaps.join("; ")
            ),
            "Repeat the command when that is resolved. If the missing members or cells are gone \
             permanently, add -force.",
        ));
    }
    let in_use = parsed[RETIRE_JOIN_TOKENS]
        .then(|| tokens_in_use(parsed, &mut change))
        .transpose()?;
    let identities = in_use.as_ref().map(|in_use| Scope::Identities { in_use });
    let scopes = [Scope::Tokens].into_iter().chain(identities);
    let plans: Vec<_> = scopes
        .map(|scope| change.known.plan_checkpoint(scope, before(until, age)))
        .collect();
    let forgotten: Vec<_> = plans.iter().flat_map(Plan::forgotten).collect();
    if forgotten.is_empty() {
        return Ok(output.line("There are no records to forget.")?);
    }
    let signed: Result<Vec<_>, _> = plans
        .iter()
        .map(|plan| change.key.sign_checkpoint(&change.known, plan))
        .collect();
    let [retired, forgot] = if parsed[DRY_RUN] {
        ["Would retire", "Would forget"]
    } else {
        change.ensure_key_is_deployed(parsed, None)?;
        change.submit(signed.map(|records| records.concat()))?;
        ["Retired", "Forgot"]
    };
    for token in forgotten
        .iter()
        .filter(|record| record.kind() == kind::JOIN_TOKEN)
    {
        let id = token.id()[..]
            .try_into()
            .map_or_default(|id| format_key(&id));
        output.line(&format!(
            "{retired} token {id} for '{}'.",
            Snapshot::name_in(token)
        ))?;
    }
    Ok(output.line(&format!(
        "{forgot} {}.",
        counted(forgotten.len(), "record", "records")
    ))?)
}

/// Signs a checkpoint if one is due, before a change that adds a record. If that fails, the change
/// still proceeds.
pub(crate) fn sign_if_due(change: &mut SignedChange) {
    if change
        .known
        .plan_checkpoint(Scope::Tokens, before(SystemTime::now(), RETENTION))
        .is_due()
        && let Err(reason) = sign_covered(change)
    {
        warn(&format!(
            "expired tokens were not forgotten: {reason}; see 'thane operator checkpoint -h'"
        ));
    }
}

/// A gap only moves the horizon back, so that members that have failed recently do not block
/// checkpoints.
fn sign_covered(change: &mut SignedChange) -> anyhow::Result<()> {
    let (until, gaps) = coverage(change).map_err(|_failure| anyhow!("the agent is unavailable"))?;
    let plan = change
        .known
        .plan_checkpoint(Scope::Tokens, before(until, RETENTION));
    if plan.forgotten().is_empty() && !gaps.is_empty() {
        bail!(gaps.join("; "));
    }
    let signed = change.key.sign_checkpoint(&change.known, &plan)?;
    for page in Record::pages(&signed) {
        let records = page
            .iter()
            .map(|record| record.as_bytes().to_vec())
            .collect();
        change.client.call(&SubmitOperatorRecords { records })?;
    }
    Ok(())
}

/// Returns the time up to which the agent has all records, and the reasons why that is not the
/// present. It then fetches the records again, so that they are at least that recent.
fn coverage(change: &mut SignedChange) -> Result<(SystemTime, Vec<String>), Failure> {
    let OperatorCoverage { until_ms, mut gaps } =
        change.client.call(&ReadOperatorCoverage).or_failed(WHAT)?;
    let now = SystemTime::now();
    let until = SystemTime::UNIX_EPOCH
        .checked_add(Duration::from_millis(until_ms))
        .unwrap_or(now)
        .min(now);
    if gaps.is_empty() && until < before(now, RETENTION) {
        gaps.push("this machine's clock is far ahead of the members' clocks".to_owned());
    }
    change.known = fetch(&mut change.client, WHAT)?;
    Ok((until, gaps))
}

/// Returns the join tokens of the members of all cells, whatever their status, and of the former
/// members whose signed messages are retained.
fn tokens_in_use(
    parsed: &Parsed,
    change: &mut SignedChange,
) -> Result<BTreeSet<PublicKey>, Failure> {
    let own = list(&mut change.client, &ListIdentities::default())?;
    let census = Census::take(&mut change.client, own, ListIdentities::default());
    // An agent that has left its cluster and restarted has the cluster's tokens, but knows none of
    // their users.
    if census.members().count() < 2 && !parsed[FORCE] {
        return Err(Failure::with_hint(
            "Nothing was forgotten, because the agent knows no other member, so it would retire \
             all of their tokens.",
            "Join the agent to its cluster, or use a different agent. If it is the only member, \
             add -force.",
        ));
    }
    let mut in_use = census
        .members()
        .filter_map(|member| parse_key(&member.token))
        .collect_set();
    let tokens = change
        .known
        .records()
        .iter()
        .filter(|record| record.kind() == kind::JOIN_TOKEN);
    let stored = tokens.map(|token| &token.id()[..]).collect_set();
    let missing = in_use.iter().filter(|id| !stored.contains(&id[..]));
    let missing = missing.map(|id| format!("the agent does not have the token {}", format_key(id)));
    let mut gaps: Vec<_> = census.gaps().into_iter().chain(missing).collect();
    // Only a request for one token finds the members that other agents know, and the former
    // publishers.
    for id in stored.iter().filter_map(|id| PublicKey::try_from(*id).ok()) {
        if gaps.is_empty() && !in_use.contains(&id) {
            let request = ListIdentities {
                token: format_key(&id),
                ..ListIdentities::default()
            };
            let own = list(&mut change.client, &request)?;
            let census = Census::take(&mut change.client, own, request);
            in_use.extend(
                census
                    .members()
                    .filter_map(|member| parse_key(&member.token)),
            );
            gaps = census.gaps();
        }
    }
    if gaps.is_empty() {
        return Ok(in_use);
    }
    Err(Failure::with_hint(
        format!(
            "Nothing was forgotten, because that could shut out valid members: {}.",
            gaps.join("; ")
        ),
        "Repeat the command when that is resolved. If a cell is permanently gone, remove it with \
         'thane cells remove'.",
    ))
}

fn before(time: SystemTime, age: Duration) -> SystemTime {
    time.checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH)
}
