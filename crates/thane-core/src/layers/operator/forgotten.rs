//! Logs the records that checkpoints have dropped.

use thane_wire::wire;

use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::trust::bodies::TokenBody;
use crate::trust::checkpoint::is_live;
use crate::trust::record::{Record, kind};

/// Maximum number of policies and tokens that one log line names.
const NAMED_MAX: usize = 20;

/// The records that were dropped since the last log line.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    obsolete: usize,
    /// The number of policies and tokens that this member still considered valid, and the names of
    /// the first few.
    overruled: usize,
    named: Vec<String>,
}

impl Forgotten {
    pub(super) fn add(&mut self, record: &Record, horizon: u64) {
        if !is_live(record, horizon) {
            self.obsolete += 1;
            return;
        }
        self.overruled += 1;
        if self.named.len() < NAMED_MAX {
            let name = match wire::decode(record.body()) {
                Ok(TokenBody { name, .. }) if record.kind() == kind::TOKEN => name,
                _ => String::from_utf8_lossy(record.id()).into_owned(),
            };
            self.named.push(format!("{} {name:?}", record.kind()));
        }
    }

    pub(super) fn report(self, cx: &mut LayerContext<'_>) {
        let Self {
            obsolete,
            overruled,
            named,
        } = self;
        if obsolete > 0 {
            cx.notice(Level::Info, "operator_forgot", || {
                format!("forgot {obsolete} old operator records, which a checkpoint replaces")
            });
        }
        if overruled > 0 {
            cx.notice(Level::Warn, "operator_overruled", || {
                format!(
                    "dropped {overruled} policies and tokens that the operator's checkpoint does \
                     not list: {}; they were revoked, changed or deleted while this member was \
                     away, or never reached the other members",
                    named.join(", ")
                )
            });
        }
    }
}
