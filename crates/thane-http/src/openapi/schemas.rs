//! What requests and answers have. Answers with a filter have the fields that it can name.

use serde_json::{Map, Value, json};

use crate::consul::filter::fields::Kind::{self, Entries, Flag, List, Number, Object, Text, Texts};
use crate::consul::filter::fields::{CATALOG_SERVICE, CHECK, INSTANCE, NODE, SERVICE};

const PAIR: Kind = Object(&[
    ("Key", Text),
    ("Value", Text),
    ("Flags", Number),
    ("LockIndex", Number),
    ("CreateIndex", Number),
    ("ModifyIndex", Number),
]);
const EVENT: Kind = Object(&[
    ("ID", Text),
    ("Name", Text),
    ("Payload", Text),
    ("NodeFilter", Text),
    ("ServiceFilter", Text),
    ("TagFilter", Text),
    ("Version", Number),
    ("LTime", Number),
]);
const CHECK_DEFINITION: Kind = Object(&[
    ("CheckID", Text),
    ("Name", Text),
    ("Notes", Text),
    ("ServiceID", Text),
    ("Status", Text),
    ("Interval", Text),
    ("Timeout", Text),
    ("TTL", Text),
    ("HTTP", Text),
    ("Method", Text),
    ("Header", Entries(&Texts)),
    ("Body", Text),
    ("TLSSkipVerify", Flag),
    ("TCP", Text),
    ("GRPC", Text),
    ("GRPCUseTLS", Flag),
    ("AliasService", Text),
    ("SuccessBeforePassing", Number),
    ("FailuresBeforeCritical", Number),
    ("DeregisterCriticalServiceAfter", Text),
]);
const ADDRESS: Kind = Object(&[("Address", Text), ("Port", Number)]);
const WEIGHTS: Kind = Object(&[("Passing", Number), ("Warning", Number)]);
const SERVICE_DEFINITION: Kind = Object(&[
    ("ID", Text),
    ("Name", Text),
    ("Tags", Texts),
    ("Meta", Entries(&Text)),
    ("Address", Text),
    ("Port", Number),
    ("TaggedAddresses", Entries(&ADDRESS)),
    ("Weights", WEIGHTS),
    ("EnableTagOverride", Flag),
    ("Check", CHECK_DEFINITION),
    ("Checks", List(&CHECK_DEFINITION)),
]);
const CHECK_UPDATE: Kind = Object(&[("Status", Text), ("Output", Text)]);
const REGISTRATION: Kind = Object(&[
    ("Node", Text),
    ("Address", Text),
    ("NodeMeta", Entries(&Text)),
    ("Service", SERVICE),
    ("Check", CHECK),
    ("Checks", List(&CHECK)),
]);
const DEREGISTRATION: Kind = Object(&[("Node", Text), ("ServiceID", Text), ("CheckID", Text)]);
const NODE_SERVICES: Kind = Object(&[("Node", NODE), ("Services", Entries(&SERVICE))]);
const TARGET: Kind = Object(&[("targets", Texts), ("labels", Entries(&Text))]);

const SCHEMAS: [(&str, Kind); 15] = [
    ("CatalogService", CATALOG_SERVICE),
    ("Check", CHECK),
    ("CheckDefinition", CHECK_DEFINITION),
    ("CheckUpdate", CHECK_UPDATE),
    ("Deregistration", DEREGISTRATION),
    ("Event", EVENT),
    ("Instance", INSTANCE),
    ("Node", NODE),
    ("NodeServices", NODE_SERVICES),
    ("Pair", PAIR),
    ("PrometheusTarget", TARGET),
    ("Registration", REGISTRATION),
    ("Service", SERVICE),
    ("ServiceDefinition", SERVICE_DEFINITION),
    ("Tags", Entries(&Texts)),
];

/// All schemas by name.
pub(super) fn all() -> Map<String, Value> {
    SCHEMAS.iter().map(|(name, kind)| ((*name).to_owned(), contents(kind))).collect()
}

/// The schema of a value that may have a name.
fn schema(kind: &Kind) -> Value {
    match SCHEMAS.iter().find(|(_, it)| it == kind) {
        Some((name, _)) => json!({ "$ref": format!("#/components/schemas/{name}") }),
        None => contents(kind),
    }
}

fn contents(kind: &Kind) -> Value {
    match kind {
        Text => json!({ "type": ["string", "null"] }),
        Number => json!({ "type": "integer" }),
        Flag => json!({ "type": "boolean" }),
        Texts => json!({ "type": ["array", "null"], "items": { "type": "string" } }),
        Entries(entry) => json!({ "type": ["object", "null"], "additionalProperties": schema(entry) }),
        List(element) => json!({ "type": ["array", "null"], "items": schema(element) }),
        Object(fields) => {
            let fields = fields.iter().map(|(name, kind)| ((*name).to_owned(), schema(kind)));
            json!({ "type": "object", "properties": fields.collect::<Map<_, _>>() })
        }
    }
}
