//! The store of keys and values.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::response::sse::Event;
use futures_util::stream::unfold;
use serde_json::{Map, Value};
use thane_http::ApiError;
use thane_wire::rpc::{
    Handler as _, KeyEdit, KeyEntry, KeyUpdate, KeyUpdates, KeyValue, KeysStatus, ReadKeys, WatchKeys,
    WriteKeys,
};

use super::Context;
use super::answer::{Answer, document, done, refused};
use super::request::{Asked, mistake};
use super::stream::{Source, event_with_id};
use crate::documents::{EditDocument, KeyDocument, StoreStatus};
use crate::events::kv::shown;
use crate::format::json_line;
use crate::rpc_server::Responder;

/// How long a stream waits for a change before it asks again.
const WAIT: Duration = Duration::from_secs(30);

impl Context {
    fn keys(&self) -> Responder {
        Responder::of(Arc::clone(&self.backend), self.store)
    }
}

/// Keys with a prefix: a list, or a stream with their changes.
pub(super) async fn list(State(context): State<Context>, asked: Asked) -> Answer {
    let prefix = asked.text("prefix").to_owned();
    if asked.wants_stream() {
        asked.allow(&["prefix", "only-changes"])?;
        return watch(&context, &asked, prefix, Watched::Prefix).await;
    }
    asked.allow(&["prefix"])?;
    let first = page(&context, &prefix, "").await.map_err(refused)?;
    let reading = Listing { context, prefix, page: Some(first), is_first: true };
    let pages = unfold(reading, |mut reading| async { Some((reading.next().await?, reading)) });
    Ok(([(CONTENT_TYPE, "application/json")], Body::from_stream(pages)).into_response())
}

async fn page(context: &Context, prefix: &str, after: &str) -> Result<Vec<KeyEntry>, String> {
    let read = ReadKeys { prefix: prefix.to_owned(), after: after.to_owned(), ..ReadKeys::default() };
    context.keys().answer(read).await
}

/// A list that is written page by page, since the whole may be too much for memory.
struct Listing {
    context: Context,
    prefix: String,
    /// `None` behind the last one.
    page: Option<Vec<KeyEntry>>,
    is_first: bool,
}

impl Listing {
    async fn next(&mut self) -> Option<Result<String, std::io::Error>> {
        let page_now = self.page.take()?;
        let mut text = String::new();
        for entry in &page_now {
            text.push_str(if std::mem::take(&mut self.is_first) { "[" } else { ",\n" });
            match json_line(&KeyDocument::of(entry)) {
                Ok(line) => text.push_str(&line),
                Err(error) => return Some(Err(error.into())),
            }
        }
        let Some(last) = page_now.last() else {
            return Some(Ok(if self.is_first { "[]\n" } else { "]\n" }.to_owned()));
        };
        // A list that breaks off is no JSON, so nobody takes it for whole.
        match page(&self.context, &self.prefix, &last.key).await {
            Ok(next) => self.page = Some(next),
            Err(reason) => return Some(Err(std::io::Error::other(reason))),
        }
        Some(Ok(text))
    }
}

pub(super) async fn read(State(context): State<Context>, Path(key): Path<String>, asked: Asked) -> Answer {
    if asked.wants_stream() {
        asked.allow(&["only-changes"])?;
        return watch(&context, &asked, key, Watched::Key).await;
    }
    asked.allow(&["raw", "field"])?;
    let read = ReadKeys { prefix: key.clone(), is_whole: true, ..ReadKeys::default() };
    let found = context.keys().answer(read).await.map_err(refused)?;
    let missing = |what: &str| ApiError::not_found(format!("There is no key '{key}'{what}.\n"));
    let entry = found.first().ok_or_else(|| missing(""))?;
    let bytes = match (asked.optional("field"), &entry.value) {
        (Some(field), KeyValue::Map(fields)) => {
            fields.get(field).ok_or_else(|| missing(&format!(" with a field '{field}'")))?.clone()
        }
        (Some(field), _) => return Err(missing(&format!(" with a field '{field}'"))),
        (None, value) if asked.flag("raw")? => shown(value),
        (None, _) => return document(&KeyDocument::of(entry)),
    };
    let is_text = str::from_utf8(&bytes).is_ok();
    let kind = if is_text { "text/plain; charset=utf-8" } else { "application/octet-stream" };
    Ok(([(CONTENT_TYPE, kind)], bytes).into_response())
}

/// The part of a key that is changed, which may be the whole.
fn edit(asked: &Asked, key: String, [whole, of_field, of_element]: [&str; 3]) -> Result<KeyEdit, ApiError> {
    let (action, name) = match (asked.optional("field"), asked.optional("element")) {
        (None, None) => (whole, ""),
        (Some(field), None) => (of_field, field),
        (None, Some(element)) => (of_element, element),
        _ => return Err(mistake("'field' is for maps and 'element' for sets; it takes one of them.")),
    };
    let lasts = asked.duration("ttl")?;
    if lasts.is_some_and(|lasts| lasts < Duration::from_millis(1)) {
        return Err(mistake("With so short a 'ttl' the key would end before it is there."));
    }
    Ok(KeyEdit {
        key,
        action: action.to_owned(),
        name: name.to_owned(),
        expects: asked.number("cas")?,
        lasts_ms: u64::try_from(lasts.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
        ..KeyEdit::default()
    })
}

pub(super) async fn write(State(context): State<Context>, Path(key): Path<String>, asked: Asked) -> Answer {
    asked.allow(&["ttl", "cas", "field", "element"])?;
    let edit = edit(&asked, key.clone(), ["put", "put-field", "insert"])?;
    let edits = match edit.action.as_str() {
        "insert" => vec![edit],
        "put" if asked.is_json() => {
            let mut edits = whole_key(&asked, key)?;
            for it in &mut edits {
                it.lasts_ms = it.lasts_ms.max(edit.lasts_ms);
            }
            // All are one change of the store, so the first one speaks for the others.
            if let Some(first) = edits.first_mut() {
                first.expects = edit.expects;
            }
            edits
        }
        _ => vec![KeyEdit { value: asked.payload()?, ..edit }],
    };
    context.keys().answer(WriteKeys { edits }).await.map_err(refused)?;
    done()
}

/// The edits that make a key as the JSON in the body has it, which may come from a `GET`.
fn whole_key(asked: &Asked, key: String) -> Result<Vec<KeyEdit>, ApiError> {
    const FORM: &str =
        r#"{"value": "..."}, or another form of a key; to store JSON itself, say Content-Type: text/plain"#;
    let mut fields: Map<String, Value> = asked.json(FORM)?;
    fields.insert("key".to_owned(), key.into());
    let document = serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string());
    let edits = document.and_then(KeyDocument::edits);
    edits.map_err(|reason| mistake(format!("The body is not {FORM}: {reason}.")))
}

