//! Topics on simulated nodes. The simulated application reads a topic.

use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};

use crate::world::{Engine, HostId, Observer, ProcessId, World};

/// An application that reads a topic.
#[derive(Debug)]
pub(crate) struct Reader {
    topic: String,
    pub(crate) from: StartAt,
}

/// The command that reads a topic to its end.
pub(crate) fn read_all(topic: &str, from: StartAt) -> TopicCommand {
    TopicCommand::Read {
        topic: topic.to_owned(),
        from,
        count: u32::MAX,
        bytes: u32::MAX,
    }
}

impl<O: Observer> World<O> {
    /// Limits the memory of the topics in the processes that start on this host from now on.
    pub fn set_topic_memory(&mut self, host: HostId, bytes: u64) {
        self.hosts[host].topic_memory = Some(bytes);
    }

    /// Makes the application on this host read a topic from now on, and report the deliveries to
    /// the observer. Each process starts from the oldest message.
    pub fn read_topic(&mut self, host: HostId, topic: &str) {
        self.hosts[host].reader = Some(Reader {
            topic: topic.to_owned(),
            from: StartAt::Oldest,
        });
    }
}

impl Engine<'_> {
    /// Reads any new messages after a notification.
    pub(crate) fn topic_news(&mut self, process: ProcessId) {
        let it = &mut self.hosts[process.host];
        let (Some(reader), Some(node)) = (&mut it.reader, &mut it.node) else {
            return;
        };
        if it.life != process.life || it.paused_until.is_some() {
            return;
        }
        let read = read_all(&reader.topic, reader.from);
        // The notification may have been for another topic.
        if let Ok(TopicAnswer::Read { items, next }) =
            node.command_topics(it.clock.shows(self.now), read)
        {
            reader.from = StartAt::Cursor(next);
            self.observer.read(self.now, process, &items);
        }
        self.drain(process.host);
    }
}
