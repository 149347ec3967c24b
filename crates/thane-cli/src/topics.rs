//! `thane topics`: creates, lists and deletes topics, and manages the keys of their publishers.

use std::collections::BTreeMap;

use thane_api::documents::topics::TopicEntry;
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{CreateTopic, DeleteTopic, ListTopics, Topic};

use super::connection::{call, with_connection};
use super::encoding::{Format, with_format};
use super::fan_out::{self, with_cells};
use super::{Command, signing_keys};

thane_term::flags! {
    ORDER: str = "order",
    TOKEN: str = "token",
    AUTHORITY: str = "authority",
    START: str = "start",
    SHARD: str = "shard",
    STOP: str = "stop",
    KEEP: i64 = "keep",
    KEEP_BYTES: i64 = "keep-bytes",
    KEEP_AGE: GoDuration = "keep-age",
}

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::per_cell(create_flags, create),
    Command::per_cell(delete_flags, delete),
    Command::new(signing_keys::distrust_flags, signing_keys::distrust),
    Command::new(signing_keys::keys_flags, signing_keys::keys),
    Command::per_cell(list_flags, list),
    Command::new(signing_keys::renew_flags, signing_keys::renew),
    Command::per_cell(show_flags, show),
    Command::new(signing_keys::trust_flags, signing_keys::trust),
];

pub fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "topics [flags] [COMMAND]",
        "Manage topics and signing keys",
        "Manages topics: named message streams that are available to all Thane members. Without a \
         command, lists the topics. Use 'thane publish' to send messages, and 'thane subscribe' to \
         read them.",
    ))))
    .example("thane topics create deploys -order=causal")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed.args().is_empty() {
        fan_out::each(parsed, output, list)
    } else {
        Err(Failure::NothingToDo)
    }
}

fn create_flags() -> FlagSet {
    with_cells(with_connection(FlagSet::new(
        "topics create [flags] NAME",
        "Create a topic",
        "Creates a topic on all members. It is not an error if the topic already exists with the \
         same settings.",
    )))
    .mixed()
    .flag_or(
        ORDER,
        "sender",
        "Delivery order: none, sender (each sender's messages in order), causal, or total (the \
         same order on all members).",
    )
    .flag_or(
        TOKEN,
        "hash",
        "Message verification: none, hash (detects corruption), hmac (proves that a member sent \
         it; requires encryption), or ed25519 (proves which member sent it). With order=total, the \
         default is ed25519.",
    )
    .flag_or(
        AUTHORITY,
        "required",
        "With order=total: whether publishing needs the voters (required), or falls back to \
         unordered delivery (preferred).",
    )
    .flag_or(
        START,
        "committed",
        "With order=total: whether a message is sent to members once it is ordered (committed), or \
         while it is being ordered (optimistic). Either way, it is delivered only once it is \
         ordered.",
    )
    .flag_or(
        SHARD,
        "topic",
        "With order=total and several Raft groups: the scope of the order, which is topic, sender \
         or key.",
    )
    .flag_or(
        STOP,
        "auto",
        "Rule for when to stop gossiping a message; auto gossips only occasional small ones.",
    )
    .flag_or(
        KEEP,
        10_000,
        "Maximum number of messages to retain for later subscribers.",
    )
    .flag_or(KEEP_BYTES, 16 << 20, "Maximum number of bytes to retain.")
    .flag(
        KEEP_AGE,
        "Maximum age of retained messages; 24h by default.",
    )
    .example("thane topics create deploys -order=causal -keep=1000")
}

fn create(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let name = the_name(parsed)?;
    let mut settings = BTreeMap::new();
    for flag in [ORDER, TOKEN, STOP, AUTHORITY, START, SHARD] {
        settings.extend(
            parsed
                .given(flag)
                .map(|text| (flag.to_string(), text.to_owned())),
        );
    }
    for flag in [KEEP, KEEP_BYTES] {
        settings.extend(
            parsed
                .given(flag)
                .map(|number| (flag.to_string(), number.to_string())),
        );
    }
    if let Some(age) = parsed.given(KEEP_AGE) {
        let age = age.to_std().unwrap_or_default();
        settings.insert("keep-seconds".to_owned(), age.as_secs().to_string());
    }
    call(
        parsed,
        "creating the topic",
        &CreateTopic {
            name: name.to_owned(),
            settings,
        },
    )?;
    Ok(output.line(&format!("Created topic '{name}'."))?)
}

fn delete_flags() -> FlagSet {
    with_cells(with_connection(FlagSet::new(
        "topics delete [flags] NAME",
        "Delete a topic and its messages on all members",
        "Deletes a topic and its messages on all members.",
    )))
    .mixed()
}

fn delete(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let name = the_name(parsed)?;
    call(
        parsed,
        "deleting the topic",
        &DeleteTopic {
            name: name.to_owned(),
        },
    )?;
    Ok(output.line(&format!("Deleted topic '{name}'."))?)
}

fn list_flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "topics list [flags]",
        "List the topics",
        "Lists the topics by name.",
    ))))
}

fn list(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let topics = call(parsed, "listing topics", &ListTopics)?;
    if format == Format::Json {
        let entries: Vec<_> = topics.iter().map(TopicEntry::of).collect();
        return output.json(&entries);
    }
    let setting = |topic: &Topic, name: &str| topic.settings.get(name).cloned().unwrap_or_default();
    let rows: Vec<_> = topics
        .iter()
        .map(|topic| {
            let order = setting(topic, "order");
            let token = setting(topic, "token");
            let messages = format!("{} messages", topic.messages);
            [
                topic.name.clone(),
                format!("order={order}"),
                format!("token={token}"),
                messages,
            ]
        })
        .collect();
    Ok(output.plain_table(&rows, 2)?)
}

fn show_flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "topics show [flags] NAME",
        "Show a topic's settings and retained messages",
        "Shows a topic's settings, and how much of it the agent retains.",
    ))))
    .mixed()
}

fn show(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let name = the_name(parsed)?;
    let format = Format::of(parsed)?;
    let topics = call(parsed, "listing topics", &ListTopics)?;
    let Some(topic) = topics.iter().find(|topic| topic.name == name) else {
        return Err(Failure::with_hint(
            format!("There is no topic '{name}'."),
            "Run 'thane topics' to list the topics.",
        ));
    };
    if format == Format::Json {
        return output.json(&TopicEntry::of(topic));
    }
    let mut rows: Vec<_> = topic
        .settings
        .iter()
        .map(|(name, value)| [name.clone(), value.clone()])
        .collect();
    rows.push(["defined by".to_owned(), topic.by.clone()]);
    rows.push(["messages".to_owned(), topic.messages.to_string()]);
    rows.push(["bytes".to_owned(), topic.bytes.to_string()]);
    rows.push([
        "waiting for earlier ones".to_owned(),
        topic.waiting.to_string(),
    ]);
    Ok(output.plain_table(&rows, 2)?)
}

/// Returns the sole argument, which is the name of a topic.
fn the_name(parsed: &Parsed) -> Result<&str, Failure> {
    match parsed.args() {
        [name] => Ok(name),
        _ => Err(Failure::Usage("Expected one topic name.")),
    }
}
