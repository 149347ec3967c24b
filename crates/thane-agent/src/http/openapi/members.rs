//! Members, and the agent itself.

use thane_http::openapi::schema::{
    boolean, integer, list, map, named, number, object, one_of, string, timestamp,
};
use thane_http::openapi::{Document, Operation};

use super::{common, required_body};

pub(super) fn describe(api: &mut Document) {
    api.group("thane-members", "Cluster membership, and the agent itself.", common);
    api.get("/v1/thane/members", "List members").with(member_filters).returns(object().field(
        "members",
        list(named("Member")).nullable(),
        "`null` if no member matches.",
    ));
    api.delete("/v1/thane/members/{member}", "Mark a failed member as left")
        .query("prune", boolean(), "Also remove the member from the member list immediately.")
        .returns(named("ForcedLeave"))
        .errors("in-doubt");
    api.get("/v1/thane/explain/{member}", "Explain why a member is in its current state")
        .returns(named("Explanation"))
        .errors("not-found");
    api.get("/v1/thane/coordinates/{member}", "Get a member's network coordinate")
        .returns(
            object()
                .field("member", string(), "")
                .field("vec", list(number()), "The position, in seconds.")
                .field("error", number(), "The estimated relative error.")
                .field("adjustment", number(), "In seconds.")
                .field("height", number(), "In seconds."),
        )
        .errors("not-found");
    api.get("/v1/thane/rtt/{member}", "Estimate the round-trip time between two members")
        .query("to", string(), "The other member. Defaults to this agent.")
        .returns(object().field("from", string(), "").field("to", string(), "").field("rtt_ms", number(), ""))
        .errors("not-found");
    api.get("/v1/thane/doctor", "Diagnose the cluster from this agent's view").returns(named("Diagnosis"));
    api.get("/v1/thane/info", "Get the agent's statistics, by section").returns(map(map(string())));
    api.get("/v1/thane/tags", "Get the agent's tags").returns(map(string()));
    api.put("/v1/thane/tags", "Set or delete tags")
        .takes(named("TagsChange"))
        .with(required_body)
        .returns(named("TagsChange"))
        .errors("in-doubt");
    api.post("/v1/thane/join", "Join a cluster")
        .takes(named("JoinRequest"))
        .with(required_body)
        .returns(named("JoinResult"))
        .errors("unreachable");
    api.post("/v1/thane/leave", "Leave the cluster and shut down the agent")
        .returns(object().field("left", boolean(), ""))
        .errors("conflict in-doubt");
    api.post("/v1/thane/reload", "Reload the configuration files").returns(
        object()
            .field(
                "restart_required",
                list(string()),
                "The changed keys that take effect only after a restart.",
            )
            .field("errors", list(string()), "Why individual settings were rejected. The rest were applied.")
            .field("warnings", list(string()), ""),
    );

    membership(api);
    explanation(api);
    diagnosis(api);
}

pub(super) fn member_filters(operation: &mut Operation) {
    operation
        .query("name", string(), "A regular expression that the member's name must match.")
        .query("status", string(), "A regular expression that the member's status must match.")
        .query("tag", list(string()), "A tag that the member must have, as `KEY=REGEXP`.");
}

fn membership(api: &mut Document) {
    let protocol =
        object().field("max", integer(), "").field("min", integer(), "").field("version", integer(), "");
    api.schema(
        "Member",
        object()
            .optional("cell", string(), "Present only in results that span cells.")
            .field("name", string(), "")
            .field("addr", string(), "The gossip address, as `IP:PORT`.")
            .field("port", integer(), "")
            .field("tags", map(string()), "")
            .field("status", one_of("alive leaving left failed"), "")
            .field("protocol", protocol, "The Serf protocol versions that the member supports and uses."),
    );
    api.schema(
        "ForcedLeave",
        object().field("member", string(), "").field("prune", boolean(), "").field(
            "known",
            boolean(),
            "Whether the agent knew a member with this name.",
        ),
    );
    api.schema(
        "TagsChange",
        object().optional("set", map(string()), "The tags to add or change.").optional(
            "deleted",
            list(string()),
            "The names of the tags to remove.",
        ),
    );
    api.schema(
        "JoinRequest",
        object().field("addresses", list(string()), "One or more members to contact.").optional(
            "replay",
            boolean(),
            "Also deliver the user events that were sent before the join.",
        ),
    );
    api.schema(
        "JoinResult",
        object().field("asked", integer(), "The number of addresses in the request.").field(
            "contacted",
            integer(),
            "The number of members that responded. A host name may resolve to several.",
        ),
    );
}

