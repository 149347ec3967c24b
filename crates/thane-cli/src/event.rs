//! `thane event`.

use thane_api::documents::events::SentEvent;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::Request;

use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::fan_out::{self, with_cells};

thane_term::flags! {
    COALESCE: bool = "coalesce",
}

pub fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "event [flags] NAME [PAYLOAD]",
        "Send a user event to every member",
        "Sends a user event to every member of the cluster. Members that were down, and have \
         not left, receive the last 512 events when they return. Flags must come before the name: \
         the argument after the name is the payload, even if it looks like a flag.",
    ))))
    .flag_or(
        COALESCE,
        true,
        "Allow members to deliver only the newest of several events with this name.",
    )
    .example("thane event deploy v1.2.3")
    .example("thane event -coalesce=false deploy v1.2.3")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let (name, payload) = match parsed.args() {
        [] => return Err(Failure::Usage("An event name must be specified.")),
        [name] => (name, None),
        [name, _payload] => (name, Some(parsed.arg_bytes(1))),
        [_, _, ..] => {
            return Err(Failure::Usage(
                "Too many command line arguments. Only a name and payload must be specified.",
            ));
        }
    };
    let format = Format::of(parsed)?;
    let coalesce = parsed[COALESCE];
    let text = match format {
        Format::Text => format!("Event '{name}' dispatched! Coalescing enabled: {coalesce}"),
        Format::Json => as_json(&SentEvent {
            event: name,
            coalesce,
        })?,
    };
    if fan_out::is_wanted(parsed)? {
        let event = Request::Event {
            name: name.clone(),
            payload: payload.map(<[u8]>::to_vec),
            coalesce,
        };
        return fan_out::fan_out(parsed, "sending event", &event, output, |_, output| {
            Ok(output.line(&text)?)
        });
    }
    connect(parsed)?
        .event(name, payload, coalesce)
        .or_failed("sending event")?;
    Ok(output.line(&text)?)
}
