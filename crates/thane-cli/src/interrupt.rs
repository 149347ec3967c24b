//! Ctrl-C and SIGTERM handling for commands that wait.

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::{process, thread};

use signal_hook::consts::SIGTERM;
use thane_term::exit::Exit;
use thane_term::output::Output;

/// Makes SIGTERM end process 1 of a container, as it ends any other process. The kernel discards
/// the signals that process 1 does not handle.
pub fn exit_on_sigterm_as_process_1() {
    if process::id() == 1 {
        // This fails only for a signal that cannot be handled.
        _ = signal_hook::flag::register_conditional_shutdown(
            SIGTERM,
            128 + SIGTERM,
            Arc::new(true.into()),
        );
    }
}

/// Makes an interrupt print `last_words` on standard output and exit with `exit`. Takes effect
/// before this returns.
pub(super) fn when_interrupted(exit: Exit, last_words: Option<&'static str>) {
    listen(move || {
        if let Some(words) = last_words {
            // A closed standard output cannot be reported anywhere.
            _ = Output::stdout().line(words);
        }
        let _closed = io::stdout().flush();
        process::exit(exit as i32);
    });
}

/// Makes the first interrupt set the returned flag, so that the command can stop cleanly. A second
/// interrupt exits.
pub fn note_interrupts() -> &'static AtomicBool {
    static NOTED: OnceLock<&'static AtomicBool> = OnceLock::new();
    NOTED.get_or_init(|| {
        static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);
        listen(|| {
            if IS_INTERRUPTED.swap(true, Ordering::Relaxed) {
                process::exit(Exit::Failure as i32);
            }
        });
        &IS_INTERRUPTED
    })
}

/// Calls `then` on each interrupt. Takes effect before this returns.
fn listen(then: impl Fn() + Send + 'static) {
    let (listening, is_listening) = mpsc::channel();
    // If the runtime or the handler cannot be set up, the default action remains and the signal
    // kills the process.
    thread::spawn(move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
        else {
            return;
        };
        let mut listening = Some(listening);
        loop {
            let interrupted = runtime.block_on(async {
                tokio::select! {
                    biased;
                    interrupted = tokio::signal::ctrl_c() => interrupted,
                    // This branch is polled second, so the signal handler is installed by now.
                    never = async {
                        drop(listening.take());
                        std::future::pending().await
                    } => never,
                }
            });
            if interrupted.is_err() {
                return;
            }
            then();
        }
    });
    // Nothing is ever sent: this returns when the sender is dropped, whether or not the setup
    // succeeded.
    let _gone: Result<(), mpsc::RecvError> = is_listening.recv();
}
