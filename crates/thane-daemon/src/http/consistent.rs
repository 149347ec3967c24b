//! Consistent keys.

use axum::extract::{Path, State};
use axum::response::sse::Event;
use futures_util::stream;
use thane::Error;
use thane_api::documents::consistent::{ConsistentEditDocument, ConsistentKeyDocument, WrittenKey};
use thane_api::documents::replace::ReplaceDocument;
use thane_api::documents::store::{KeyDocument, StoreStatus};
use thane_http::admission::Class;
use thane_http::openapi::schema::{
    Schema, any, base64, boolean, integer, list, named, object, string,
};
use thane_http::openapi::{Document, Operation};
use thane_term::format::json_line;
use thane_wire::rpc::{
    ConsistentEdit, ConsistentKeysStatus, EditAction, ReadConsistentKeys, WriteConsistentKeys,
};

use super::Context;
use super::openapi::{BYTES, TEXT, common, input, output};
use super::request::Request;
use super::response::{Reply, deleted, document, raw, streamed, with_stale_age};
use super::routes::{Route, Routes};
use super::store::{CAS, key_in_body, replace};
use super::watch::{self, Markers};
use crate::events::kv::PairUpdate;
use crate::operations::Caller;
use crate::operations::consistent::{self, DeleteConsistentKey, ListConsistentKeys};

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-consistent",
        "Strongly consistent keys, which the Raft voters replicate.",
        defaults,
    );
    let key = "/consistent/{*key}";
    api.get(
        "/consistent",
        "List keys at a single revision, or watch them",
        list_keys,
    )
    .rpc("consistent-read consistent-watch select-keys export-keys")
    .query("prefix", string(), "Return only keys with this prefix.")
    .with(reads)
    .returns(list(named("ConsistentKey")))
    .with(can_watch);
    api.post(
        "/consistent",
        "Apply up to 64 edits as one transaction",
        transact,
    )
    .class(Class::Voters)
    .rpc("consistent-write")
    .takes(list(named("ConsistentEdit")))
    .required_body()
    .returns(list(named("WrittenKey")))
    .errors("not-found conflict in-doubt");

    api.post(
        "/replace-keys",
        "Write or delete keys together with their Consul flags",
        replace,
    )
    .class(Class::Voters)
    .rpc("replace-keys")
    .details(
        "Either all keys change, or none does. With `local`, the request also works on the store.",
    )
    .takes(input::<ReplaceDocument>())
    .required_body()
    .no_content()
    .errors("conflict in-doubt");
    api.get(key, "Read or watch a key", read)
        .rpc("consistent-read")
        .plain_query(
            "raw",
            boolean(),
            "Return the value itself instead of JSON. Not allowed for a stream.",
        )
        .with(reads)
        .returns(named("ConsistentKey"))
        .returns_as(TEXT, string())
        .returns_as(BYTES, any())
        .with(can_watch)
        .errors("not-found");
    api.put(key, "Write a key", write)
        .class(Class::Voters)
        .rpc("consistent-write")
        .details(
            "A JSON body is a `KeyInput`. To store JSON itself, use `Content-Type: text/plain`.",
        )
        .query("cas", integer(), CAS)
        .takes_as(BYTES, any())
        .takes(named("KeyInput"))
        .returns(named("WrittenKey"))
        .errors("conflict too-large in-doubt");
    api.delete(key, "Delete a key", remove)
        .class(Class::Voters)
        .rpc("consistent-write")
        .details("Deleting a key that does not exist succeeds, even with `cas`. The header `X-Thane-Deleted` is then `false`.")
        .query(
            "cas",
            integer(),
            "Proceed only if the key has this `version`.",
        )
        .no_content()
        .errors("conflict in-doubt");
    api.get(
        "/consistent-status",
        "Get the size and freshness of this agent's replica",
        status,
    )
    .rpc("consistent-status")
    .returns(named("StoreStatus"));
    api.schemas(schemas);
}

fn can_watch(route: &mut Route) {
    watch::declare(route, "ConsistentKeyChange");
    route.stream_query("age", boolean(), "Also send `stale_ms`: at the start, every second while the replica is stale, and 0 afterward.");
}

fn key_event(markers: &Markers, update: &PairUpdate) -> Option<Event> {
    match update {
        PairUpdate::Put(pair) => markers.entry(&ConsistentKeyDocument::of(consistent::key(pair))),
        PairUpdate::Gone(key) => markers.entry(&KeyDocument::gone(key)),
        PairUpdate::Complete => None,
    }
}

