//! Metrics of the operator records.

use thane::access::Status;

use super::text::Text;

pub(super) fn write_expiring(text: &mut Text, tokens: usize) {
    text.gauge(
        "thane_operator_tokens_expiring",
        "Long-lived tokens that are due for renewal.",
        tokens,
    );
}

pub(super) fn write(text: &mut Text, status: &Status) {
    for (name, help, value) in [
        (
            "thane_operator_records",
            "Policies and tokens on this agent, including expired tokens that are not forgotten \
             yet.",
            status.grants.records,
        ),
        (
            "thane_operator_max_records",
            "Number of policies and tokens at which new ones are rejected.",
            status.grants_max().records,
        ),
        (
            "thane_operator_bytes",
            "Size of the policies and tokens on this agent.",
            status.grants.bytes,
        ),
        (
            "thane_operator_max_bytes",
            "Size of the policies and tokens at which new ones are rejected.",
            status.grants_max().bytes,
        ),
        (
            "thane_operator_revocations",
            "Revocations and deleted policies on this agent.",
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
    text.counter(
        "thane_operator_forgotten_total",
        "Stored operator records that were dropped because of a checkpoint.",
        status.forgotten,
    );
    let rejected = [
        ("untrusted", status.rejected_untrusted),
        ("forged", status.rejected_forged),
        ("full", status.rejected_full),
        ("forgotten", status.rejected_forgotten),
    ];
    let help = "Operator records that were rejected: for an untrusted key, a wrong signature, at a \
                limit, or by a checkpoint.";
    let samples = rejected.map(|(reason, count)| ([("reason", reason)], count));
    text.family("thane_operator_rejected_total", "counter", help, samples);
}
