//! The key-value store.

use std::fmt::Display;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::sse::Event;
use futures_util::stream::unfold;
use serde_json::{Map, Value};
use thane::{Error, milliseconds};
use thane_api::documents::replace::ReplaceDocument;
use thane_api::documents::store::{EditDocument, KeyDocument, StoreStatus, shown};
use thane_http::admission::Class;
use thane_http::openapi::schema::{
    Schema, any, base64, boolean, duration, integer, list, map, named, object, string, timestamp,
};
use thane_http::openapi::{Document, Operation};
use thane_term::format::json_line;
use thane_wire::rpc::{
    EditAction, KeyEdit, KeyEntry, KeyUpdate, KeyUpdates, KeyValue, KeysStatus, ReadKeys,
    WatchKeys, WriteKeys,
};

use super::Context;
use super::openapi::{BYTES, TEXT, common};
use super::request::Request;
use super::response::{Reply, deleted, document, done, raw, streamed, with_stale_age};
use super::routes::{Route, Routes};
use super::stream::Source;
use super::watch::{self, Markers};
use crate::events::kv::Store;
use crate::operations::Caller;
use crate::operations::store::Remove;

/// How long a stream waits for a change before it polls again.
const WAIT: Duration = Duration::from_secs(30);

const REFUSED_CAS: &str = "Always refused, because writes on two agents could both succeed. Use \
    the consistent keys, or `local_cas`.";
const LOCAL_CAS: &str = "Proceed only if the key has this `version` on this agent, or is missing \
    there for 0. A write on another agent can succeed concurrently.";
pub(super) const CAS: &str =
    "Proceed only if the key has this `version`. 0 requires that the key does not exist.";
const TTL: &str = "Delete the key after this time.";

pub(super) fn routes(api: &mut Routes) {
    let defaults = |operation: &mut Operation| _ = operation.with(common).errors("disabled");
    api.group(
        "thane-kv",
        "The eventually consistent key-value store of the cluster or cell.",
        defaults,
    );
    store_routes(api, Store::Own);
    api.group(
        "thane-shared",
        "The key-value store that all cells of a fleet share.",
        defaults,
    );
    store_routes(api, Store::Shared);
    api.schemas(schemas);
}

fn store_routes(api: &mut Routes, store: Store) {
    api.use_store(store);
    let word = store.word();
    let all = format!("/{word}");
    let key = format!("/{word}/{{*key}}");
    let writes = format!("{word}-write");
    api.get(&all, "List or watch keys", list_keys)
        .rpc(&format!("{word}-read {word}-watch export-keys"))
        .query("prefix", string(), "Return only keys with this prefix.")
        .returns(list(named("Key")))
        .with(can_watch);
    api.post(&all, "Apply several edits atomically", edit_all)
        .class(Class::Store)
        .rpc(&writes)
        .takes(list(named("KeyEdit")))
        .required_body()
        .no_content()
        .with(write_errors);
    api.get(&key, "Read or watch a key", read)
        .rpc(&format!("{word}-read"))
        .plain_query(
            "raw",
            boolean(),
            "Return the value itself instead of JSON. Not allowed for a stream.",
        )
        .plain_query(
            "field",
            string(),
            "Return the value of this field of a map. Not allowed for a stream.",
        )
        .returns(named("Key"))
        .returns_as(TEXT, string())
        .returns_as(BYTES, any())
        .with(can_watch)
        .errors("not-found");
    api.put(
        &key,
        "Write a value, set a field of a map, or add an element to a set",
        write,
    )
    .class(Class::Store)
    .rpc(&writes)
    .details(
        "A JSON body is a `KeyInput`, or a `PayloadInput` with `field`. To store JSON \
                  itself, use `Content-Type: text/plain`.",
    )
    .query("ttl", duration(), TTL)
    .with(target)
    .takes_as(BYTES, any())
    .takes(named("KeyInput").or(named("PayloadInput")))
    .no_content()
    .with(write_errors);
    api.post(&key, "Add to a counter", count)
        .class(Class::Store)
        .rpc(&writes)
        .query(
            "by",
            integer(),
            "The amount to add, which may be negative. Defaults to 1.",
        )
        .returns(named("Key"))
        .with(write_errors);
    api.delete(
        &key,
        "Delete a key, a field of a map, or an element of a set",
        remove,
    )
    .class(Class::Store)
    .rpc(&writes)
    .with(target)
    .no_content()
    .with(write_errors);
    api.get(
        &format!("/{word}-status"),
        "Get the store's size and replication status",
        status,
    )
    .rpc(&format!("{word}-status"))
    .returns(named("StoreStatus"));
}

fn can_watch(route: &mut Route) {
    watch::declare(route, "Key");
}

/// Adds the parameters that select what a write changes, and under which condition.
fn target(route: &mut Route) {
    route
        .query("cas", integer(), REFUSED_CAS)
        .query("local_cas", integer(), LOCAL_CAS)
        .query("field", string(), "The field, if the key is a map.")
        .query("element", string(), "The element, if the key is a set.");
}