async fn status(mut caller: Caller) -> Reply {
    document(&StoreStatus::of(&caller.call(ConsistentKeysStatus).await?))
}

pub(super) fn defaults(operation: &mut Operation) {
    operation.with(common).errors("disabled overloaded");
}

pub(super) fn reads(route: &mut Route) {
    route.query(
        "stale",
        boolean(),
        "Read this agent's replica, which needs no quorum but may be behind. By default, reads are \
         linearizable.",
    );
}

/// Lists keys at a single revision. Each key is encoded only when the client is ready for it.
async fn list_keys(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    if request.wants_stream() {
        return context
            .watch_pairs(caller, &request, (request.text("prefix"), false), key_event)
            .await;
    }
    let list = ListConsistentKeys {
        prefix: request.text("prefix"),
        consistency: request.consistency()?,
    };
    let lines = caller.call(list).await?.enumerate().map(|(index, pair)| {
        let line = json_line(&ConsistentKeyDocument::of(consistent::key(&pair)))?;
        Ok::<_, serde_json::Error>(if index == 0 {
            line
        } else {
            format!(",\n{line}")
        })
    });
    let parts = [Ok("[".to_owned())]
        .into_iter()
        .chain(lines)
        .chain([Ok("]\n".to_owned())]);
    Ok(with_stale_age(
        Ok(streamed(stream::iter(parts))),
        caller.stale_age(),
    ))
}

async fn read(
    State(context): State<Context>,
    mut caller: Caller,
    Path(key): Path<String>,
    request: Request,
) -> Reply {
    if request.wants_stream() {
        return context
            .watch_pairs(caller, &request, (&key, true), key_event)
            .await;
    }
    let is_raw = request.flag("raw")?;
    let is_stale = request.flag("stale")?;
    let read = ReadConsistentKeys {
        prefix: key.clone(),
        is_whole: true,
        after: String::new(),
        is_stale,
    };
    let found = caller.call(read).await?.pop();
    let reply = match found {
        None => Err(Error::not_found(format!("There is no key '{key}'.")).into()),
        Some(found) if is_raw => Ok(raw(found.value)),
        Some(found) => document(&ConsistentKeyDocument::of(found)),
    };
    Ok(with_stale_age(reply, caller.stale_age()))
}

async fn write(mut caller: Caller, Path(key): Path<String>, request: Request) -> Reply {
    let value = if request.is_json() {
        key_in_body(&request, &key, KeyDocument::plain)?.1
    } else {
        request.payload()?
    };
    let edits = vec![ConsistentEdit {
        value,
        ..edit(&request, key, EditAction::Put)?
    }];
    let written = caller.call(WriteConsistentKeys { edits }).await?;
    let written = written
        .first()
        .ok_or_else(|| Error::internal("The voters' response contains no key."))?;
    document(&WrittenKey::of(written))
}

async fn remove(mut caller: Caller, Path(key): Path<String>, request: Request) -> Reply {
    let expects = request.expected_version()?;
    Ok(deleted(
        caller
            .call(DeleteConsistentKey {
                key: key.into(),
                expects,
            })
            .await?,
    ))
}

fn edit(request: &Request, key: String, action: EditAction) -> Result<ConsistentEdit, Error> {
    let action = action.name().to_owned();
    let expects = request.expected_version()?;
    Ok(ConsistentEdit {
        key,
        action,
        expects,
        ..ConsistentEdit::default()
    })
}

/// Applies several edits as one transaction.
async fn transact(mut caller: Caller, request: Request) -> Reply {
    let documents: Vec<ConsistentEditDocument> =
        request.json(r#"a list of edits, [{"key": "a", "action": "put", "value": "1"}]"#)?;
    let edits = documents
        .into_iter()
        .map(ConsistentEditDocument::edit)
        .collect::<Result<_, _>>()?;
    let written = caller.call(WriteConsistentKeys { edits }).await?;
    document(&written.iter().map(WrittenKey::of).collect::<Vec<_>>())
}

fn schemas(api: &mut Document) {
    api.schema(
        "ConsistentKeyChange",
        named("ConsistentKey")
            .or(gone("key"))
            .or(object().field("stale_ms", integer(), "")),
    );
    api.schema(
        "ConsistentKey",
        output::<WrittenKey>()
            .describe("A consistent key.")
            .optional("value", string(), "A value that is valid UTF-8.")
            .optional("base64", base64(), "A value that is not valid UTF-8."),
    );
}

/// The event for an entry that no longer exists, and that this field identifies.
pub(super) fn gone(field: &str) -> Schema {
    object()
        .field(field, string(), "")
        .field("gone", boolean(), "")
}