fn explanation(api: &mut Document) {
    let member = object()
        .field("name", string(), "")
        .field("addr", string(), "The address that the member advertises.")
        .field("reached_at", string(), "The address that this agent uses to reach it.")
        .field(
            "network",
            string().nullable(),
            "The named network that the agent and the member share, if any.",
        )
        .field("status", string(), "The Serf status: `alive`, `leaving`, `left` or `failed`.")
        .field(
            "state",
            string(),
            "The failure detector's state: `alive`, `suspect`, `dead`, `left` or `forgotten`.",
        )
        .field("since", timestamp(), "")
        .field("incarnation", integer(), "")
        .field("verdict_at", timestamp().nullable(), "When a suspect member will be declared failed.");
    let last_answer = object()
        .field("at", timestamp(), "")
        .field("way", string(), "`direct`, `relayed`, `tcp` or `tcp-only`.")
        .field("rtt_ms", number().nullable(), "Measured only for a direct ack.");
    api.schema(
        "Explanation",
        object()
            .field("agent", string(), "The agent whose view this is.")
            .field("agent_health_score", integer(), "0 is healthy.")
            .field("now", timestamp(), "")
            .field("member", member, "")
            .field("last_answer", last_answer.nullable(), "The member's last ack to a probe from this agent.")
            .field("evidence", list(named("Evidence")), "The most recent changes, oldest first.")
            .field("advice", list(string()), "")
            .optional(
                "identity",
                named("MemberIdentity"),
                "Only for the web UI, if this agent has an identity.",
            ),
    );
    let probe = object()
        .field("relays", list(string()), "The members that were asked to probe indirectly.")
        .field("nacked", list(string()), "The relays that also reported no ack.")
        .field("tcp", string(), "The outcome of the TCP fallback.");
    api.schema(
        "Evidence",
        object()
            .describe("One change in a member's state, and its cause. Strings that do not apply are empty.")
            .field("at", timestamp(), "")
            .field("seconds_ago", number(), "")
            .field(
                "kind",
                string(),
                "The cause, such as `announced`, `refuted`, `probe-failed` or `accused`.",
            )
            .field("state", string(), "The member's state after the change.")
            .field("incarnation", integer(), "")
            .field("text", string(), "A human-readable description.")
            .field("by", list(string()), "The accusers.")
            .field("path", string(), "How the update reached this agent.")
            .field("from", string(), "The peer that delivered the update.")
            .field("agent_health_score", integer(), "This agent's health score at that time.")
            .field("rtt_ms", number().nullable(), "")
            .optional("timeout_seconds", number(), "The suspicion timeout.")
            .optional("probe", probe, "Present for `probe-failed`.")
            .optional("ltime", integer(), "The Lamport time of a join or leave intent."),
    );
}

fn diagnosis(api: &mut Document) {
    api.schema(
        "Diagnosis",
        object()
            .field("agent", string(), "")
            .field("healthy", boolean(), "Whether there are no errors and no warnings.")
            .field("views", list(string()), "The agents whose views were examined.")
            .field("findings", list(named("Finding")), "Ordered by severity.")
            .field("unchecked", list(string()), "The checks that could not be run."),
    );
    api.schema(
        "Finding",
        object()
            .field("severity", one_of("error warning note"), "")
            .field("kind", string(), "A stable identifier, such as `member-failed`.")
            .field("subject", string(), "The member, service or key concerned.")
            .field("what", string(), "The problem.")
            .field("remedy", string(), "How to fix the problem.")
            .optional("since", integer(), "Unix time in milliseconds. Present only in the web UI's stream."),
    );
}
