//! The agent's history.

use thane::{Error, milliseconds};
use thane_api::documents::history::{HistoryDocument, SINCE_DEFAULT};
use thane_http::openapi::schema::{boolean, duration, named, string};
use thane_wire::rpc::ReadHistory;

use super::request::Request;
use super::response::{Reply, document};
use super::routes::Routes;
use crate::operations::Caller;

pub(super) fn routes(api: &mut Routes) {
    api.get("/history", "List what this agent has seen", read)
        .rpc("history")
        .query(
            "since",
            duration(),
            "How far to look back. Defaults to 24h.",
        )
        .query("about", string(), "The name of a member or a service.")
        .query("member", string(), "Read this member's journal instead.")
        .query(
            "all",
            boolean(),
            "Include minor entries, and do not group related ones.",
        )
        .returns(named("History"))
        .errors("not-found");
}

async fn read(mut caller: Caller, request: Request) -> Reply {
    document(&HistoryDocument::of(
        &caller.call(request.history()?).await?,
    ))
}

impl Request {
    pub(crate) fn history(&self) -> Result<ReadHistory, Error> {
        Ok(ReadHistory {
            since_ms: milliseconds(self.duration("since")?.unwrap_or(SINCE_DEFAULT)),
            about: self.text("about").to_owned(),
            member: self.text("member").to_owned(),
            all: self.flag("all")?,
        })
    }
}
