//! `thane publish`: publishes a message, or each line of standard input.

mod feed;

use feed::Feed;
use thane_api::client::RpcError;
use thane_api::documents::topics::PublishedDocument;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_wire::rpc::{Publish, Published};

use super::connection::{connect, failed, with_connection};
use super::encoding::{Format, with_format};
use super::fan_out::with_cells;

thane_term::flags! {
    KEY: str = "key",
}

pub fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "publish [flags] TOPIC [PAYLOAD|-] [flags]",
        "Publish a message to a topic",
        "Publishes a message to all subscribers of a topic. Put -- before a payload that spells one \
         of the flags.\n\
         \n\
         If the payload is -, each line of standard input is published as a message. If the agent \
         restarts in the meantime, the command waits up to a minute for it. On failure, it reports \
         which lines were not sent.",
    ))))
    .with_payload()
    .flag(
        KEY,
        "Ordering key. In a topic with shard=key, messages with the same key are totally ordered.",
    )
    .example("thane publish deploys 'v2 is out'")
    .example("tail -f access.log | thane publish requests -")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let payload = match parsed.args() {
        [_topic] => &[][..],
        [_topic, _payload] => parsed.arg_bytes(1),
        [] => return Err(Failure::Usage("Expected a topic and a payload.")),
        _ => {
            return Err(Failure::Usage(
                "Expected one topic and one payload; quote a payload that contains spaces.",
            ));
        }
    };
    let topic = parsed.args()[0].as_str();
    let format = Format::of(parsed)?;
    let mut client = connect(parsed)?;
    let (first, count, doubt) = if payload == b"-" {
        Feed::new(parsed, topic, client).run()?
    } else {
        let key = parsed[KEY].into();
        let publish = Publish {
            topic: topic.to_owned(),
            messages: vec![payload.to_vec()],
            key,
        };
        let published = client.call(&publish).map_err(|error| refused(&error))?;
        let doubt = Doubt::of(&published);
        doubt.complain();
        (Some(published), 1, doubt)
    };
    if format == Format::Json {
        let first = first
            .as_ref()
            .map(|published| PublishedDocument::of(topic, published, count, &doubt.by));
        output.json(&first)?;
    }
    if doubt.is_by_all {
        return Err(Failure::Aside(
            "No other member accepts the message yet.".to_owned(),
        ));
    }
    Ok(())
}

/// The members that drop this member's messages because they do not trust its key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Doubt {
    /// The publishing member.
    member: String,
    by: Vec<String>,
    is_by_all: bool,
}

impl Doubt {
    fn of(published: &Published) -> Self {
        let Published {
            member,
            doubted_by,
            is_doubted_by_all,
            ..
        } = published.clone();
        Self {
            member,
            by: doubted_by,
            is_by_all: is_doubted_by_all,
        }
    }

    /// Lists the members on standard error, along with the fix.
    fn complain(&self) {
        let Self { member, by, .. } = self;
        if !by.is_empty() {
            complain(&format!(
                "Rejected by {}: the key of {member} is not trusted there. If {member} was \
                 reinstalled, run \"thane topics trust '{member}'\" on each of those members. They \
                 will then also accept the messages that it has already published.\n",
                by.join(", ")
            ));
        }
    }
}

/// Builds the failure for a single request. Without a response, we cannot know whether the message
/// was published.
fn refused(error: &RpcError) -> Failure {
    let failure = failed("publishing", error);
    match error {
        // The agent's own message says whether the outcome is in doubt.
        RpcError::Agent(_) => failure,
        _ => failure.map_message(|message| format!("{message}; it may have been published anyway")),
    }
}
