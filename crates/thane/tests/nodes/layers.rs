//! An application-defined layer on nodes with real sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use thane::layer::{Bytes, Heard, Layer, LayerContext, Record};
use thane::{Builder, CommandError, Event, Events, Node};
use thane_test_support::wait_until_async;

use super::{builder, event, own_address};

const NOTES: u8 = 40;

/// A shared set of lines. A new line is persisted before it is sent to other members.
#[derive(Debug, Default)]
struct Notes {
    known: BTreeSet<String>,
    being_kept: BTreeMap<u64, String>,
}

impl Notes {
    fn take(&mut self, cx: &mut LayerContext<'_>, note: &str) -> Heard {
        if !self.known.insert(note.to_owned()) {
            return Heard::Again;
        }
        cx.tell(note.as_bytes());
        Heard::News
    }

    fn all(&self) -> String {
        self.known
            .iter()
            .flat_map(|note| [note.as_str(), "\n"])
            .collect()
    }
}

impl Layer for Notes {
    fn number(&self) -> u8 {
        NOTES
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        str::from_utf8(message).map_or(Heard::Malformed, |note| self.take(cx, note))
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        let Some(heard) = heard else {
            return Some(self.all().into());
        };
        let heard: &str = str::from_utf8(heard).ok()?;
        for note in heard.lines() {
            self.take(cx, note);
        }
        (self.all() != heard).then(|| self.all().into())
    }

    /// Adds a note. An empty command returns all notes.
    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        let note: &str = str::from_utf8(command).map_err(|_error| "a note is text".to_owned())?;
        if !note.is_empty() {
            let record: u64 = cx.keep(command).map_err(|refused| refused.to_string())?;
            self.being_kept.insert(record, note.to_owned());
        }
        Ok(self.all().into())
    }

    fn on_persisted(&mut self, cx: &mut LayerContext<'_>, record: u64, result: Result<(), String>) {
        let note: String = self
            .being_kept
            .remove(&record)
            .expect("the record was submitted for persisting");
        match result {
            Ok(()) => {
                self.take(cx, &note);
                cx.spread(note.as_bytes()).expect("it is short");
            }
            Err(reason) => cx.tell(reason.as_bytes()),
        }
    }
}

fn with_notes(name: &str) -> Builder {
    builder(name).bind(own_address()).layer(Notes::default())
}

async fn told(events: &mut Events) -> String {
    event(
        events,
        "a notification from the layer",
        |event| match event {
            Event::Told(told) if told.layer == NOTES => {
                Some(String::from_utf8_lossy(&told.what).into_owned())
            }
            _ => None,
        },
    )
    .await
}

async fn join(node: &Node, other: &Node) {
    assert_eq!(node.join([other.local_addr()]).await.unwrap().contacted, 1);
}

#[tokio::test]
async fn a_layer_persists_before_it_gossips_and_late_joiners_catch_up() {
    let stored: Arc<Mutex<Vec<Record>>> = Arc::default();
    let store = Arc::clone(&stored);
    let keep = move |records: &[Record]| {
        store.lock().unwrap().extend_from_slice(records);
        Ok(())
    };
    let author = with_notes("author")
        .keep_records(keep)
        .start()
        .await
        .unwrap();
    let (reader, mut heard) = with_notes("reader").start_with_events().await.unwrap();
    join(&reader, &author).await;
    assert_eq!(
        author.command_layer(NOTES, "one").await.unwrap(),
        "",
        "the record is not persisted yet"
    );
    assert_eq!(told(&mut heard).await, "one");
    let records: Vec<(u8, Bytes)> = stored
        .lock()
        .unwrap()
        .iter()
        .map(|record| (record.layer, record.bytes.clone()))
        .collect();
    assert_eq!(records, [(NOTES, Bytes::from("one"))]);

    let late = with_notes("late").start().await.unwrap();
    join(&late, &reader).await;
    wait_until_async("the late member has caught up", async || {
        late.command_layer(NOTES, "").await.unwrap() == "one\n"
    })
    .await;
    author.shutdown().await;
    assert_eq!(author.io_counters().await.records_lost, 0);
    assert_eq!(
        author.command_layer(NOTES, "two").await,
        Err(CommandError::Stopped)
    );
}

#[tokio::test]
async fn without_a_store_a_layer_gets_an_error_with_a_fix() {
    let (node, mut events) = with_notes("forgetful").start_with_events().await.unwrap();
    node.command_layer(NOTES, "one").await.unwrap();
    let refused: String = told(&mut events).await;
    assert!(refused.contains("Builder::keep_records"), "{refused}");
    assert_eq!(node.io_counters().await.records_lost, 1);
    assert_eq!(
        node.command_layer(41, "one").await,
        Err(CommandError::NoLayer { number: 41 })
    );
    let twice: String = with_notes("twice")
        .layer(Notes::default())
        .start()
        .await
        .unwrap_err()
        .to_string();
    assert!(
        twice.contains("must be from 32 to 63, and unique"),
        "{twice}"
    );
}