fn write_errors(route: &mut Route) {
    route.errors("conflict too-large overloaded in-doubt");
}

/// Lists the keys with a prefix, or streams their changes.
async fn list_keys(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    let prefix = request.text("prefix").to_owned();
    if request.wants_stream() {
        return watch(&context, caller, &request, prefix, Watched::Prefix).await;
    }
    let first = page(&mut caller, context.store, &prefix, "").await?;
    let age = caller.stale_age();
    let reading = Listing {
        caller,
        store: context.store,
        prefix,
        page: Some(first),
        is_first: true,
    };
    let pages = unfold(reading, |mut reading| async {
        Some((reading.next().await?, reading))
    });
    Ok(with_stale_age(Ok(streamed(pages)), age))
}

async fn page(
    caller: &mut Caller,
    store: Store,
    prefix: &str,
    after: &str,
) -> Result<Vec<KeyEntry>, Error> {
    let read = ReadKeys {
        prefix: prefix.to_owned(),
        after: after.to_owned(),
        ..ReadKeys::default()
    };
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
            text.push_str(if std::mem::take(&mut self.is_first) {
                "["
            } else {
                ",\n"
            });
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

async fn read(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    if request.wants_stream() {
        return watch(&context, caller, &request, key, Watched::Key).await;
    }
    let read = ReadKeys {
        prefix: key.clone(),
        is_whole: true,
        ..ReadKeys::default()
    };
    let found = caller.call_on(context.store, read).await?;
    Ok(with_stale_age(
        value_of(found.first(), &key, &request),
        caller.stale_age(),
    ))
}

fn value_of(entry: Option<&KeyEntry>, key: &str, request: &Request) -> Reply {
    let missing = |what: &str| Error::not_found(format!("There is no key '{key}'{what}."));
    let entry = entry.ok_or_else(|| missing(""))?;
    let bytes = match (request.optional("field"), &entry.value) {
        (Some(field), KeyValue::Map(fields)) => fields
            .get(field)
            .ok_or_else(|| missing(&format!(" with a field '{field}'")))?
            .clone(),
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
    let (version, local_version) = (request.version("cas")?, request.version("local_cas")?);
    Ok(KeyEdit {
        name: name.to_owned(),
        expects: version.or(local_version),
        is_local: local_version.map(|_| version.is_none()),
        lasts_ms: milliseconds(lasts.unwrap_or_default()),
        ..KeyEdit::new(key, action)
    })
}

async fn write(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    let edit = edit(
        &request,
        key.clone(),
        [EditAction::Put, EditAction::PutField, EditAction::Insert],
    )?;
    let edits = match edit.action() {
        Some(EditAction::Insert) => vec![edit],
        Some(EditAction::Put) if request.is_json() => {
            let mut edits = key_in_body(&request, &key, KeyDocument::edits)?;
            for it in &mut edits {
                it.lasts_ms = it.lasts_ms.max(edit.lasts_ms);
            }
            // The edits are applied atomically, so a condition on the first covers all of them.
            if let Some(first) = edits.first_mut() {
                (first.expects, first.is_local) = (edit.expects, edit.is_local);
            }
            edits
        }
        _ => vec![KeyEdit {
            value: request.payload()?,
            ..edit
        }],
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
    let invalid =
        |reason: &dyn Display| Error::invalid(format!("The body is not {FORM}: {reason}."));
    let document =
        serde_json::from_value(Value::Object(fields)).map_err(|error| invalid(&error))?;
    convert(document).map_err(|error| invalid(&error))
}

/// Adds to a counter, and responds with its sum.
async fn count(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    let by = request.number("by")?.unwrap_or(1);
    let edit = KeyEdit {
        by,
        ..KeyEdit::new(&key, EditAction::Count)
    };
    let written = caller
        .call_on(context.store, WriteKeys { edits: vec![edit] })
        .await?;
    document(&KeyDocument::counter(
        &key,
        written.sums.first().copied().unwrap_or_default(),
    ))
}

async fn remove(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    let edit = edit(
        &request,
        key,
        [
            EditAction::Delete,
            EditAction::RemoveField,
            EditAction::Remove,
        ],
    )?;
    let is_deleted = caller.call_on(context.store, Remove(edit)).await?;
    Ok(deleted(is_deleted))
}

/// Applies several edits atomically.
async fn edit_all(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    let documents: Vec<EditDocument> =
        request.json(r#"a list of edits, [{"key": "a", "action": "put", "value": "1"}]"#)?;
    let edits = documents
        .into_iter()
        .map(EditDocument::edit)
        .collect::<Result<_, _>>()?;
    caller.call_on(context.store, WriteKeys { edits }).await?;
    done()
}

/// Changes keys of the store or consistent keys, together with their flags.
pub(super) async fn replace(mut caller: Caller, request: Request) -> Reply {
    let document: ReplaceDocument =
        request.json(r#"{"space": "store", "keys": [{"key": "a", "value": "1", "cas": "0"}]}"#)?;
    caller.call(document.request()?).await?;
    done()
}

async fn status(State(context): State<Context>, mut caller: Caller) -> Reply {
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
    let begin = WatchKeys {
        prefix: prefix.clone(),
        watch: 0,
        wait_ns: 0,
    };
    let first = caller.call_on(context.store, begin).await?;
    let markers = Markers::new(request)?;
    let age = caller.stale_age();
    let changes = Changes {
        caller,
        store: context.store,
        prefix,
        watched,
        markers,
        first: Some(first),
        watch: 0,
    };
    Ok(with_stale_age(context.stream(changes), age))
}

/// A stream of key changes for a client. For a key that changes often, the client gets only the
/// newest state.
struct Changes {
    caller: Caller,
    store: Store,
    prefix: String,
    watched: Watched,
    markers: Markers,
    first: Option<KeyUpdates>,
    watch: u64,
}

impl Changes {
    fn event(&mut self, update: &KeyUpdate) -> Option<Event> {
        let is_meant = |key: &str| self.watched == Watched::Prefix || key == self.prefix;
        match update {
            KeyUpdate::Is(entry) if is_meant(&entry.key) => {
                self.markers.entry(&KeyDocument::of(entry))
            }
            KeyUpdate::Gone(key) if is_meant(key) => self.markers.entry(&KeyDocument::gone(key)),
            KeyUpdate::Is(_) | KeyUpdate::Gone(_) => None,
            KeyUpdate::Complete => Some(self.markers.complete()),
            KeyUpdate::Again => Some(Markers::again()),
        }
    }
}

impl Source for Changes {
    async fn next(&mut self) -> Option<Vec<Event>> {
        let updates = if let Some(first) = self.first.take() {
            Ok(first)
        } else {
            let wait_ns = WAIT.as_nanos() as u64;
            let request = WatchKeys {
                prefix: self.prefix.clone(),
                watch: self.watch,
                wait_ns,
            };
            self.caller.call_on(self.store, request).await
        };
        // The watch ends when the node stops.
        let KeyUpdates { watch, updates } = updates.ok()?;
        self.watch = watch;
        let mut events = self.markers.batch();
        events.extend(updates.iter().filter_map(|update| self.event(update)));
        Some(events)
    }
}

/// An object with exactly one of the fields that hold a value.
fn value() -> Schema {
    object()
        .optional("value", string(), "A value that is valid UTF-8.")
        .optional("base64", base64(), "A value that is not valid UTF-8.")
        .optional("counter", integer(), "")
        .optional("set", list(string()), "")
        .optional(
            "map",
            map(string().or(object().field("base64", base64(), ""))),
            "",
        )
        .optional("ends", timestamp(), "When the key expires.")
}

fn schemas(api: &mut Document) {
    api.schema(
        "Key",
        value()
            .describe(
                "A key with exactly one of `value`, `base64`, `counter`, `set`, `map` and `gone`.",
            )
            .field("key", string(), "Empty in `others`.")
            .optional("time", timestamp(), "When the key was last written.")
            .optional("version", string(), "Pass this as `cas`.")
            .optional(
                "others",
                list(named("Key")),
                "Values that were written concurrently.",
            )
            .optional("gone", boolean(), "In a stream, the key was deleted."),
    );
    api.schema(
        "KeyInput",
        value().describe(
            "Exactly one of `value`, `base64`, `counter`, `set` and `map`. A `Key` is accepted \
             too.",
        ),
    );
    api.schema(
        "WatchMarker",
        object()
            .optional("complete", boolean(), "All current entries have been sent.")
            .optional(
                "again",
                boolean(),
                "All current entries follow. Any that are missing by `complete` were deleted.",
            )
            .optional("error", string(), "The reason why the stream ended."),
    );
    api.schema(
        "StoreStatus",
        object()
            .field("keys", integer(), "")
            .field("bytes", integer(), "")
            .field(
                "conflicts",
                integer(),
                "The number of keys with concurrent values.",
            )
            .field(
                "complete",
                boolean(),
                "Whether this replica has finished its first copy.",
            )
            .optional(
                "stale_seconds",
                integer(),
                "The age of this replica, while it is stale.",
            )
            .field(
                "to_come",
                integer(),
                "The number of keys that are still being transferred.",
            )
            .field(
                "differs",
                integer(),
                "How long this replica has been out of sync with other members, in seconds.",
            )
            .field("kept", boolean(), "Whether the store is persisted to disk.")
            .field(
                "spreading",
                integer(),
                "The number of changes that are still being gossiped.",
            )
            .field("watches", integer(), "")
            .field("writers", integer(), ""),
    );
}
