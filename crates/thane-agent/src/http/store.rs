//! The key-value store.

use std::fmt::Display;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::response::sse::Event;
use futures_util::stream::unfold;
use serde_json::{Map, Value};
use thane::Error;
use thane_wire::rpc::{
    EditAction, KeyEdit, KeyEntry, KeyUpdate, KeyUpdates, KeyValue, KeysStatus, ReadKeys, WatchKeys,
    WriteKeys,
};

use super::Context;
use super::request::Request;
use super::response::{Reply, document, done, raw};
use super::stream::{Source, event_with_id};
use crate::api::Caller;
use crate::api::replace::ReplaceDocument;
use crate::api::store::{EditDocument, KeyDocument, StoreStatus};
use crate::events::kv::{Store, shown};
use crate::format::json_line;

/// How long a stream waits for a change before it polls again.
const WAIT: Duration = Duration::from_secs(30);

/// Lists the keys with a prefix, or streams their changes.
pub(super) async fn list(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    let prefix = request.text("prefix").to_owned();
    if request.wants_stream() {
        request.allow(&["prefix", "only-changes"])?;
        return watch(&context, caller, &request, prefix, Watched::Prefix).await;
    }
    request.allow(&["prefix"])?;
    let first = page(&mut caller, context.store, &prefix, "").await?;
    let reading = Listing { caller, store: context.store, prefix, page: Some(first), is_first: true };
    let pages = unfold(reading, |mut reading| async { Some((reading.next().await?, reading)) });
    Ok(([(CONTENT_TYPE, "application/json")], Body::from_stream(pages)).into_response())
}

async fn page(caller: &mut Caller, store: Store, prefix: &str, after: &str) -> Result<Vec<KeyEntry>, Error> {
    let read = ReadKeys { prefix: prefix.to_owned(), after: after.to_owned(), ..ReadKeys::default() };
    caller.call_on(store, read).await
}

/// A listing that is written page by page, since all of it may not fit in memory.
struct Listing {
    caller: Caller,
    store: Store,
    prefix: String,
    /// `None` after the last page.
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
        // A truncated list is invalid JSON, so a client cannot mistake it for a complete one.
        match page(&mut self.caller, self.store, &self.prefix, &last.key).await {
            Ok(next) => self.page = Some(next),
            Err(reason) => return Some(Err(std::io::Error::other(reason))),
        }
        Some(Ok(text))
    }
}

pub(super) async fn read(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    if request.wants_stream() {
        request.allow(&["only-changes"])?;
        return watch(&context, caller, &request, key, Watched::Key).await;
    }
    request.allow(&["raw", "field"])?;
    let read = ReadKeys { prefix: key.clone(), is_whole: true, ..ReadKeys::default() };
    let found = caller.call_on(context.store, read).await?;
    let missing = |what: &str| Error::not_found(format!("There is no key '{key}'{what}."));
    let entry = found.first().ok_or_else(|| missing(""))?;
    let bytes = match (request.optional("field"), &entry.value) {
        (Some(field), KeyValue::Map(fields)) => {
            fields.get(field).ok_or_else(|| missing(&format!(" with a field '{field}'")))?.clone()
        }
        (Some(field), _) => return Err(missing(&format!(" with a field '{field}'")).into()),
        (None, value) if request.flag("raw")? => shown(value),
        (None, _) => return document(&KeyDocument::of(entry)),
    };
    Ok(raw(bytes))
}