/// Adds to a counter, and answers with its sum.
pub(super) async fn count(State(context): State<Context>, Path(key): Path<String>, asked: Asked) -> Answer {
    asked.allow(&["by"])?;
    let by = asked.number("by")?.unwrap_or(1);
    let edit = KeyEdit { key: key.clone(), action: "count".to_owned(), by, ..KeyEdit::default() };
    let written = context.keys().answer(WriteKeys { edits: vec![edit] }).await.map_err(refused)?;
    document(&KeyDocument::counter(&key, written.sums.first().copied().unwrap_or_default()))
}

pub(super) async fn remove(State(context): State<Context>, Path(key): Path<String>, asked: Asked) -> Answer {
    asked.allow(&["cas", "field", "element"])?;
    let edit = edit(&asked, key, ["delete", "remove-field", "remove"])?;
    context.keys().answer(WriteKeys { edits: vec![edit] }).await.map_err(refused)?;
    done()
}

/// Several edits as one change: all of them, or none.
pub(super) async fn edit_all(State(context): State<Context>, asked: Asked) -> Answer {
    asked.allow(&[])?;
    let documents: Vec<EditDocument> =
        asked.json(r#"a list of edits, [{"key": "a", "action": "put", "value": "1"}]"#)?;
    let edits = documents.into_iter().map(EditDocument::edit).collect::<Result<Vec<_>, _>>();
    context.keys().answer(WriteKeys { edits: edits.map_err(mistake)? }).await.map_err(refused)?;
    done()
}

pub(super) async fn status(State(context): State<Context>, asked: Asked) -> Answer {
    asked.allow(&[])?;
    let numbers = context.keys().answer(KeysStatus).await.map_err(refused)?;
    document(&StoreStatus::of(&numbers))
}

/// Which keys a stream is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Watched {
    Key,
    Prefix,
}

/// Streams what is there, then `{"complete":true}`, then each change.
async fn watch(context: &Context, asked: &Asked, prefix: String, watched: Watched) -> Answer {
    let mut responder = context.keys();
    let begin = WatchKeys { prefix: prefix.clone(), watch: 0, wait_ns: 0 };
    let first = responder.answer(begin).await.map_err(refused)?;
    // Who was here before has missed changes, and finds them in what is there.
    let is_new = asked.header("last-event-id").is_none_or(str::is_empty);
    let is_shown = !(asked.flag("only-changes")? && is_new);
    context.stream(Changes { responder, prefix, watched, is_shown, first: Some(first), watch: 0 })
}

/// Changes of keys on their way to a client. Of a key that changes often it gets the newest state.
struct Changes {
    responder: Responder,
    prefix: String,
    watched: Watched,
    /// False until all present keys have been left out.
    is_shown: bool,
    first: Option<KeyUpdates>,
    watch: u64,
}

/// The id of each event: it tells a client that comes again from a new one.
const SEEN: &str = "seen";

impl Changes {
    fn event(&mut self, update: &KeyUpdate) -> Option<Event> {
        let is_meant = |key: &str| self.watched == Watched::Prefix || key == self.prefix;
        let document = match update {
            KeyUpdate::Is(entry) if is_meant(&entry.key) => KeyDocument::of(entry),
            KeyUpdate::Gone(key) if is_meant(key) => KeyDocument::gone(key),
            KeyUpdate::Is(_) | KeyUpdate::Gone(_) => return None,
            KeyUpdate::Complete if !std::mem::replace(&mut self.is_shown, true) => {
                return Some(Event::default().id(SEEN));
            }
            KeyUpdate::Complete => return Some(Event::default().id(SEEN).data(r#"{"complete":true}"#)),
            KeyUpdate::Again => return Some(Event::default().id(SEEN).data(r#"{"again":true}"#)),
        };
        self.is_shown.then(|| event_with_id(SEEN, &document))
    }
}

impl Source for Changes {
    async fn next(&mut self) -> Option<Vec<Event>> {
        let updates = if let Some(first) = self.first.take() {
            Ok(first)
        } else {
            let wait_ns = WAIT.as_nanos() as u64;
            let asked = WatchKeys { prefix: self.prefix.clone(), watch: self.watch, wait_ns };
            self.responder.answer(asked).await
        };
        // The watch ends with the node.
        let KeyUpdates { watch, updates } = updates.ok()?;
        self.watch = watch;
        Some(updates.iter().filter_map(|update| self.event(update)).collect())
    }
}
