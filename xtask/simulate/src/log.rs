//! One log for all agents and the simulation itself, in virtual time.

use crate::world::World;
use anyhow::Result;
use std::{
    fmt::{self, Write as _},
    fs::{self, File},
    io::Write as _,
    path::Path,
};
use tracing::{
    Event, Metadata, Subscriber,
    field::Field,
    span::{Attributes, Id, Record},
};

/// The target of the lines that describe faults and commands.
pub(crate) const STORY: &str = "story";

#[derive(Debug)]
pub(crate) struct Log {
    world: World,
    file: Option<File>,
}

impl Log {
    /// Without a path, the lines are discarded. A run without any subscriber would take a different
    /// course, and its failure could not be repeated with a log.
    pub(crate) fn install(world: &World, path: Option<&Path>) -> Result<()> {
        if let Some(directory) = path.and_then(Path::parent) {
            fs::create_dir_all(directory)?;
        }
        world.net.track_tasks();
        let log = Self {
            world: world.clone(),
            file: path.map(File::create).transpose()?,
        };
        Ok(tracing::subscriber::set_global_default(log)?)
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        // Libraries and client connections would fill most of the file.
        let is_wanted = target.starts_with("thane") || ["agent", STORY].contains(&target);
        is_wanted && !metadata.is_span()
    }

    fn event(&self, event: &Event<'_>) {
        let Some(mut file) = self.file.as_ref() else {
            return;
        };
        let metadata = event.metadata();
        let machine = match metadata.target() {
            STORY => Some("=========".to_owned()),
            _ => self.world.net.machine_of_task(),
        };
        let mut line = format!(
            "{:8.3} {:9} {:5} {}: ",
            self.world.elapsed().as_secs_f64(),
            machine.as_deref().unwrap_or("?"),
            metadata.level(),
            metadata.target()
        );
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                // Writing to a string cannot fail.
                _ = write!(line, "{value:?}");
            }
        });
        // The log only helps to explain a failure.
        _ = writeln!(file, "{line}");
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}
