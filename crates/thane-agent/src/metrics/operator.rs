//! Metrics of the operator records.

use thane::access::Status;

use super::text::Text;

pub(super) fn write(text: &mut Text, status: &Status) {
    for (name, help, value) in [
        (
            "thane_operator_records",
            "Policies and tokens on this agent, including deleted and expired ones.",
            status.grants.records,
        ),
        (
            "thane_operator_max_records",
            "Number of policies and tokens at which new ones are rejected.",
            status.grants_max().records,
        ),
        ("thane_operator_bytes", "Size of the policies and tokens on this agent.", status.grants.bytes),
        (
            "thane_operator_max_bytes",
            "Size of the policies and tokens at which new ones are rejected.",
            status.grants_max().bytes,
        ),
        (
            "thane_operator_revocations",
            "Revocations on this agent.",
            status.all.records - status.grants.records,
        ),
        (
            "thane_operator_untrusted_records",
            "Stored operator records whose key is no longer trusted.",
            status.untrusted,
        ),
        (
            "thane_operator_disk_failing",
            "1 if the last write of operator records failed, otherwise 0.",
            status.is_disk_failing.into(),
        ),
    ] {
        text.gauge(name, help, value);
    }
    text.counter(
        "thane_operator_accepted_total",
        "Operator records that were accepted as new.",
        status.accepted,
    );
    let rejected = [
        ("untrusted", status.rejected_untrusted),
        ("forged", status.rejected_forged),
        ("full", status.rejected_full),
    ];
    let help = "Operator records that were rejected: for an untrusted key, a wrong signature, or at a limit.";
    let samples = rejected.map(|(reason, count)| ([("reason", reason)], count));
    text.family("thane_operator_rejected_total", "counter", help, samples);
}
