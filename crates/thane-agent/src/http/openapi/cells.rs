//! The cells of a fleet.

use thane_http::openapi::schema::{
    Schema, boolean, integer, list, map, named, number, object, one_of, string,
};
use thane_http::openapi::{Document, Operation};

use super::events::user_event;
use super::members::member_filters;
use super::{TEXT, common, no_content};

pub(super) fn describe(api: &mut Document) {
    api.group("thane-cells", "Requests that span the cells of a fleet. Requires `-cell`.", |operation| {
        operation.with(common).errors("disabled");
    });
    api.get("/v1/thane/cells", "List cells")
        .query("cached", boolean(), "Report what the agent already knows instead of pinging each cell.")
        .returns(named("Fleet"));
    api.delete("/v1/thane/cells", "Remove a cell that is permanently gone")
        .details("A cell that still responds is not removed.")
        .required_query("cell", string(), "The name of the cell.")
        .with(no_content)
        .errors("not-found conflict");
    across_cells(api.get("/v1/thane/cells/members", "List members across cells"), "CellMembers")
        .with(member_filters);
    across_cells(api.post("/v1/thane/cells/events/{name}", "Send a user event to cells"), "CellEvent")
        .with(user_event);

    schemas(api);
}

/// Describes an operation that is sent to several cells, and returns a partial result if some of them fail.
fn across_cells<'a>(operation: &'a mut Operation, result: &str) -> &'a mut Operation {
    operation
        .query("cell", list(string()), "The cells to include. Defaults to all.")
        .returns(named(result))
        .status(502, "Some cells did not respond. The body has the results of the others.")
        .returns(named(result))
        .returns_as(TEXT, string())
        .errors("not-found")
}

fn partial_result() -> Schema {
    object().field("missed", map(string()), "The error for each cell that did not respond.")
}

fn schemas(api: &mut Document) {
    api.schema(
        "Fleet",
        object()
            .field("cells", list(named("Cell")), "")
            .field("live", integer(), "The number of live members in all cells.")
            .field("failed", integer(), "The number of failed members in all cells."),
    );
    api.schema(
        "Cell",
        object()
            .field("name", string(), "")
            .field("status", one_of("own alive unreachable silent"), "`silent`: no update for an hour.")
            .field("live", integer(), "")
            .field("failed", integer(), "")
            .field("heard_seconds_ago", integer(), "The age of the last update from the cell.")
            .field("rtt_ms", number().nullable(), "")
            .field("contacts", list(string()), "The members that handle requests from other cells."),
    );
    api.schema("CellMembers", partial_result().field("members", list(named("Member")), ""));
    api.schema(
        "CellEvent",
        partial_result().field("event", string(), "").field(
            "cells",
            list(string()),
            "The cells that accepted the event.",
        ),
    );
}
