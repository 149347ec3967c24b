//! The core's notices as `tracing` events.

use thane_core::{Level, Notice, Subsystem};

/// Logs a notice. The `tracing` macro needs a constant target and level, hence the table.
pub(crate) fn emit(notice: &Notice) {
    macro_rules! emit {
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
        (Subsystem::Memberlist, Level::Debug) => emit!("thane::memberlist", DEBUG),
        (Subsystem::Memberlist, Level::Info) => emit!("thane::memberlist", INFO),
        (Subsystem::Memberlist, Level::Warn) => emit!("thane::memberlist", WARN),
        (Subsystem::Memberlist, Level::Error) => emit!("thane::memberlist", ERROR),
        (Subsystem::Serf, Level::Debug) => emit!("thane::serf", DEBUG),
        (Subsystem::Serf, Level::Info) => emit!("thane::serf", INFO),
        (Subsystem::Serf, Level::Warn) => emit!("thane::serf", WARN),
        (Subsystem::Serf, Level::Error) => emit!("thane::serf", ERROR),
    }
}
