//! The Raft voters.

use thane_http::openapi::schema::{boolean, integer, list, named, number, object, one_of, string, timestamp};
use thane_http::openapi::{Document, Operation};

use super::{common, no_content};

pub(super) fn describe(api: &mut Document) {
    api.group("thane-order", "The Raft voters, which order messages and consistent keys.", |operation| {
        operation.with(common).errors("disabled");
    });
    api.get("/v1/thane/order", "Get the status of the voters and sessions").returns(named("OrderStatus"));
    api.put("/v1/thane/order/voters/{member}", "Add a voter").with(change);
    api.delete("/v1/thane/order/voters/{member}", "Remove a voter").with(change);
    api.put("/v1/thane/order/leader/{member}", "Transfer leadership to a voter").with(change);

    schemas(api);
}

fn change(operation: &mut Operation) {
    operation.with(no_content).errors("not-found conflict overloaded unreachable in-doubt");
}

fn schemas(api: &mut Document) {
    let missing = object()
        .field("member", string(), "")
        .optional("seconds", integer(), "How long the voter has been unreachable.")
        .optional("problem", string(), "");
    api.schema(
        "OrderStatus",
        object()
            .field("works", boolean(), "Whether the voters have a leader and a quorum.")
            .field("may_fail", integer(), "How many more voters can fail without losing the quorum.")
            .field("needed", integer(), "The size of a quorum.")
            .field("missing", list(missing), "The unavailable voters, if there is no quorum.")
            .field("voters", list(named("Voter")), "")
            .field("sessions", list(named("LockSession")), "")
            .optional("sessions_error", string(), "The error, if the sessions could not be listed."),
    );
    api.schema(
        "Voter",
        object()
            .field("group", integer(), "The Raft group.")
            .field("member", string(), "")
            .field(
                "state",
                one_of("leads follows learns rests unreachable"),
                "`learns`: it has no vote yet. `rests`: its disk has failed.",
            )
            .field("decided", integer(), "The number of log entries that the voter knows to be committed.")
            .optional("behind", integer(), "The number of log entries that it is missing, if known.")
            .field("write_us", integer(), "The median duration of a disk write in the last minute.")
            .field("slowest_write_us", integer(), "The maximum duration of a disk write in the last minute.")
            .field("disk_used", integer(), "In bytes.")
            .field("disk_free", integer(), "In bytes.")
            .optional("problem", string(), ""),
    );
    let lock = object().field("key", string(), "").field("fence", integer(), "The fencing token.").optional(
        "since",
        timestamp(),
        "",
    );
    api.schema(
        "LockSession",
        object()
            .field("id", string(), "")
            .field("name", string(), "")
            .field("member", string(), "")
            .optional("lease_seconds", number(), "Absent if the session has no lease.")
            .optional("since", timestamp(), "")
            .field("locks", list(lock), ""),
    );
}
