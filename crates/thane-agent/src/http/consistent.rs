//! Consistent keys.

use axum::body::Body;
use axum::extract::Path;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use futures_util::stream;
use thane::Error;
use thane_wire::rpc::{ConsistentEdit, EditAction, ReadConsistentKeys, WriteConsistentKeys};

use super::request::Request;
use super::response::{Reply, document, done, raw};
use super::store::key_in_body;
use crate::api::Caller;
use crate::api::consistent::{
    self, ConsistentEditDocument, ConsistentKeyDocument, ListConsistentKeys, WrittenKey,
};
use crate::api::store::KeyDocument;
use crate::format::json_line;

/// Lists keys at a single revision. Each key is encoded only when the client is ready for it.
pub(super) async fn list(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["prefix", "stale"])?;
    let list = ListConsistentKeys { prefix: request.text("prefix"), consistency: request.consistency()? };
    let lines = caller.call(list).await?.into_iter().enumerate().map(|(index, pair)| {
        let line = json_line(&ConsistentKeyDocument::of(consistent::key(&pair)))?;
        Ok::<_, serde_json::Error>(if index == 0 { line } else { format!(",\n{line}") })
    });
    let parts = [Ok("[".to_owned())].into_iter().chain(lines).chain([Ok("]\n".to_owned())]);
    Ok(([(CONTENT_TYPE, "application/json")], Body::from_stream(stream::iter(parts))).into_response())
}

pub(super) async fn read(mut caller: Caller, Path(key): Path<String>, request: Request) -> Reply {
    request.allow(&["raw", "stale"])?;
    let (is_raw, is_stale) = (request.flag("raw")?, request.flag("stale")?);
    let read = ReadConsistentKeys { prefix: key.clone(), is_whole: true, after: String::new(), is_stale };
    let found = caller.call(read).await?.pop();
    let found = found.ok_or_else(|| Error::not_found(format!("There is no key '{key}'.")))?;
    if is_raw { Ok(raw(found.value)) } else { document(&ConsistentKeyDocument::of(found)) }
}

pub(super) async fn write(mut caller: Caller, Path(key): Path<String>, request: Request) -> Reply {
    request.allow(&["cas"])?;
    let value = if request.is_json() {
        key_in_body(&request, &key, KeyDocument::plain)?.1
    } else {
        request.payload()?
    };
    let edits = vec![ConsistentEdit { value, ..edit(&request, key, EditAction::Put)? }];
    let written = caller.call(WriteConsistentKeys { edits }).await?;
    let written = written.first().ok_or_else(|| Error::internal("The voters' response contains no key."))?;
    document(&WrittenKey::of(written))
}

pub(super) async fn remove(mut caller: Caller, Path(key): Path<String>, request: Request) -> Reply {
    request.allow(&["cas"])?;
    caller.call(WriteConsistentKeys { edits: vec![edit(&request, key, EditAction::Delete)?] }).await?;
    done()
}

fn edit(request: &Request, key: String, action: EditAction) -> Result<ConsistentEdit, Error> {
    let (action, expects) = (action.name().to_owned(), request.expected_version()?);
    Ok(ConsistentEdit { key, action, expects, ..ConsistentEdit::default() })
}

/// Applies several edits as one transaction.
pub(super) async fn transact(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let documents: Vec<ConsistentEditDocument> =
        request.json(r#"a list of edits, [{"key": "a", "action": "put", "value": "1"}]"#)?;
    let edits = documents.into_iter().map(ConsistentEditDocument::edit).collect::<Result<_, _>>()?;
    let written = caller.call(WriteConsistentKeys { edits }).await?;
    document(&written.iter().map(WrittenKey::of).collect::<Vec<_>>())
}
