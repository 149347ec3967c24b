//! Checks of the load on the agent, its lines and its memory.

use std::time::Duration;

use thane_term::format::span;

use super::finding::{Finding, Severity};
use super::view::View;

/// The number of waiters on one agent from which a lock is reported. A pool of workers has fewer, and
/// a job that starts every minute gets there within an hour.
const WAITERS_MIN: u64 = 50;
/// The share of a memory limit, in percent, from which it is reported. A burst of writes or a
/// backup can take the rest.
const MEMORY_PERCENT_MIN: u64 = 85;

pub(super) fn members_behind(view: &View) -> impl Iterator<Item = Finding> {
    let diagnosis = &view.diagnosis;
    diagnosis.topics_behind.iter().filter_map(|(key, messages)| {
        let (topic, member) = key.split_once(' ')?;
        let delay = span(Duration::from_secs(*diagnosis.topics_delayed.get(key)?));
        let what = format!("is behind in topic {topic} by {messages} messages ({delay})");
        let remedy = "Messages are published faster than they reach this member. Check its line, \
                      disk and CPU, or the publisher's line if all members are behind. It catches \
                      up by itself, and skips only messages beyond the topic's retention.";
        Some(Finding::warning("topic-behind", member, what, remedy))
    })
}

/// Whether the agent's line has recently been full, which makes connections and requests time out.
pub(super) const fn is_line_full(view: &View) -> bool {
    let line = &view.diagnosis.line;
    line.is_slow || line.foreign_queue_ms.is_some()
}

pub(super) fn slow_line(view: &View) -> Option<Finding> {
    let what = "has a line that gossip would fill, so one other member sends it all updates";
    let remedy = "Updates arrive as fast as the line allows. During a burst, this member can miss \
                  queries and older user events. If this line should be fast, check it. Otherwise, \
                  a separate cell would reduce its traffic.";
    let note = || Finding::new(Severity::Note, "line-slow", view.name(), what, remedy);
    view.diagnosis.line.is_slow.then(note)
}

pub(super) fn foreign_queue(view: &View) -> Option<Finding> {
    let queue = Duration::from_millis(view.diagnosis.line.foreign_queue_ms?);
    let probe_interval = Duration::from_millis(view.diagnosis.settings.probe_interval_ms);
    let what = format!(
        "has a line on which other programs' traffic has delayed packets by {}",
        span(queue)
    );
    let wan = thane::Config::wan("", ([0; 4], 0).into());
    let (severity, remedy) = if probe_interval < wan.probe_interval {
        let remedy = "Healthy members can be declared failed during such delays. Set profile = \
                      \"wan\" on every member, or shorten the line's queue on its router, for \
                      example with fq_codel.";
        (Severity::Warning, remedy)
    } else if queue > probe_interval {
        let remedy = "This is more than the wan profile allows for. Shorten the line's queue on its \
                      router, for example with fq_codel, or limit the rate of the other programs.";
        (Severity::Warning, remedy)
    } else {
        let remedy = "The wan profile allows for this, but requests that need the voters are slower. \
                      A shorter queue on the line's router would help.";
        (Severity::Note, remedy)
    };
    Some(Finding::new(
        severity,
        "line-queue",
        view.name(),
        what,
        remedy,
    ))
}

pub(super) fn full_budget(view: &View) -> Option<Finding> {
    let size = view.diagnosis.topics_full.get("bytes")? >> 20;
    let what = format!(
        "cannot publish: {size} MiB of messages that other members have not confirmed fill its \
         topic_memory"
    );
    let remedy = "Reconnect this agent or bring back the missing voter, delete a topic, or raise \
                  topic_memory.";
    Some(Finding::error(
        "topic-memory-full",
        view.name(),
        what,
        remedy,
    ))
}

pub(super) fn memory(view: &View) -> Option<Finding> {
    let memory = view.diagnosis.memory.as_ref()?;
    if memory.used_bytes < memory.limit_bytes / 100 * MEMORY_PERCENT_MIN {
        return None;
    }
    let what = format!(
        "is near a memory limit: {} of {} MiB are in use",
        memory.used_bytes >> 20,
        memory.limit_bytes >> 20
    );
    let remedy = "At the limit, the kernel throttles or kills the agent. Raise MemoryHigh, MemoryMax or \
                  the container's limit, or lower topic_memory. Handlers and checks count toward the \
                  limit too.";
    Some(Finding::warning(
        "memory-nearly-full",
        view.name(),
        what,
        remedy,
    ))
}

pub(super) fn waiting_jobs(view: &View) -> Option<Finding> {
    let mut queues = view.diagnosis.lock_waiters.iter();
    let (lock, count) = queues.find(|(_, count)| **count >= WAITERS_MIN)?;
    let what = format!("has {count} clients that are waiting for the lock '{lock}'");
    let remedy = "The holder may be stuck. Run 'thane voters status' to find it. Give periodic jobs \
                  -try or -wait, so that they do not pile up until the agent turns clients away.";
    Some(Finding::warning("lock-waiters", view.name(), what, remedy))
}

pub(super) fn overload(view: &View) -> Option<Finding> {
    let clients = &view.diagnosis.held_clients;
    let (client, most) = clients.iter().max_by_key(|(_, count)| **count)?;
    let all = clients
        .values()
        .fold(0, |sum, count| count.saturating_add(sum));
    let what =
        format!("has recently delayed or refused {all} writes, {most} of them from {client}");
    let remedy = "Clients write faster than this agent's link, disk or voters can take. Slow that \
                  client down, or give it a separate agent. Refused writes are safe to retry.";
    Some(Finding::warning("overloaded", view.name(), what, remedy))
}

pub(super) fn long_step(view: &View) -> Option<Finding> {
    let (cause, milliseconds) = view.diagnosis.long_steps.first_key_value()?;
    let what = format!("was recently blocked for {milliseconds} ms by {cause}");
    let remedy = "Pings or lock renewals had to wait. Split that work into smaller requests, or give \
                  the agent a faster CPU.";
    Some(Finding::warning("long-step", view.name(), what, remedy))
}
