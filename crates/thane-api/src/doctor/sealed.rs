//! Checks whether the gossip key is close to its safe usage limit.

use std::time::Duration;

use thane_term::format::span;
use thane_wire::rpc::MemberStatus;

use super::finding::{Finding, Severity};
use super::view::View;

/// Maximum number of messages that all members together may encrypt with one key when nonces are
/// random. (NIST SP 800-38D, section 8.3.)
const SEALED_MAX: f64 = 4_294_967_296.0;

/// The fraction of the limit at which the key should be rotated.
const WORN: f64 = 0.5;

/// Minimum sampling time. A shorter sample cannot be extrapolated to months.
const WINDOW_MIN: Duration = Duration::from_secs(600);

/// Estimates the key's total use. The agent knows only what it has encrypted since it started, so
/// we assume that every member has encrypted at the same rate for as long as the key has been in
/// use.
pub(super) fn check(own: &View) -> Option<Finding> {
    let used = own.diagnosis.sealed.as_ref()?;
    let window = Duration::from_secs(used.window_seconds);
    if window < WINDOW_MIN {
        return None;
    }
    let age = Duration::from_secs(used.age_seconds).max(window);
    let sealed = used.packets + used.streams;
    let members = own
        .members
        .iter()
        .filter(|member| member.status == MemberStatus::Alive)
        .count()
        .max(1);
    let each = sealed as f64 / window.as_secs_f64() * age.as_secs_f64();
    let part = each * members as f64 / SEALED_MAX;
    let severity = match part {
        WORN..1.0 => Severity::Warning,
        1.0.. => Severity::Error,
        _ => return None,
    };
    let what = format!(
        "the primary key has encrypted about {:.1} billion packets, and the safe limit is 4.3 \
         billion (estimate: {} encrypts {:.1} per second, there are {members} live members, and \
         the key has been in use for at least {})",
        part * SEALED_MAX / 1e9,
        own.name(),
        sealed as f64 / window.as_secs_f64(),
        span(age),
    );
    let remedy = "Rotate the key: generate one with 'thane keygen', then run 'thane keys -install \
                  NEW', 'thane keys -use NEW' and 'thane keys -remove OLD'. Members with required \
                  identities need no gossip key, and therefore no rotation.";
    Some(Finding::new(
        severity,
        "key-used-up",
        own.name(),
        what,
        remedy,
    ))
}
