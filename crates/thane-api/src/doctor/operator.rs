//! Checks of the operator records, and of the clocks by which they expire. `replicas` checks their
//! freshness and capacity.

use thane_term::format::span;

use super::counters::Counter;
use super::diagnosis::Texts;
use super::finding::{Finding, Severity, some_of};
use super::view::View;

const SUBJECT: &str = "operator records";
/// The number of revoked members and closed tokens at which they noticeably slow down joins.
const BANS_MANY: u64 = 4096;

/// The counters of rejected records: the counter, the kind and severity of its finding, the reason,
/// and the remedy.
const REJECTIONS: [(Counter, &str, Severity, &str, &str); 3] = [
    (
        |count| count.operator_rejected_untrusted,
        "operator-keys-differ",
        Severity::Warning,
        "their key is not in its operator_public_keys",
        "Give all agents the same operator_public_keys, and reload them. Until then, they disagree \
         about policies and tokens.",
    ),
    (
        |count| count.operator_rejected_forged,
        "operator-record-forged",
        Severity::Error,
        "their signature is invalid",
        "A member or a client is sending damaged or forged records. They have no effect, but check \
         who has the gossip key.",
    ),
    (
        |count| count.operator_rejected_full,
        "operator-records-full",
        Severity::Error,
        "the limit on records has been reached",
        "No token or policy can be created. Revoke unused tokens, and forget expired ones with \
         'thane operator checkpoint'.",
    ),
];

pub(super) fn checks(view: &View) -> Vec<Finding> {
    let name = view.name();
    let replica = &view.diagnosis.replica_operator;
    let mut findings = Vec::new();
    let mut add = |severity, kind, what: String, remedy| {
        findings.push(Finding::new(severity, kind, SUBJECT, what, remedy));
    };
    for (counter, kind, severity, reason, remedy) in REJECTIONS {
        if counter(&view.recent) > 0 {
            let window = span(view.window());
            add(
                severity,
                kind,
                format!("{name} has rejected records in the last {window}, because {reason}"),
                remedy,
            );
        }
    }
    if replica.disk.as_deref() == Some("failing") {
        let what = format!(
            "{name} cannot write them to its disk, so a restart would undo recent revocations there"
        );
        add(
            Severity::Error,
            "operator-disk",
            what,
            "Free space in the data directory, or repair its disk.",
        );
    }
    let bans = replica.bans.unwrap_or(0);
    if bans >= BANS_MANY {
        let what = format!(
            "{name} keeps {bans} revoked members and closed tokens, which every new member must \
             copy"
        );
        let remedy = "Replace and close the join tokens of the revoked members. Then review 'thane \
                      operator checkpoint -retire-join-tokens -dry-run', and run it without \
                      -dry-run.";
        add(Severity::Warning, "operator-many-revocations", what, remedy);
    }
    let untrusted = replica.untrusted.unwrap_or(0);
    if untrusted > 0 {
        let records: Vec<_> = view
            .diagnosis
            .records_untrusted
            .iter()
            .map(String::as_str)
            .collect();
        let what = format!(
            "{untrusted} on {name} are signed by a key that is no longer trusted: {}. Such \
             policies and tokens grant nothing, and agents that missed these changes or \
             revocations will not receive them",
            some_of(&records)
        );
        let remedy = "Add that key to operator_public_keys again, run 'thane operator resign' with \
                      the new key, and remove the old one. If it was stolen and no identity \
                      depends on it, leave it out, and create the policies and tokens again.";
        add(
            Severity::Warning,
            "operator-records-untrusted",
            what,
            remedy,
        );
    }
    let missing: Vec<_> = view
        .diagnosis
        .policies_missing
        .iter()
        .map(String::as_str)
        .collect();
    if !missing.is_empty() {
        let what = format!(
            "valid tokens name policies that do not exist: {}",
            some_of(&missing)
        );
        let remedy = "As the administrator, set the policies, or revoke the tokens that 'thane acl list' \
             shows with them.";
        add(Severity::Note, "policy-missing", what, remedy);
    }
    if !view.diagnosis.tokens_expiring.is_empty() {
        let what = format!(
            "these tokens expire soon: {}",
            described(&view.diagnosis.tokens_expiring)
        );
        let remedy =
            "Renew each with 'thane acl token rotate NAME', or revoke it if it is no longer used.";
        add(Severity::Warning, "token-expiring", what, remedy);
    }
    for (token, count) in &view.diagnosis.identity_departed {
        let what = format!("{name} remembers {count} absent members of the join token {token}");
        let remedy = "If such machines never return, as in an autoscaling group, run 'thane \
                      identity short-lived' for the token.";
        add(Severity::Note, "identity-group-grows", what, remedy);
    }
    if !view.diagnosis.clocks_off.is_empty() {
        let what = format!(
            "these members' clocks are far off: {}",
            described(&view.diagnosis.clocks_off)
        );
        let remedy = "Check NTP on these hosts. A wrong clock affects when tokens, certificates \
                      and keys with a TTL expire.";
        findings.push(Finding::warning("clock-wrong", "cluster", what, remedy));
    }
    findings
}

fn described(entries: &Texts) -> String {
    let entries: Vec<_> = entries
        .iter()
        .map(|(name, detail)| format!("{name} ({detail})"))
        .collect();
    some_of(&entries.iter().map(String::as_str).collect::<Vec<_>>())
}
