//! Replaces the C library's clocks and randomness on the thread that runs a simulation.
//!
//! Tokio's paused clock covers only Tokio's timers. The standard library's clocks, the order of a
//! `HashMap`, the branch that `select!` polls first, and every generated key would still differ
//! between runs. All of them come from `clock_gettime` and `getrandom`, and a binary that links this
//! crate has its own definitions of both. Other threads get the system's.
//!
//! **Never link this crate into a shipped binary**: it makes keys predictable. `cargo xtask tidy`
//! checks that.

#![cfg(target_os = "linux")]

use std::cell::Cell;
use std::ffi::{c_int, c_uint, c_void};
use std::time::{Duration, SystemTime};

/// The origins of the clocks, and the state of the generator.
#[derive(Clone, Copy)]
struct Virtual {
    monotonic_start: Duration,
    /// Since 1970.
    wall_start: Duration,
    elapsed: Duration,
    generator: u64,
}

thread_local! {
    static VIRTUAL: Cell<Option<Virtual>> = const { Cell::new(None) };
}

/// Stops this thread's clocks, with the wall clock at `wall_start`, and seeds its randomness.
///
/// Call it first on a new thread, because the standard library keeps a thread's first random bytes.
pub fn enter(seed: u64, wall_start: SystemTime) {
    let mut now = timespec(Duration::ZERO);
    // SAFETY: `now` is valid for writes.
    unsafe { clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    VIRTUAL.set(Some(Virtual {
        // The kernel interprets this thread's deadlines, so they must not be in its past.
        monotonic_start: Duration::from_secs(now.tv_sec as u64 + 1),
        wall_start: wall_start
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default(),
        elapsed: Duration::ZERO,
        generator: seed,
    }));
}

/// Sets this thread's clocks to this long after [`enter`].
pub fn set_elapsed(elapsed: Duration) {
    VIRTUAL.set(VIRTUAL.get().map(|state| Virtual { elapsed, ..state }));
}

/// # Safety
/// `time` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let now = match (VIRTUAL.get(), clock) {
        (Some(state), libc::CLOCK_MONOTONIC) => state.monotonic_start + state.elapsed,
        (Some(state), libc::CLOCK_REALTIME) => state.wall_start + state.elapsed,
        // SAFETY: the system call has the same contract as this function.
        _ => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int,
    };
    // SAFETY: the caller guarantees that `time` is valid.
    unsafe { time.write(timespec(now)) };
    0
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    let Some(mut state) = VIRTUAL.get() else {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    };
    for offset in 0..length {
        // SAFETY: the offset is within the buffer.
        unsafe { buffer.cast::<u8>().add(offset).write(state.next_byte()) };
    }
    VIRTUAL.set(Some(state));
    length as isize
}

impl Virtual {
    /// One step of Knuth's MMIX generator, whose high bits are the best.
    fn next_byte(&mut self) -> u8 {
        self.generator = self
            .generator
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        self.generator.to_be_bytes()[0]
    }
}

fn timespec(time: Duration) -> libc::timespec {
    libc::timespec {
        tv_sec: time.as_secs() as _,
        tv_nsec: time.subsec_nanos() as _,
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, RandomState};
    use std::thread;
    use std::time::Instant;

    use super::*;

    fn hash_on_new_thread(seed: Option<u64>) -> u64 {
        let hash = move || {
            if let Some(seed) = seed {
                enter(seed, SystemTime::UNIX_EPOCH);
            }
            RandomState::new().hash_one(0)
        };
        thread::spawn(hash).join().unwrap()
    }

    #[test]
    fn only_a_seeded_thread_repeats_its_randomness() {
        assert_eq!(hash_on_new_thread(Some(1)), hash_on_new_thread(Some(1)));
        assert_ne!(hash_on_new_thread(Some(1)), hash_on_new_thread(Some(2)));
        assert_ne!(hash_on_new_thread(None), hash_on_new_thread(None));
    }

    #[test]
    fn both_clocks_move_only_when_they_are_set() {
        let hour = Duration::from_secs(3600);
        let check = move || {
            enter(0, SystemTime::UNIX_EPOCH);
            let start = Instant::now();
            set_elapsed(hour);
            assert_eq!(start.elapsed(), hour);
            assert_eq!(SystemTime::now(), SystemTime::UNIX_EPOCH + hour);
        };
        thread::spawn(check).join().unwrap();
        assert!(SystemTime::now() > SystemTime::UNIX_EPOCH + hour);
    }
}
