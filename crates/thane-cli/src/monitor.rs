//! `thane monitor`.

use std::fmt::Write as _;

use thane_api::documents::events::EventDocument;
use thane_term::exit::Exit;
use thane_term::format::go_quote;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{Member, Record};

use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::{FORMAT, Format, as_json_line};
use super::interrupt::when_interrupted;

thane_term::flags! {
    LOG_LEVEL: str = "log-level",
    FILTER: str = "filter",
}

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "monitor [flags]",
        "Follow an agent's log and events",
        "Prints an agent's recent log lines, then streams new lines and all events until it is \
         interrupted or the agent stops. The level can be more verbose than the agent's own log \
         level.",
    ))
    .flag_or(
        LOG_LEVEL,
        "INFO",
        "Minimum log level: trace, debug, info, warn or err.",
    )
    .flag_or(
        FILTER,
        "*",
        "Events to print, separated by commas, as for handlers. '*' excludes member-suspect, \
         member-unreachable and member-reachable.",
    )
    .flag_or(
        FORMAT,
        "text",
        "Output format: text, or json (one document per line).",
    )
    .example("thane monitor -log-level=debug")
    .example("thane monitor -log-level=err -filter=member-unreachable,member-reachable")
    .example("thane monitor -log-level=err -format=json | jq 'select(.event == \"member-failed\")'")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let mut client = connect(parsed)?;
    client
        .stream(&parsed[FILTER])
        .or_failed("starting stream")?;
    client
        .monitor(&parsed[LOG_LEVEL])
        .or_failed("starting monitor")?;
    when_interrupted(Exit::Success, None);
    while let Ok(record) = client.next_record(None) {
        match (record, format) {
            (None, _) => {}
            (Some(record), Format::Json) => {
                output.line(&as_json_line(&EventDocument::of(&record))?)?;
            }
            (Some(Record::Log(line)), Format::Text) => output.line(&line)?,
            (Some(record), Format::Text) => output.line(&event_info(&record))?,
        }
    }
    Err(Failure::new(
        "\nRemote side ended the monitor! This usually means that the\nremote side has exited or \
         crashed.",
    ))
}

/// Formats an event as Serf does, with each field in Go syntax. Serf prints the fields in random
/// order; we sort them.
fn event_info(record: &Record) -> String {
    let payload = |bytes: Option<&[u8]>| {
        bytes.map_or_else(|| "<nil>".to_owned(), |bytes| go_bytes("byte", bytes))
    };
    let fields = match record {
        Record::Members(event) => {
            let members: Vec<_> = event.members.iter().map(go_member).collect();
            vec![
                ("Event", go_quote(event.event.name())),
                (
                    "Members",
                    format!("[]interface {{}}{{{}}}", members.join(", ")),
                ),
            ]
        }
        Record::User(event) => vec![
            ("Coalesce", event.coalesce.to_string()),
            ("Event", go_quote("user")),
            ("LTime", go_number(event.ltime)),
            ("Name", go_quote(&event.name)),
            ("Payload", payload(event.payload.as_deref())),
        ],
        Record::Query(event) => vec![
            ("Event", go_quote("query")),
            ("ID", go_number(event.id)),
            ("LTime", go_number(event.ltime)),
            ("Name", go_quote(&event.name)),
            ("Payload", payload(event.payload.as_deref())),
        ],
        _ => vec![("Event", go_quote("unknown"))],
    };
    let mut text = "Event Info:".to_owned();
    for (key, value) in fields {
        write!(text, "\n\t{key}: {value}").expect("invariant: writing to a String cannot fail");
    }
    text
}

fn go_member(member: &Member) -> String {
    let [
        protocol_min,
        protocol_max,
        protocol_cur,
        delegate_min,
        delegate_max,
        delegate_cur,
    ] = member.versions;
    let tags: Vec<_> = member
        .tags
        .iter()
        .map(|(key, value)| format!("{}:{}", go_quote(key), go_quote(value)))
        .collect();
    let fields = [
        (
            "Addr",
            member.addr.as_deref().map_or_else(
                || "interface {}(nil)".to_owned(),
                |ip| go_bytes("uint8", ip),
            ),
        ),
        ("DelegateCur", go_number(delegate_cur)),
        ("DelegateMax", go_number(delegate_max)),
        ("DelegateMin", go_number(delegate_min)),
        ("Name", go_quote(&member.name)),
        ("Port", go_number(member.port)),
        ("ProtocolCur", go_number(protocol_cur)),
        ("ProtocolMax", go_number(protocol_max)),
        ("ProtocolMin", go_number(protocol_min)),
        ("Status", go_quote(&member.status)),
        (
            "Tags",
            format!("map[interface {{}}]interface {{}}{{{}}}", tags.join(", ")),
        ),
    ];
    let fields: Vec<_> = fields
        .into_iter()
        .map(|(key, value)| format!("\"{key}\":{value}"))
        .collect();
    format!("map[interface {{}}]interface {{}}{{{}}}", fields.join(", "))
}

/// Serf's client decodes numbers over 127 as unsigned, and Go writes those in hexadecimal.
fn go_number(number: impl Into<u64>) -> String {
    match number.into() {
        small @ ..=127 => small.to_string(),
        large => format!("{large:#x}"),
    }
}

fn go_bytes(element: &str, bytes: &[u8]) -> String {
    let bytes: Vec<_> = bytes.iter().map(|byte| format!("{byte:#x}")).collect();
    format!("[]{element}{{{}}}", bytes.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use thane_wire::rpc::{EventName, MemberEvent, UserEvent};

    #[test]
    fn events_look_as_serf_prints_them() {
        let user = |payload: Option<&[u8]>, ltime| {
            event_info(&Record::User(UserEvent {
                ltime,
                name: "de\"ploy".to_owned(),
                payload: payload.map(<[u8]>::to_vec),
                coalesce: false,
            }))
        };
        assert_eq!(
            user(Some(b"hi"), 1),
            "Event Info:\n\tCoalesce: false\n\tEvent: \"user\"\n\tLTime: 1\n\tName: \
             \"de\\\"ploy\"\n\tPayload: []byte{0x68, 0x69}"
        );
        assert!(user(None, 128).ends_with("LTime: 0x80\n\tName: \"de\\\"ploy\"\n\tPayload: <nil>"));

        let member = Member {
            name: "alpha".to_owned(),
            addr: Some(vec![127, 0, 0, 1]),
            port: 7946,
            tags: [("k".to_owned(), "v".to_owned())].into(),
            status: "alive".to_owned(),
            versions: [1, 5, 2, 2, 5, 5],
        };
        let event = MemberEvent {
            event: EventName::MemberUpdate,
            members: vec![member],
            by: None,
        };
        assert_eq!(
            event_info(&Record::Members(event)),
            "Event Info:\n\tEvent: \"member-update\"\n\tMembers: []interface {}{map[interface \
             {}]interface {}{\"Addr\":[]uint8{0x7f, 0x0, 0x0, 0x1}, \"DelegateCur\":5, \
             \"DelegateMax\":5, \"DelegateMin\":2, \"Name\":\"alpha\", \"Port\":0x1f0a, \
             \"ProtocolCur\":2, \"ProtocolMax\":5, \"ProtocolMin\":1, \"Status\":\"alive\", \
             \"Tags\":map[interface {}]interface {}{\"k\":\"v\"}}}"
        );
    }
}
