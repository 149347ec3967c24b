//! The results: a table, and which targets were met.

use super::super::report::{median, no_more};
use super::{Loss, Options, Results, Sign, Stall, stalls};

const SIGNS: [(Sign, &str); 2] = [
    (Sign::Failed, "listed as failed"),
    (Sign::OutOfDiscovery, "out of discovery"),
];

/// The target for the median time until all members know of a killed process.
const KILLED_MS: f64 = 50.0;
/// The target for the time until a silent host is out of discovery, as a fraction of Serf's time
/// until it has failed.
const SILENT_RATIO: f64 = 0.25;

impl Results {
    fn median(&self, loss: Loss, sign: Sign) -> f64 {
        self.times
            .get(&(loss, sign))
            .map_or(f64::NAN, |times| median(times))
    }

    fn spread(&self, loss: Loss, sign: Sign) -> String {
        let Some(times) = self.times.get(&(loss, sign)) else {
            return "-".to_owned();
        };
        format!(
            "{:.0} / {:.0}",
            median(times),
            times.iter().copied().fold(0.0, f64::max)
        )
    }

    fn count_alarms(&self, sign: Sign, is_counted: impl Fn(Stall) -> bool) -> usize {
        stalls()
            .filter(|stall| is_counted(*stall))
            .filter_map(|stall| self.alarms.get(&(stall, sign)))
            .sum()
    }
}

pub(super) fn print_table(serf: &Results, thane: &Results, options: Options) {
    let row = |title: &str, cell: &dyn Fn(&Results) -> String| {
        println!("    {title:<66}{:>16}{:>16}", cell(serf), cell(thane));
    };
    let title = format!(
        "milliseconds until the last member knows: median / maximum of {}",
        options.rounds
    );
    println!("==> {title:<66}{:>16}{:>16}", "Serf", "Thane");
    for (loss, fault) in [
        (Loss::Killed, "a process is killed"),
        (Loss::Removed, "its address also disappears 100 ms later"),
        (Loss::Silent, "a host goes silent"),
    ] {
        for (sign, shown) in SIGNS {
            row(&format!("{fault}: {shown}"), &|results| {
                results.spread(loss, sign)
            });
        }
    }
    println!(
        "==> false alarms in {} tries: listed as failed / out of discovery",
        options.repeats
    );
    for stall in stalls() {
        let title = match stall {
            Stall::Pause(millis) => format!("a pause of {millis} ms"),
            Stall::Blackout(millis) => format!("a blackout of {millis} ms"),
            Stall::Restart => "a restart within 100 ms of SIGTERM".to_owned(),
        };
        row(&title, &|results| {
            let counts = SIGNS.map(|(sign, _)| results.alarms.get(&(stall, sign)));
            counts
                .map(|count| count.map_or_else(|| "-".to_owned(), ToString::to_string))
                .join(" / ")
        });
    }
    println!("==> traffic");
    row("bytes per second and idle agent, with all headers", &|it| {
        format!("{:.0}", it.idle_bytes_per_second)
    });
}

/// Returns whether all targets were met.
pub(super) fn print_targets(serf: &Results, thane: &Results, options: Options) -> bool {
    let ratio =
        thane.median(Loss::Silent, Sign::OutOfDiscovery) / serf.median(Loss::Silent, Sign::Failed);
    let is_brief = |stall| matches!(stall, Stall::Pause(..=5000) | Stall::Blackout(..1000));
    let [ours, serfs] = [thane, serf].map(|results| results.count_alarms(Sign::Failed, |_| true));
    let mut targets = vec![
        (
            format!("a killed process is listed as failed within {KILLED_MS} ms"),
            thane.median(Loss::Killed, Sign::Failed) <= KILLED_MS,
        ),
        (
            "the same if its address disappears".to_owned(),
            thane.median(Loss::Removed, Sign::Failed) <= KILLED_MS,
        ),
        (
            format!(
                "a silent host leaves discovery in a quarter of Serf's time (ratio {ratio:.2})"
            ),
            ratio <= SILENT_RATIO,
        ),
        (
            format!("no more false failures than Serf: {ours} compared with {serfs}"),
            no_more(ours, serfs),
        ),
        (
            "pauses of up to 5 s and blackouts under 1 s do not affect discovery".to_owned(),
            thane.count_alarms(Sign::OutOfDiscovery, is_brief) == 0,
        ),
    ];
    // Serf has no voters and no encryption here, so only the default settings compare with it.
    if !options.is_init {
        targets.push((
            "an idle agent sends no more than Serf's".to_owned(),
            thane.idle_bytes_per_second <= serf.idle_bytes_per_second,
        ));
    }
    for (target, is_met) in &targets {
        println!(
            "==> {:12} {target}",
            if *is_met { "held" } else { "DID NOT HOLD" }
        );
    }
    targets.iter().all(|(_, is_met)| *is_met)
}
