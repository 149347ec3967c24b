//! Detection of files that are not Serf snapshots.

use thane_wire::snapshot::lines;

/// The prefixes of all lines that Serf or Thane have ever written.
const BEGINNINGS: [&[u8]; 12] = [
    b"alive: ",
    b"not-alive: ",
    b"clock: ",
    b"event-clock: ",
    b"query-clock: ",
    b"coordinate: ",
    b"leave",
    b"# failed: ",
    b"# lost: ",
    b"# incarnation: ",
    b"# seen: ",
    b"# declined: ",
];

/// Maximum amount of garbage that a failed write leaves in a file without complete lines, in bytes.
const GARBAGE_BYTES_MAX: usize = 16;

/// Whether a file is a snapshot. It may be truncated, have damaged lines, or be all zeros after a
/// power loss, but at least half of its lines must be valid. An empty file is a new snapshot.
/// ```
/// use thane_core::snapshot::is_snapshot;
///
/// assert!(is_snapshot(b"") && is_snapshot(b"clock: 7\nalive: web-1 10.0"));
/// assert!(!is_snapshot(b"[\"MDEyMzQ1Njc4OWFiY2RlZg==\"]") && !is_snapshot(b"words\nleave\nand more\n"));
/// ```
pub fn is_snapshot(file: &[u8]) -> bool {
    let mut ours = 0_usize;
    let mut others = 0_usize;
    for line in lines(file).map(<[u8]>::trim_ascii) {
        if line.iter().all(|byte| *byte == 0) {
            continue;
        }
        *(if is_ours(line) {
            &mut ours
        } else {
            &mut others
        }) += 1;
    }
    // A truncated line could be anything, so it counts only if it is the only line.
    if ours + others > 0 {
        ours >= others
    } else {
        is_beginning(file)
    }
}

/// Returns whether a line starts with a known prefix, allowing for one corrupt byte.
fn is_ours(line: &[u8]) -> bool {
    BEGINNINGS
        .iter()
        .any(|beginning| match line.split_at_checked(beginning.len()) {
            Some((start, rest)) => {
                let damaged = start
                    .iter()
                    .zip(*beginning)
                    .filter(|(found, wanted)| found != wanted)
                    .count();
                damaged <= 1 && (*beginning != b"leave" || rest.is_empty())
            }
            None => false,
        })
}

/// Returns whether a file without a complete line could be the start of a snapshot, followed by
/// garbage.
fn is_beginning(file: &[u8]) -> bool {
    let last = file
        .rsplit(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let text = last
        .split(|byte| !matches!(byte, b' '..=b'~'))
        .next()
        .unwrap_or_default();
    if text.is_empty() {
        return last.len() <= GARBAGE_BYTES_MAX || last.iter().all(|byte| *byte == 0);
    }
    BEGINNINGS
        .iter()
        .any(|beginning| beginning.starts_with(text))
        || is_ours(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERFS: &str =
        "alive: web-1 10.0.0.1:7946\nclock: 2\nevent-clock: 1\nquery-clock: 0\nleave\n";

    #[test]
    fn snapshots_are_recognised_however_they_were_torn() {
        for end in 0..=SERFS.len() {
            for garbage in ["", "\0\0\0\0", "\u{fffd}x"] {
                let file = format!("{}{garbage}", &SERFS[..end]);
                assert!(is_snapshot(file.as_bytes()), "{file:?}");
            }
        }
        let zeros = "\0".repeat(5000);
        for file in [
            zeros.as_str(),
            "\n",
            " \r\n\r\n",
            &format!("{zeros}{SERFS}"),
            &format!("{SERFS}{zeros}\n{SERFS}"),
            "\u{feff}alive: a 10.0.0.1:7946\r\nclock: 1\r\n",
            "ajive: web-1 10.0.0.1:7946\n",
            "coordinate: {\"Vec\":[0]}\n",
            "# incarnation: 3\n",
            "alive: a b c\nwhat a newer release writes\n",
        ] {
            assert!(is_snapshot(file.as_bytes()), "{file:?}");
        }
    }

    #[test]
    fn files_of_other_kinds_are_not() {
        let words = "abandon\nleave\nzeal\n";
        let binary: Vec<u8> = (0..=255).cycle().skip(128).take(4000).collect();
        for file in [
            &b"[\"MDEyMzQ1Njc4OWFiY2RlZg==\"]"[..],
            b"{\n  \"role\": \"web\"\n}",
            b"a line of my notes\n",
            b"MDEyMzQ1Njc4OWFiY2RlZg==\n",
            b"hunter2",
            b"#!/bin/sh\nleave\nexit\n",
            b"# only a remark\n",
            b"node_name = \"a\"\n",
            b"clock: 7\nhost: a\nport: 5\n",
            b"leave a message\n",
            words.as_bytes(),
            &binary,
            b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x03\0>\0\x01\0\0\0",
        ] {
            assert!(!is_snapshot(file), "{:?}", String::from_utf8_lossy(file));
        }
    }
}
