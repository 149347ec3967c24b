//! Checks of the load that topics put on lines and memory.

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
