//! Checks of the load on the agent, its lines and its memory.

use std::time::Duration;

use thane_term::format::span;

use super::finding::Finding;
use super::view::View;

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
