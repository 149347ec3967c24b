//! Backups, for `/v1/thane/backup` and for Consul's `/v1/snapshot`.

use axum::body::Body;
use axum::extract::FromRequest as _;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use futures_util::{StreamExt as _, stream};
use thane::Error;
use thane_api::documents::backup::RestoreDocument;
use thane_http::admission::Class;
use thane_http::openapi::schema::{any, boolean, integer, string};
use thane_wire::rpc::{RestoreBackup, RestoreReport};

use super::openapi::{BYTES, common, output};
use super::request::Request;
use super::response::{Reply, document};
use super::routes::Routes;
use crate::operations::Caller;
use crate::operations::backup::Download;

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-backup",
        "Backups of the consistent keys, the store and the topics.",
        |operation| {
            operation
                .with(common)
                .errors("conflict disabled overloaded");
        },
    );
    api.get("/backup", "Take a backup", save)
        .rpc("backup-save")
        .query(
            "stale",
            boolean(),
            "Use this agent's data without contacting the voters.",
        )
        .returns_as("application/gzip", any())
        // Client generators know only this type for binary responses.
        .returns_as(BYTES, any());
    api.put("/backup", "Restore a backup", restore)
        .class(Class::Restore)
        .rpc("backup-upload backup-restore")
        .details("The response omits the counts for sections that were not restored.")
        .query(
            "only",
            string(),
            "The sections to restore, separated by commas: `consistent`, `store`, `shared`, \
             `topics`, `catalog`, `queries`, `operator`.",
        )
        .query(
            "above",
            integer(),
            "Revisions and fencing tokens continue above this number.",
        )
        .upload()
        .takes_as(BYTES, any())
        .requires_body()
        .returns(output::<RestoreDocument>())
        .errors("in-doubt");
}

async fn save(mut caller: Caller, request: Request) -> Reply {
    let download = Box::pin(caller.save_backup(request.consistency()?)).await?;
    Ok(([(CONTENT_TYPE, "application/gzip")], body(download)).into_response())
}

async fn restore(caller: Caller, request: axum::extract::Request) -> Reply {
    let (head, file) = request.into_parts();
    let request =
        Request::from_request(axum::extract::Request::from_parts(head, Body::empty()), &()).await?;
    let above = request.number("above")?.unwrap_or_default();
    let only = request
        .all("only")
        .iter()
        .flat_map(|names| names.split(','))
        .map(str::to_owned)
        .collect();
    document(&RestoreDocument::of(
        restore_from(caller, file, RestoreBackup { only, above }).await?,
    ))
}

/// Streams a backup. An error aborts the response, so that the client cannot mistake a partial file
/// for a complete one.
pub(super) fn body(download: Download) -> Body {
    Body::from_stream(stream::try_unfold(
        Some(download),
        async |rest: Option<Download>| match rest {
            Some(download) => download
                .next_part()
                .await
                .map(|(part, rest)| Some((part.data, rest))),
            None => Ok(None),
        },
    ))
}

pub(super) async fn restore_from(
    mut caller: Caller,
    file: Body,
    options: RestoreBackup,
) -> Result<RestoreReport, Error> {
    let mut upload = caller.begin_upload().await?;
    let mut file = file.into_data_stream();
    while let Some(data) = file.next().await {
        upload.append(
            &data.map_err(|error| Error::invalid(format!("the upload failed: {error}")))?,
        )?;
    }
    Box::pin(caller.restore_backup(upload, options))
        .await?
        .finished()
        .await
}
