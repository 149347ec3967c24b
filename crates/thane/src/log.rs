//! The core's notices as `tracing` events.

use thane_core::{Level, Notice, Subsystem};

/// Logs a notice. The `tracing` macro needs a constant target and level, hence the table.
pub(crate) fn tell(notice: &Notice) {
    macro_rules! tell {
        ($target:literal, $level:ident) => {
            tracing::event!(
                target: $target,
                tracing::Level::$level,
                kind = notice.kind,
                member = notice.member.as_deref(),
                suppressed = notice.suppressed,
                "{}",
                notice.text
            )
        };
    }
    match (notice.layer, notice.level) {
        (Subsystem::Memberlist, Level::Debug) => tell!("thane::memberlist", DEBUG),
        (Subsystem::Memberlist, Level::Info) => tell!("thane::memberlist", INFO),
        (Subsystem::Memberlist, Level::Warn) => tell!("thane::memberlist", WARN),
        (Subsystem::Memberlist, Level::Error) => tell!("thane::memberlist", ERROR),
        (Subsystem::Serf, Level::Debug) => tell!("thane::serf", DEBUG),
        (Subsystem::Serf, Level::Info) => tell!("thane::serf", INFO),
        (Subsystem::Serf, Level::Warn) => tell!("thane::serf", WARN),
        (Subsystem::Serf, Level::Error) => tell!("thane::serf", ERROR),
    }
}
