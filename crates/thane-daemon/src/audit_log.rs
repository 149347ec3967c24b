//! The audit log: one line of JSON for each refusal, change and anonymous request.
//!
//! Requests only add lines to a bounded queue. A dedicated thread writes them, so a slow disk drops
//! lines instead of delaying clients.

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;
use thane::access::{Audit, AuditEntry};
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use crate::drop_counters::{AUDIT_LINES, NoticeLimit};

/// Maximum number of lines that wait for the disk.
const QUEUE_MAX: usize = 8192;
/// Maximum number of characters of a resource's name. A refused client can send a name of any
/// length.
const RESOURCE_CHARS_MAX: usize = 1024;

/// An open audit log. Its thread ends once this is dropped and the queue is written.
#[derive(Debug)]
pub(crate) struct AuditLog(mpsc::Sender<Item>);

#[derive(Debug)]
enum Item {
    Line(Vec<u8>),
    Flush(oneshot::Sender<()>),
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    token: &'a str,
    client: String,
    interface: &'static str,
    action: &'a str,
    resource: &'a str,
    allowed: bool,
}

impl AuditLog {
    /// Opens a file for appending, and creates it with mode 0600 if it does not exist. This blocks.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = thane::files::private_options()
            .append(true)
            .create(true)
            .open(path)?;
        Self::writing_to(file)
    }

    fn writing_to(file: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, items) = mpsc::channel(QUEUE_MAX);
        std::thread::Builder::new()
            .name("audit-log".to_owned())
            .spawn(|| write_lines(items, file))?;
        Ok(Self(queue))
    }

    /// Waits until the lines that are queued have been written, but at most for `limit`.
    pub(crate) async fn flush(&self, limit: Duration) {
        let (done, flushed) = oneshot::channel();
        let flush = async {
            self.0.send(Item::Flush(done)).await.ok()?;
            flushed.await.ok()
        };
        _ = tokio::time::timeout(limit, flush).await;
    }
}

impl Audit for AuditLog {
    fn record(
        &self,
        AuditEntry {
            token,
            origin,
            action,
            resource,
            allowed,
            ..
        }: AuditEntry<'_>,
    ) {
        let end = resource
            .char_indices()
            .nth(RESOURCE_CHARS_MAX)
            .map_or(resource.len(), |(end, _)| end);
        let line = serde_json::to_vec(&Line {
            time: format!("{:.3}", jiff::Timestamp::now()),
            token,
            client: origin.client.to_string(),
            interface: origin.interface.name(),
            action,
            resource: &resource[..end],
            allowed,
        });
        if !line.is_ok_and(|line| self.0.try_send(Item::Line(line)).is_ok()) {
            AUDIT_LINES.count();
        }
    }
}

fn write_lines(mut items: mpsc::Receiver<Item>, mut file: impl Write) {
    let mut notices = NoticeLimit::default();
    // A write that failed halfway must not spoil the next line too.
    let mut may_be_torn = false;
    while let Some(item) = items.blocking_recv() {
        let line = match item {
            Item::Line(line) => [if may_be_torn { &b"\n"[..] } else { b"" }, &line, b"\n"].concat(),
            Item::Flush(done) => {
                _ = done.send(());
                continue;
            }
        };
        let written = file.write_all(&line);
        may_be_torn = written.is_err();
        if let Err(error) = written {
            AUDIT_LINES.count();
            if notices.is_due(Instant::now()) {
                warn!(target: "agent", "cannot write to the audit log, so its lines are lost: {error}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thane::access::{Authorizer, AuthorizerSettings, Client, Interface, Kind, Need, Origin};

    use super::*;

    /// A mock disk whose writes block until the channel's sender is dropped.
    struct HungDisk(std::sync::mpsc::Receiver<()>);

    impl Write for HungDisk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            _ = self.0.recv();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_hung_disk_drops_and_counts_lines_without_delaying_requests() {
        let (_hang, disk) = std::sync::mpsc::channel();
        let mut settings = AuthorizerSettings::default();
        settings.audit = Some(Arc::new(AuditLog::writing_to(HungDisk(disk)).unwrap()));
        let origin = Origin {
            interface: Interface::Rpc,
            client: Client::Unknown,
        };
        let principal = Authorizer::new(None, settings)
            .authenticate("", &origin)
            .unwrap();
        for _ in 0..QUEUE_MAX + 100 {
            principal.require(Need::write(Kind::Key, "a")).unwrap();
        }
        assert!(
            (99..=100).contains(&AUDIT_LINES.total()),
            "{}",
            AUDIT_LINES.total()
        );
    }
}
