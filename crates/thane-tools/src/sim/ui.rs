//! `-ui`, which shows a run or a recording in the web UI.

use std::time::{Duration, Instant};

use thane::{Time, signed_nanoseconds};
use thane_daemon::operations::explain::Clock;
use thane_daemon::page::played::{Played, Player};
use thane_daemon::page::{About, server};
use thane_sim::lab::{self, Setup};
use thane_term::browser;
use thane_term::output::{CommandResult, Failure, Output};

use super::run::setup_failure;

/// Serves the web UI for a run or recording, and prints its address.
pub(super) fn begin(
    name: &str,
    played: String,
    begun_unix_ns: i64,
    output: &mut Output,
) -> Result<Player, Failure> {
    let since = u64::try_from(begun_unix_ns / 1_000_000).unwrap_or_default();
    let about = About {
        name: name.to_owned(),
        cell: None,
        version: env!("CARGO_PKG_VERSION"),
        consul_space: String::new(),
        key_space: String::new(),
        since,
        played: Some(played),
        until: None,
    };
    let (page, player) = Played::page(about, since);
    let address = server::serve(&page)
        .map_err(|error| Failure::new(format!("Cannot serve the web UI on 127.0.0.1: {error}")))?;
    output.line(&format!(
        "The web UI is at {address}; press Ctrl-C to stop."
    ))?;
    browser::open(&address);
    Ok(player)
}

/// Plays a run in real time.
pub(super) fn show(setup: &Setup, seed: u64, output: &mut Output) -> CommandResult {
    let mut player = None;
    let mut begun = (Instant::now(), 0, Time::ZERO);
    let mut failure = None;
    output.line(&format!(
        "Simulating {} nodes with seed {seed}: {}",
        setup.nodes,
        setup.title()
    ))?;
    let report = lab::watch(setup, seed, |scene| {
        let clock_at = |(_, unix_ns, start): (Instant, i64, Time), at: Time| {
            let since = signed_nanoseconds(at.since(start));
            Clock::at(at, unix_ns.saturating_add(since))
        };
        if player.is_none() {
            begun = (Instant::now(), Clock::now(scene.now).unix_now_ns, scene.now);
            let title = format!("A simulation with seed {seed}");
            match begin(&scene.node.local().name, title, begun.1, output) {
                Ok(begun) => player.insert(begun).begin(scene.node),
                Err(why) => failure = Some(why),
            }
        }
        let Some(player) = &mut player else {
            return false;
        };
        let now = clock_at(begun, scene.now);
        player.watch(&scene.node.local().name, scene.node, now);
        for fault in &scene.faults {
            player.note(fault, "", now);
        }
        for (at, happening) in &scene.happened {
            player.take(happening, clock_at(begun, *at));
        }
        // Keep virtual time in step with real time, if the machine is fast enough.
        let due = begun.0 + scene.now.since(begun.2);
        player.answer(
            scene.node,
            now,
            due.saturating_duration_since(Instant::now())
                .max(SERVE_TIME_MIN),
        );
        if scene.is_last {
            player.stand_still(scene.node, now);
        }
        true
    });
    match failure {
        Some(failure) => Err(failure),
        None => report.map(drop).map_err(|wrong| setup_failure(&wrong)),
    }
}

/// Minimum time per scene for serving the web UI's requests, however slow the simulation is.
const SERVE_TIME_MIN: Duration = Duration::from_millis(2);
