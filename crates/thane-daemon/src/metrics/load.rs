//! Metrics of overload.

use thane_http::admission::Load;

use super::text::Text;

pub(super) fn write(text: &mut Text, load: &Load, dropped_writes: u64) {
    text.gauge(
        "thane_admission_bytes",
        "Bytes that the requests in flight have reserved.",
        load.bytes,
    );
    text.gauge(
        "thane_admission_waiting",
        "Requests that wait before the agent reads them.",
        load.waiting,
    );
    text.counter(
        "thane_admission_refused_total",
        "Requests that were refused because the agent was overloaded.",
        load.refused,
    );
    text.counter(
        "thane_admission_dropped_writes_total",
        "Writes that were not sent to the voters, because they were late or their client had gone.",
        dropped_writes,
    );
    text.gauge(
        "thane_longest_step_seconds",
        "CPU time of the longest step that held up pings or renewals in the last ten minutes.",
        thane::steps::longest().unwrap_or_default().0.as_secs_f64(),
    );
}
