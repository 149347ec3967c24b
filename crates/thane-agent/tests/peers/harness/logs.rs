//! The warnings and errors that an agent's log may contain after a test.

/// Warnings that are unrelated to anything that a peer sent.
const ALWAYS_FINE: [&str; 7] = [
    // Clusters in network namespaces run without a token or a gossip key.
    " without a token, so any host that reaches it ",
    "this agent has event handlers but no gossip key",
    "[WARN] serf: Shutdown without a Leave",
    "[WARN] agent: Serf shutdown detected, quitting",
    // The machine was busy or suspended.
    HELD_UP,
    " slow, execution exceeding 1s",
    // The agent closed its socket on exit just as it was about to send.
    "use of closed network connection",
];

/// The warning that an agent logs after it was suspended or stalled.
const HELD_UP: &str = "[WARN] memberlist: this node did not run for ";

/// The warnings that agents log about each other after one of them has stalled.
const AFTER_HOLD_UP: [&str; 10] = [
    "[ERR] memberlist: Failed fallback ping: ",
    "[WARN] memberlist: Refuting a suspect message",
    "[WARN] memberlist: Was able to connect to ",
    "[WARN] memberlist: refuting a suspicion by ",
    TIMEOUTS[0],
    TIMEOUTS[1],
    // The peer's side of an exchange that timed out.
    TIMEOUTS[2],
    TIMEOUTS[3],
    TIMEOUTS[4],
    TIMEOUTS[5],
];

/// The messages that Thane and Serf log on either side of an exchange that timed out.
const TIMEOUTS: [&str; 6] = [
    "i/o timeout",
    "no response within ",
    ": EOF",
    "connection reset by peer",
    "the connection broke",
    CLOSED_EARLY,
];

/// Thane's messages for an exchange that ended early, because the peer closed it or exited.
const CLOSED_EARLY: &str = "the peer closed the stream after ";

/// Maximum number of warnings per agent that may be attributed to a stalled peer. Thane reports its
/// own stalls, in which case there is no limit. Serf does not, but a real protocol error would be
/// logged every second and exceed this limit.
const AFTER_HOLD_UP_MAX: usize = 4;

/// Whether the output of a command or an agent reports a timed-out exchange.
pub(crate) fn tells_of_a_timeout(printed: &str) -> bool {
    TIMEOUTS.iter().any(|words| printed.contains(words))
}

/// Whether an agent reports that it was stalled.
pub(crate) fn tells_of_a_hold_up(log: &str) -> bool {
    log.contains(HELD_UP)
}

/// The warnings that Thane and Serf log when a peer is gone or paused, or when they are suspected
/// themselves.
pub(crate) const LOST_MEMBERS: [&str; 14] = [
    "[ERR] memberlist: Failed fallback ping: ",
    "[ERR] memberlist: Push/Pull with ",
    "[ERR] memberlist: Failed to send indirect ping",
    "[WARN] memberlist: Refuting a suspect message",
    "[WARN] memberlist: Refuting a dead message",
    "[WARN] memberlist: Failed to send ",
    "[WARN] memberlist: Was able to connect to ",
    "connect: connection refused",
    "connection reset by peer",
    "failed: no response within ",
    "the connection broke",
    CLOSED_EARLY,
    "[WARN] memberlist: refuting a suspicion by ",
    "[WARN] memberlist: refuting a death notice by ",
];

/// Returns the warnings and errors in `log` that are explained neither by `tolerated` nor by a
/// known or possible stall in the cluster.
pub(crate) fn complaints(log: &str, tolerated: &[String], was_held_up: bool) -> Vec<String> {
    let has_any = |text: &str, fine: &[&str]| fine.iter().any(|fine| text.contains(fine));
    let mut complaints = Vec::<String>::new();
    let mut goes_on = false;
    for line in log.lines().filter(|line| !line.is_empty()) {
        if has_any(line, &["[WARN]", "[ERR]"]) {
            complaints.push(line.to_owned());
            goes_on = true;
        } else if is_first(line) {
            goes_on = false;
        } else if goes_on && let Some(complaint) = complaints.last_mut() {
            // The reason for a failure may be on continuation lines.
            complaint.push('\n');
            complaint.push_str(line);
        }
    }
    complaints.retain(|complaint| {
        !has_any(complaint, &ALWAYS_FINE)
            && !tolerated
                .iter()
                .any(|fine| complaint.contains(fine.as_str()))
    });
    let (by_luck, bad): (Vec<String>, Vec<String>) = complaints
        .into_iter()
        .partition(|complaint| has_any(complaint, &AFTER_HOLD_UP));
    if was_held_up || by_luck.len() <= AFTER_HOLD_UP_MAX {
        bad
    } else {
        [bad, by_luck].concat()
    }
}

/// Whether a line starts a log entry, as in `2026/11/21 19:45:38 [INFO] agent: text`, with or
/// without indentation.
fn is_first(line: &str) -> bool {
    line.trim_start()
        .starts_with(|first: char| first.is_ascii_digit())
        && line.contains(" [")
}