/// Builds an edit for the whole key, a field or an element, as the request selects.
fn edit(
    request: &Request,
    key: String,
    [whole, of_field, of_element]: [EditAction; 3],
) -> Result<KeyEdit, Error> {
    let (action, name) = match (request.optional("field"), request.optional("element")) {
        (None, None) => (whole, ""),
        (Some(field), None) => (of_field, field),
        (None, Some(element)) => (of_element, element),
        _ => {
            return Err(Error::invalid(
                "Specify either 'field' (for a map) or 'element' (for a set), not both.",
            ));
        }
    };
    let lasts = request.duration("ttl")?;
    if lasts.is_some_and(|lasts| lasts < Duration::from_millis(1)) {
        return Err(Error::invalid("The 'ttl' must be at least 1ms."));
    }
    Ok(KeyEdit {
        name: name.to_owned(),
        expects: request.number("cas")?,
        lasts_ms: u64::try_from(lasts.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
        ..KeyEdit::new(key, action)
    })
}

pub(super) async fn write(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    request.allow(&["ttl", "cas", "field", "element"])?;
    let edit = edit(&request, key.clone(), [EditAction::Put, EditAction::PutField, EditAction::Insert])?;
    let edits = match edit.action() {
        Some(EditAction::Insert) => vec![edit],
        Some(EditAction::Put) if request.is_json() => {
            let mut edits = key_in_body(&request, &key, KeyDocument::edits)?;
            for it in &mut edits {
                it.lasts_ms = it.lasts_ms.max(edit.lasts_ms);
            }
            // The edits are applied atomically, so a condition on the first covers all of them.
            if let Some(first) = edits.first_mut() {
                first.expects = edit.expects;
            }
            edits
        }
        _ => vec![KeyEdit { value: request.payload()?, ..edit }],
    };
    caller.call_on(context.store, WriteKeys { edits }).await?;
    done()
}

/// Reads the body as the JSON form of a key, which may come from a `GET`, and converts it.
pub(super) fn key_in_body<T>(
    request: &Request,
    key: &str,
    convert: fn(KeyDocument) -> Result<T, Error>,
) -> Result<T, Error> {
    const FORM: &str = r#"{"value": "..."}, or another JSON form of a key; to store JSON itself, set Content-Type: text/plain"#;
    let mut fields: Map<String, Value> = request.json(FORM)?;
    fields.insert("key".to_owned(), key.into());
    let invalid = |reason: &dyn Display| Error::invalid(format!("The body is not {FORM}: {reason}."));
    let document = serde_json::from_value(Value::Object(fields)).map_err(|error| invalid(&error))?;
    convert(document).map_err(|error| invalid(&error))
}

/// Adds to a counter, and responds with its sum.
pub(super) async fn count(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    request.allow(&["by"])?;
    let by = request.number("by")?.unwrap_or(1);
    let edit = KeyEdit { by, ..KeyEdit::new(&key, EditAction::Count) };
    let written = caller.call_on(context.store, WriteKeys { edits: vec![edit] }).await?;
    document(&KeyDocument::counter(&key, written.sums.first().copied().unwrap_or_default()))
}

pub(super) async fn remove(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    request.allow(&["cas", "field", "element"])?;
    let edit = edit(&request, key, [EditAction::Delete, EditAction::RemoveField, EditAction::Remove])?;
    caller.call_on(context.store, WriteKeys { edits: vec![edit] }).await?;
    done()
}

/// Applies several edits atomically.
pub(super) async fn edit_all(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let documents: Vec<EditDocument> =
        request.json(r#"a list of edits, [{"key": "a", "action": "put", "value": "1"}]"#)?;
    let edits = documents.into_iter().map(EditDocument::edit).collect::<Result<_, _>>()?;
    caller.call_on(context.store, WriteKeys { edits }).await?;
    done()
}

/// Changes keys of the store or consistent keys, together with their flags.
pub(super) async fn replace(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let document: ReplaceDocument =
        request.json(r#"{"space": "store", "keys": [{"key": "a", "value": "1", "cas": "0"}]}"#)?;
    caller.call(document.request()?).await?;
    done()
}

pub(super) async fn status(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let numbers = caller.call_on(context.store, KeysStatus).await?;
    document(&StoreStatus::of(&numbers))
}

/// Which keys a stream covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Watched {
    Key,
    Prefix,
}

/// Streams the existing keys, then `{"complete":true}`, then each change.
async fn watch(
    context: &Context,
    mut caller: Caller,
    request: &Request,
    prefix: String,
    watched: Watched,
) -> Reply {
    let begin = WatchKeys { prefix: prefix.clone(), watch: 0, wait_ns: 0 };
    let first = caller.call_on(context.store, begin).await?;
    // A reconnecting client has missed changes, so it needs the existing keys even with `only-changes`.
    let is_new = request.header("last-event-id").is_none_or(str::is_empty);
    let is_shown = !(request.flag("only-changes")? && is_new);
    context.stream(Changes {
        caller,
        store: context.store,
        prefix,
        watched,
        is_shown,
        first: Some(first),
        watch: 0,
    })
}

/// A stream of key changes for a client. For a key that changes often, the client gets only the newest state.
struct Changes {
    caller: Caller,
    store: Store,
    prefix: String,
    watched: Watched,
    /// False while the existing keys are being skipped.
    is_shown: bool,
    first: Option<KeyUpdates>,
    watch: u64,
}

/// The ID of every event, which lets us tell a reconnecting client from a new one.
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
            let request = WatchKeys { prefix: self.prefix.clone(), watch: self.watch, wait_ns };
            self.caller.call_on(self.store, request).await
        };
        // The watch ends when the node stops.
        let KeyUpdates { watch, updates } = updates.ok()?;
        self.watch = watch;
        Some(updates.iter().filter_map(|update| self.event(update)).collect())
    }
}
