//! Metrics of the topics' memory, and of the members that are behind.

use thane::topics::Pressure;

use super::text::Text;

pub(super) fn write(text: &mut Text, pressure: &Pressure) {
    text.gauge(
        "thane_topic_memory_bytes",
        "Approximate memory of the messages that all topics retain.",
        pressure.memory_bytes,
    );
    text.gauge(
        "thane_topic_memory_limit_bytes",
        "The limit on that memory (topic_memory), or 0 if there is none.",
        pressure.budget_bytes.unwrap_or(0),
    );
    let lags = pressure
        .lags
        .iter()
        .map(|lag| ([("member", &*lag.member), ("topic", &*lag.topic)], lag));
    text.family(
        "thane_topic_behind_messages",
        "gauge",
        "Messages that a member is missing, while this agent knows that it is behind.",
        lags.clone().map(|(labels, lag)| (labels, lag.messages)),
    );
    text.family(
        "thane_topic_behind_seconds",
        "gauge",
        "Age of the oldest retained message that such a member is missing.",
        lags.map(|(labels, lag)| (labels, lag.delay.as_secs_f64())),
    );
}
