//! Backups, for `/v1/thane/backup` and for Consul's `/v1/snapshot`.

use axum::body::Body;
use axum::extract::FromRequest as _;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use futures_util::{StreamExt as _, stream};
use thane::Error;
use thane_wire::rpc::{RestoreBackup, RestoreReport};

use super::request::Request;
use super::response::{Reply, document};
use crate::api::Caller;
use crate::api::backup::{Download, RestoreDocument};

pub(super) async fn save(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["stale"])?;
    let download = Box::pin(caller.save_backup(request.consistency()?)).await?;
    Ok(([(CONTENT_TYPE, "application/gzip")], body(download)).into_response())
}

pub(super) async fn restore(caller: Caller, request: axum::extract::Request) -> Reply {
    // The file may exceed the limit on ordinary bodies.
    let (head, file) = request.into_parts();
    let request = Request::from_request(axum::extract::Request::from_parts(head, Body::empty()), &()).await?;
    request.allow(&["only", "above"])?;
    let above = request.number("above")?.unwrap_or_default();
    let only = request.all("only").iter().flat_map(|names| names.split(',')).map(str::to_owned).collect();
    document(&RestoreDocument::of(restore_from(caller, file, RestoreBackup { only, above }).await?))
}

/// Streams a backup. An error aborts the response, so that the client cannot mistake a partial file for a complete one.
pub(super) fn body(download: Download) -> Body {
    Body::from_stream(stream::try_unfold(Some(download), async |rest: Option<Download>| match rest {
        Some(download) => download.next_part().await.map(|(part, rest)| Some((part.data, rest))),
        None => Ok(None),
    }))
}

pub(super) async fn restore_from(
    mut caller: Caller,
    file: Body,
    options: RestoreBackup,
) -> Result<RestoreReport, Error> {
    let (mut upload, mut file) = (caller.begin_upload().await?, file.into_data_stream());
    while let Some(data) = file.next().await {
        upload.append(&data.map_err(|error| Error::invalid(format!("the upload failed: {error}")))?)?;
    }
    Box::pin(caller.restore_backup(upload, options)).await?.finished().await
}
