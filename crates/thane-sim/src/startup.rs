//! Starts the layers of a simulated process with the same [`Startup`] as an agent.

use thane_core::topics::command::StartAt;
use thane_core::{Node, Startup, Time, operator};

use crate::identities::{SecureDriver, TransportBug};
use crate::rng::SimRng;
use crate::world::{Engine, ProcessId};

/// Few enough that most restarts read a layer's rows in several parts.
const ROWS_PER_READ: usize = 16;

impl Engine<'_> {
    /// # Panics
    /// If the node rejects its identity, or the rows that an earlier process persisted.
    pub(crate) fn run_startup(&mut self, process: ProcessId, node: &mut Node, now: Time) {
        let stream = u64::from(process.host.0) << 32 | u64::from(process.life);
        let mut rng = SimRng::new(self.seed, "member key", stream);
        let key_seed = std::array::from_fn(|_| rng.below(256) as u8);
        let mut startup = Startup::new(node.config(), now, self.wall_clock(process.host), key_seed);

        let host = &mut self.hosts[process.host];
        let identity = host.identity.as_deref();
        startup.identity = identity.map(|it| (it.identity.clone(), it.mode));
        startup
            .operator_keys
            .clone_from(identity.map_or(&host.operator_keys, |it| &it.operator_keys));
        startup.topic_memory = host.topic_memory;
        host.secure = identity.map(|identity| Box::new(SecureDriver::new(identity)));
        if let Some(reader) = &mut host.reader {
            reader.from = StartAt::Oldest;
        }

        let forgets_records =
            identity.is_some_and(|it| it.bug == Some(TransportBug::ForgetsRecords));
        let started = startup.run(
            |layer, from| {
                let is_persisted = layer != operator::NUMBER || !forgets_records;
                let disk = host.disk.as_ref().filter(|_| is_persisted);
                Ok(disk.map(|disk| {
                    disk.rows
                        .starting_at(layer, from)
                        .take(ROWS_PER_READ)
                        .collect()
                }))
            },
            |input| node.handle(now, input),
        );
        if let Err(error) = started {
            panic!("{}: {error}", host.config.name);
        }
    }
}
