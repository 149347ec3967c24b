//! Flags shared by several `sim` subcommands.

use std::fmt::Display;
use std::num::NonZeroUsize;
use std::thread::available_parallelism;

use thane_term::goflags::{AnyFlag, Flag, Parsed};
use thane_term::output::{CommandResult, Failure};

thane_term::flags! {
    pub(super) THREADS: i64 = "threads",
    pub(super) BASE: i64 = "base",
}

/// Rejects positional arguments.
pub(super) fn no_arguments(parsed: &Parsed) -> CommandResult {
    if parsed.args().is_empty() {
        Ok(())
    } else {
        Err(Failure::Usage("This command takes no arguments."))
    }
}

/// The failure for a flag whose value is not what `rule` describes.
pub(super) fn invalid(flag: impl Display, given: impl Display, rule: &str) -> Failure {
    Failure::with_hint(
        format!("Invalid -{flag}: {given}"),
        format!("-{flag} must be {rule}."),
    )
}

/// Reads a flag that must not be negative.
pub(super) fn number(parsed: &Parsed, flag: Flag<i64>) -> Result<u64, Failure> {
    let given = parsed[flag];
    u64::try_from(given).map_err(|_negative| invalid(flag, given, "0 or greater"))
}

/// Reads a flag that must be positive.
pub(super) fn count(parsed: &Parsed, flag: Flag<i64>) -> Result<usize, Failure> {
    match number(parsed, flag)? {
        0 => Err(invalid(flag, 0, "1 or greater")),
        count => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
    }
}

/// Maximum number of threads. A larger value is probably a typo, and more than most systems allow.
const THREADS_MAX: u64 = 1024;

/// Returns the number of parallel runs: `-threads`, or one per CPU if that is 0.
pub(super) fn threads(parsed: &Parsed) -> Result<NonZeroUsize, Failure> {
    match parsed[THREADS] {
        given if u64::try_from(given).is_ok_and(|given| given <= THREADS_MAX) => {
            let all = || available_parallelism().unwrap_or(NonZeroUsize::MIN);
            Ok(NonZeroUsize::new(given as usize).unwrap_or_else(all))
        }
        given => Err(invalid(
            THREADS,
            given,
            &format!("between 0 and {THREADS_MAX}; 0 means one per CPU"),
        )),
    }
}

/// Maximum number of cases. Each is kept in memory, so a larger value is probably a typo.
pub(super) const CASES_MAX: usize = 10_000_000;

/// Reads a flag that must be positive, and at most `most`.
pub(super) fn count_up_to(parsed: &Parsed, flag: Flag<i64>, most: usize) -> Result<usize, Failure> {
    match count(parsed, flag)? {
        count if count <= most => Ok(count),
        count => Err(invalid(flag, count, &format!("between 1 and {most}"))),
    }
}

/// Rejects flags that have no effect in the situation that `case` describes, such as "without
/// -nodes".
pub(super) fn none_of(parsed: &Parsed, flags: &[&dyn AnyFlag], case: &str) -> CommandResult {
    match parsed.first_set(flags) {
        None => Ok(()),
        Some(name) => Err(Failure::with_hint(
            format!("-{name} cannot be used {case}"),
            format!("Remove -{name}."),
        )),
    }
}
