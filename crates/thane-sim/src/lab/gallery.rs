//! Named, ready-made setups.

/// A ready-made setup.
#[derive(Debug, Clone, Copy)]
pub struct Named {
    /// Its name.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// Its settings, as keys and values.
    pub sets: &'static [(&'static str, &'static str)],
}

/// Setups that address common questions, sorted by name. Every setting can be overridden.
pub const GALLERY: &[Named] = &[
    Named {
        name: "bootstrap",
        about: "All processes start in the same second and join through one seed: how long until \
                every member knows all the others?",
        // Avoid spending time on repeatedly compressing the member list of a large cluster.
        sets: &[
            ("start", "together"),
            ("end", "agreed"),
            ("duration", "10m"),
            ("compression", "false"),
        ],
    },
    Named {
        name: "byzantine",
        about: "A peer with the gossip key forges, replays and corrupts messages for a minute: how \
                do the members cope?",
        sets: &[
            ("nodes", "30"),
            ("encrypted", "true"),
            ("rules", "true"),
            (
                "fault",
                "byzantine malformed+replayed+forged of 1 at 10s for 1m",
            ),
            ("duration", "3m"),
        ],
    },
    Named {
        name: "churn",
        about: "Members constantly crash, leave and return: do the others keep up?",
        sets: &[("churn", "0.5"), ("duration", "3m"), ("loss", "1%")],
    },
    Named {
        name: "crash",
        about: "Five processes crash simultaneously: how long until every member detects it?",
        sets: &[("fault", "crash 5 at 10s")],
    },
    Named {
        name: "deaf",
        about: "One member in a hundred receives nothing but keeps sending: which members are \
                declared failed?",
        sets: &[("fault", "deaf 1% at 10s"), ("duration", "3m")],
    },
    Named {
        name: "events",
        about: "Two user events per second on a slightly lossy network: how fast do they spread, \
                and does any member miss one?",
        sets: &[("events", "2"), ("loss", "1%"), ("duration", "60s")],
    },
    Named {
        name: "flapping",
        about: "One member's link goes up and down: is it declared failed, and how often?",
        sets: &[
            ("fault", "flapping 1 at 10s for 2m every 10s"),
            ("duration", "3m"),
        ],
    },
    Named {
        name: "gossip",
        about: "Two messages per second to a topic: how fast do they spread, and how often is each \
                sent? Compare stop=saturation with other rules.",
        sets: &[("messages", "2"), ("loss", "1%"), ("duration", "60s")],
    },
    Named {
        name: "idle",
        about: "No faults and no load: how much traffic does a healthy cluster generate?",
        sets: &[("duration", "60s")],
    },
    Named {
        name: "lossy",
        about: "10% of packets are lost: are healthy members suspected, or even declared failed?",
        sets: &[("loss", "10%"), ("duration", "2m")],
    },
    Named {
        name: "mixed",
        about: "Half of the members follow Serf's rules, and five processes crash: does every \
                member detect it in time?",
        sets: &[
            ("other_share", "50%"),
            ("other.detector", "serf"),
            ("fault", "crash 5 at 10s"),
        ],
    },
    Named {
        name: "partition",
        about: "A third of the members are cut off for a minute: how long until the cluster heals?",
        sets: &[
            ("fault", "partition 33% at 10s for 60s"),
            ("duration", "4m"),
        ],
    },
    Named {
        name: "paused",
        about: "Every 10 s, five members freeze for 5 s, as on overloaded machines: which members \
                are falsely declared failed?",
        sets: &[
            ("fault", "pause 5 at 10s for 5s every 10s"),
            ("duration", "3m"),
        ],
    },
    Named {
        name: "power-loss",
        about: "Five machines lose power and stop responding: how long until every member detects it?",
        sets: &[("fault", "power-loss 5 at 10s"), ("duration", "2m")],
    },
    Named {
        name: "regions",
        about: "Five regions worldwide, one event per second, and five crashes: how much traffic \
                crosses regions?",
        sets: &[
            ("nodes", "150"),
            ("matrix", "azure"),
            ("regions", "5"),
            // By then, every member has probed every other member, and coordinates have settled.
            ("age", "7m"),
            ("events", "1"),
            ("fault", "crash 5 at 20s"),
        ],
    },
    Named {
        name: "rolling-restart",
        about: "Members leave one at a time and return after 3 s, as in an upgrade: what do the \
                others see?",
        sets: &[
            ("nodes", "30"),
            ("fault", "rolling-restart all at 10s for 3s every 5s"),
        ],
    },
    Named {
        name: "wan",
        about: "Three sites, 40 ms apart, with the WAN profile and some loss; five machines lose \
                power.",
        sets: &[
            ("profile", "wan"),
            ("zones", "3"),
            ("zone_latency", "lognormal 40ms 0.2"),
            ("loss", "0.5%"),
            ("events", "0.5"),
            ("fault", "power-loss 5 at 10s"),
        ],
    },
];

/// Looks up a setup by name.
pub(super) fn find(name: &str) -> Option<&'static Named> {
    GALLERY.iter().find(|named| named.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fmt::Write as _;

    use crate::lab::Setup;

    #[test]
    fn every_scenario_is_valid_and_matches_its_settings() {
        assert!(GALLERY.is_sorted_by_key(|named| named.name));
        for named in GALLERY {
            let setup =
                Setup::named(named.name).unwrap_or_else(|wrong| panic!("{}: {wrong}", named.name));
            assert_eq!(setup.arguments(), format!("-scenario {}", named.name));
            assert_eq!(setup.complete(), Ok(()), "{}", named.name);
            // A file with the same keys must produce the same setup.
            let mut file = String::from("faults = [");
            let faults = named.sets.iter().filter(|(key, _)| *key == "fault");
            faults.for_each(|(_, fault)| write!(file, "\"{fault}\", ").unwrap_or_default());
            file.push_str("]\n");
            for (key, value) in named.sets.iter().filter(|(key, _)| *key != "fault") {
                writeln!(file, "\"{key}\" = \"{value}\"").unwrap_or_default();
            }
            let of_file = Setup::default()
                .with_toml(&file)
                .unwrap_or_else(|wrong| panic!("{file}: {wrong}"));
            assert_eq!(of_file.complete(), Ok(()), "{file}");
            let runs = |setup: &Setup| {
                let network = (&setup.quality, &setup.topology);
                let times = (setup.start, setup.duration, setup.end, setup.watch);
                format!(
                    "{:?}",
                    (
                        setup.nodes,
                        &setup.config,
                        &setup.other,
                        network,
                        &setup.faults,
                        setup.load,
                        times
                    )
                )
            };
            assert_eq!(runs(&of_file), runs(&setup), "{}", named.name);
        }
    }
}
