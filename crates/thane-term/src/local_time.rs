//! Loads the machine's time zone without scanning the whole zone database.
//!
//! [`TimeZone::system`] walks the entire database before it opens a single file. That takes 7 ms with
//! Debian's 1,300 entries, which is longer than the rest of the agent's startup. We therefore try the
//! usual locations first, and fall back to the library.

use std::fs;
use std::io::ErrorKind;
use std::path::{Component, Path};
use std::sync::OnceLock;

use jiff::tz::TimeZone;

/// The zone file that applies when `TZ` is not set.
const OWN_ZONE: &str = "/etc/localtime";
/// The zone database.
const ZONES: &str = "/usr/share/zoneinfo";
/// Subdirectories with variants of the database that differ in leap seconds. They are not zone
/// names.
const OTHER_COUNTS: [&str; 2] = ["posix", "right"];

/// Returns the zone in which this process displays times. It is loaded once.
pub fn zone() -> TimeZone {
    static ZONE: OnceLock<TimeZone> = OnceLock::new();
    ZONE.get_or_init(|| read_own().unwrap_or_else(TimeZone::system))
        .clone()
}

/// Loads the zone directly, or returns `None` if that requires the full database.
fn read_own() -> Option<TimeZone> {
    if std::env::var_os("TZDIR").is_some() {
        return None;
    }
    let Some(wanted) = std::env::var_os("TZ") else {
        return match fs::read(OWN_ZONE) {
            Ok(data) => TimeZone::tzif("Local", &data).ok(),
            Err(error) if error.kind() == ErrorKind::NotFound => Some(TimeZone::unknown()),
            Err(_unreadable) => None,
        };
    };
    let wanted = wanted.to_str()?;
    let name = match wanted.strip_prefix(':') {
        Some(name) => name,
        None if wanted.is_empty() => return Some(TimeZone::UTC),
        None => match TimeZone::posix(wanted) {
            Ok(rule) => return Some(rule),
            Err(_no_rule) => wanted,
        },
    };
    let is_name = Path::new(name)
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    if !is_name
        || OTHER_COUNTS
            .iter()
            .any(|folder| Path::new(name).starts_with(folder))
    {
        return None;
    }
    TimeZone::tzif(name, &fs::read(Path::new(ZONES).join(name)).ok()?).ok()
}

/// Returns the current Unix time in milliseconds.
pub fn unix_ms() -> u64 {
    std::time::UNIX_EPOCH
        .elapsed()
        .map_or(0, |elapsed| elapsed.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use jiff::Timestamp;

    use super::*;

    /// The environment is per process, so each case reruns this test in a child process.
    const CASE: &str = "THANE_TEST_TIME_ZONE";

    #[test]
    fn times_are_shown_as_the_library_shows_them() {
        if let Ok(case) = std::env::var(CASE) {
            for month in 0..24 {
                let time: Timestamp =
                    Timestamp::from_second(1_780_000_000 + month * 2_600_000).unwrap();
                let shown = |zone: TimeZone| {
                    time.to_zoned_datetime(zone)
                        .strftime("%F %T %z %Z")
                        .to_string()
                };
                assert_eq!(shown(zone()), shown(TimeZone::system()), "{case}");
            }
            return;
        }
        let cases: [Option<&str>; 13] = [
            None,
            Some(""),
            Some(":"),
            Some("UTC"),
            Some("Europe/Berlin"),
            Some(":Europe/Berlin"),
            Some("europe/berlin"),
            Some("/usr/share/zoneinfo/Asia/Tokyo"),
            Some("EST5EDT"),
            Some("EST5EDT,M3.2.0,M11.1.0"),
            Some("<+0330>-3:30"),
            Some("right/Europe/Berlin"),
            Some("Atlantis/Capital"),
        ];
        for case in cases {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args([
                "--exact",
                "local_time::tests::times_are_shown_as_the_library_shows_them",
            ]);
            child.env(CASE, format!("{case:?}")).env_remove("TZ");
            if let Some(zone) = case {
                child.env("TZ", zone);
            }
            let output = child.output().unwrap();
            let said = String::from_utf8_lossy(&output.stdout);
            assert!(
                output.status.success() && said.contains("1 passed"),
                "TZ={case:?}: {said}"
            );
        }
    }
}
