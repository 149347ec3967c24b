//! Gossiping to nearby peers first reduces traffic between regions without delaying any member.

use thane_sim::lab::{self, MEASURES, Report, Setup};
use thane_sim::{Matrix, Topology};

const SEEDS: [u64; 3] = [1, 2, 3];

fn setup(text: &str, near_first: bool) -> Setup {
    Setup::parse(&format!("{text}, near_first={near_first}"))
        .unwrap_or_else(|wrong| panic!("{wrong}"))
}

fn run(setup: &Setup, seed: u64) -> Report {
    lab::run(setup, seed, &mut |_| true).unwrap_or_else(|wrong| panic!("{wrong}"))
}

fn measured(report: &Report, key: &str) -> f64 {
    let measure = MEASURES.iter().find(|measure| measure.key == key);
    let value: Option<f64> = measure.and_then(|measure| (measure.of)(report));
    value.unwrap_or_else(|| panic!("{key} was not measured"))
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn updates_cross_regions_in_fewer_copies_and_spread_as_fast() {
    let text = "nodes=100, matrix=azure, regions=5, age=5m, events=2, duration=20s";
    for seed in SEEDS {
        let [without, with] = [false, true].map(|near_first| run(&setup(text, near_first), seed));
        let of = |key: &str| (measured(&without, key), measured(&with, key));
        let (bytes, bytes_near) = of("between_bytes");
        let (last, last_near) = of("event_all");
        println!(
            "seed {seed}: {bytes:.0} and {bytes_near:.0} bytes per second, last after {last:.3} \
             and {last_near:.3} s"
        );
        // Two copies of each update follow the ring, and most of those cross regions.
        assert!(bytes_near < bytes * 0.4, "seed {seed}");
        assert!(last_near <= last, "seed {seed}");
        assert!(
            measured(&with, "event_missed") <= measured(&without, "event_missed"),
            "seed {seed}"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn uniform_latency_leaves_gossip_unchanged() {
    for text in [
        "nodes=50, events=1, duration=90s, fault=crash 2 at 70s",
        "nodes=30, zones=3, coordinates=false, events=1",
    ] {
        for seed in SEEDS {
            println!("seed {seed}: {text}");
            let traces = [false, true].map(|near_first| run(&setup(text, near_first), seed).trace);
            assert_eq!(traces[0], traces[1], "seed {seed}: {text}");
        }
    }
}

/// Thirty members, one of them far from all others.
fn with_a_lonely_member() -> Topology {
    let rtt = |from: usize, to: usize| match (from, to) {
        _ if from == to => "0",
        (0, _) | (_, 0) => "150",
        _ => "1",
    };
    let row = |from: usize| {
        (0..30)
            .map(|to| rtt(from, to))
            .collect::<Vec<_>>()
            .join(",")
    };
    let table: String = (0..30).map(row).collect::<Vec<_>>().join("\n");
    Topology::Matrix {
        rtt: Matrix::from_csv(&table).unwrap_or_else(|wrong| panic!("{wrong}")),
        spread: 0.0,
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_distant_member_receives_updates_as_fast_as_before() {
    for seed in SEEDS {
        let [without, with] = [false, true].map(|near_first| {
            let text = "nodes=30, age=1m, events=2, duration=30s";
            let mut setup: Setup = setup(text, near_first);
            setup.topology = with_a_lonely_member();
            measured(&run(&setup, seed), "event_all")
        });
        println!(
            "seed {seed}: the last delivery takes {without:.3} s without proximity-aware gossip, \
             and {with:.3} s with it"
        );
        assert!(with <= without * 1.05, "seed {seed}");
    }
}
