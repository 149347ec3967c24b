//! The binary that libFuzzer drives. `THANE_FUZZ_TARGET` selects the target. `cargo xtask fuzz`
//! builds and runs it.

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    static TARGET: std::sync::OnceLock<fn(&[u8])> = std::sync::OnceLock::new();
    let run = TARGET.get_or_init(|| {
        let name = std::env::var("THANE_FUZZ_TARGET").unwrap_or_default();
        thane_fuzz::target(&name)
            .unwrap_or_else(|| panic!("there is no target {name:?}"))
            .run
    });
    run(data);
});

/// Prints a usage hint when built without libFuzzer.
#[cfg(not(fuzzing))]
fn main() -> std::process::ExitCode {
    #[allow(clippy::print_stderr, reason = "this binary only prints a usage hint")]
    {
        eprintln!("run the fuzzer with `cargo xtask fuzz`");
    }
    std::process::ExitCode::FAILURE
}
