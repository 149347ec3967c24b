//! Metric names, and the cap on the number of user-chosen names.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The prefix of all names. (Serf: `command.go`, the service name it gives to go-metrics.)
pub(super) const PREFIX: &str = "serf-agent.";

/// Maximum number of user event and query names that get separate metrics. Serf has no limit, and
/// stores every name that any member sends.
const EVENT_NAMES_MAX: usize = 64;

/// Maximum number of scripts that get separate metrics.
const SCRIPTS_MAX: usize = 64;

/// Maximum length in bytes of a user-chosen name.
const PART_BYTES_MAX: usize = 128;

/// The name shared by everything that exceeds these limits.
const OTHER: &str = "other";

/// A name without the common prefix: a fixed part, optionally followed by a user-chosen part.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    /// The host name and a dot, which precede the other parts.
    host: Option<Arc<str>>,
    pub(super) fixed: &'static str,
    pub(super) chosen: Option<Arc<str>>,
}

impl Name {
    pub(super) fn plain(fixed: &'static str) -> Self {
        Self {
            host: None,
            fixed,
            chosen: None,
        }
    }

    /// Returns this name prefixed with a host, as gauges are.
    pub(super) fn under(&self, host: &str) -> Self {
        Self {
            host: Some(host.into()),
            ..self.clone()
        }
    }

    /// Returns the full name as it is kept in memory. (armon/go-metrics: `inmem.go`, flattenKey: no
    /// spaces.)
    pub(super) fn text(&self) -> String {
        let host = self.host.as_deref().unwrap_or_default();
        let chosen = self.chosen.as_deref();
        let (dot, chosen) = chosen.map_or(("", ""), |chosen| (".", chosen));
        format!("{PREFIX}{host}{}{dot}{chosen}", self.fixed).replace(' ', "_")
    }

    /// Returns the full name as it is sent to statsd. (armon/go-metrics: `statsd.go`, flattenKey:
    /// neither colons nor spaces.) We also replace characters that would end the line or the value.
    pub(super) fn wire_text(&self) -> String {
        self.text().replace([':', '|', '@', '\n', '\r'], "_")
    }
}

/// A group of names with a separate cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    Event,
    Script,
}

/// Names seen so far.
#[derive(Debug, Default)]
pub(super) struct Known {
    events: BTreeSet<Name>,
    scripts: BTreeSet<Name>,
}

impl Known {
    /// Returns the name of a metric with a user-chosen part, which becomes `other` once the cap is
    /// reached.
    pub(super) fn name(&mut self, family: Family, fixed: &'static str, chosen: &str) -> Name {
        let (known, limit) = match family {
            Family::Event => (&mut self.events, EVENT_NAMES_MAX),
            Family::Script => (&mut self.scripts, SCRIPTS_MAX),
        };
        let name = Name {
            host: None,
            fixed,
            chosen: Some(chosen.into()),
        };
        if let Some(known) = known.get(&name) {
            return known.clone();
        }
        if known.len() >= limit || chosen.len() > PART_BYTES_MAX {
            return Name {
                chosen: Some(OTHER.into()),
                ..name
            };
        }
        known.insert(name.clone());
        name
    }
}
