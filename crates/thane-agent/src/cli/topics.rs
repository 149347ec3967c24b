//! `thane topics`: creates, lists and deletes topics, and manages the keys of their publishers.

use std::collections::BTreeMap;

use super::connection::{call, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::fan_out::{self, with_cells};
use super::{Command, Failure, Output, Run, signing_keys};
use crate::api::topics::TopicEntry;
use crate::client::{CreateTopic, DeleteTopic, ListTopics, Topic};
use crate::goflags::{FlagSet, Parsed};

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[
    Command { name: "create", synopsis: "Create a topic", flags: create_flags, run: Run::PerCell(create) },
    Command {
        name: "delete",
        synopsis: "Delete a topic and its messages on all members",
        flags: delete_flags,
        run: Run::PerCell(delete),
    },
    Command {
        name: "distrust",
        synopsis: "Stop trusting a member's signing key",
        flags: signing_keys::distrust_flags,
        run: Run::Parsed(signing_keys::distrust),
    },
    Command {
        name: "keys",
        synopsis: "List the members' signing keys",
        flags: signing_keys::keys_flags,
        run: Run::Parsed(signing_keys::keys),
    },
    Command { name: "list", synopsis: "List the topics", flags: list_flags, run: Run::PerCell(list) },
    Command {
        name: "renew-key",
        synopsis: "Generate a new signing key for this agent",
        flags: signing_keys::renew_flags,
        run: Run::Parsed(signing_keys::renew),
    },
    Command {
        name: "show",
        synopsis: "Show a topic's settings and retained messages",
        flags: show_flags,
        run: Run::PerCell(show),
    },
    Command {
        name: "trust",
        synopsis: "Trust a member's new signing key",
        flags: signing_keys::trust_flags,
        run: Run::Parsed(signing_keys::trust),
    },
];

pub(super) fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "topics",
        "topics [flags] [COMMAND]",
        "Manages topics: named message streams that are available to all Thane members. Without a command, lists the \
         topics. Use 'thane publish' to send messages, and 'thane subscribe' to read them.",
    ))))
    .example("thane topics create deploys -order=causal")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    if parsed.args().is_empty() { fan_out::each(parsed, output, list) } else { Err(Failure::NothingToDo) }
}

fn create_flags() -> FlagSet {
    with_cells(with_connection(FlagSet::new(
        "topics create",
        "topics create [flags] NAME",
        "Creates a topic on all members. It is not an error if the topic already exists with the same settings.",
    )))
    .mixed()
    .string("order", "sender", "Delivery order: none, sender (each sender's messages in order), causal, or total (the same order on all \
         members).")
    .string(
        "token",
        "hash",
        "Message verification: none, hash (detects corruption), hmac (proves that a member sent it; requires \
         encryption), or ed25519 (proves which member sent it).",
    )
    .string("authority", "required", "With order=total: whether publishing needs the voters (required), or falls back to unordered delivery \
         (preferred).")
    .string("start", "committed", "With order=total: whether messages are delivered once they are ordered (committed), or \
        immediately (optimistic).")
    .string("shard", "topic", "With order=total and several Raft groups: the scope of the order, which is topic, sender or key.")
    .string("stop", "auto", "Rule for when to stop gossiping a message; auto selects one by message size.")
    .int("keep", 10_000, "Maximum number of messages to retain for later subscribers.")
    .int("keep-bytes", 16 << 20, "Maximum number of bytes to retain.")
    .duration("keep-age", "Maximum age of retained messages; 24h by default.")
    .example("thane topics create deploys -order=causal -keep=1000")
}

fn create(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let name = the_name(parsed)?;
    let mut settings = BTreeMap::new();
    let texts = ["order", "token", "stop", "authority", "start", "shard"];
    for text in texts.into_iter().filter(|flag| parsed.is_set(flag)) {
        settings.insert(text.to_owned(), parsed.string(text).to_owned());
    }
    for number in ["keep", "keep-bytes"].into_iter().filter(|flag| parsed.is_set(flag)) {
        settings.insert(number.to_owned(), parsed.int(number).to_string());
    }
    if parsed.is_set("keep-age") {
        let age = parsed.duration("keep-age").to_std().unwrap_or_default();
        settings.insert("keep-seconds".to_owned(), age.as_secs().to_string());
    }
    call(parsed, "creating the topic", &CreateTopic { name: name.to_owned(), settings })?;
    Ok(output.line(&format!("Created topic '{name}'."))?)
}

fn delete_flags() -> FlagSet {
    with_cells(with_connection(FlagSet::new(
        "topics delete",
        "topics delete [flags] NAME",
        "Deletes a topic and its messages on all members.",
    )))
    .mixed()
}

fn delete(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let name = the_name(parsed)?;
    call(parsed, "deleting the topic", &DeleteTopic { name: name.to_owned() })?;
    Ok(output.line(&format!("Deleted topic '{name}'."))?)
}

fn list_flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "topics list",
        "topics list [flags]",
        "Lists the topics by name.",
    ))))
}

fn list(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let format = Format::of(parsed)?;
    let topics = call(parsed, "listing topics", &ListTopics)?;
    if format == Format::Json {
        let entries: Vec<_> = topics.iter().map(TopicEntry::of).collect();
        return Ok(output.line(&as_json(&entries)?)?);
    }
    let setting = |topic: &Topic, name: &str| topic.settings.get(name).cloned().unwrap_or_default();
    let row = |topic: &Topic| {
        let (order, token) = (setting(topic, "order"), setting(topic, "token"));
        let messages = format!("{} messages", topic.messages);
        [topic.name.clone(), format!("order={order}"), format!("token={token}"), messages]
    };
    let rows: Vec<_> = topics.iter().map(row).collect();
    Ok(output.table(&rows, 2, |_column, _cell| None)?)
}

fn show_flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "topics show",
        "topics show [flags] NAME",
        "Shows a topic's settings, and how much of it the agent retains.",
    ))))
    .mixed()
}

fn show(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let (name, format) = (the_name(parsed)?, Format::of(parsed)?);
    let topics = call(parsed, "listing topics", &ListTopics)?;
    let Some(topic) = topics.iter().find(|topic| topic.name == name) else {
        return Err(Failure::mendable(
            format!("There is no topic '{name}'."),
            "Run 'thane topics' to list the topics.",
        ));
    };
    if format == Format::Json {
        return Ok(output.line(&as_json(&TopicEntry::of(topic))?)?);
    }
    let mut rows: Vec<_> = topic.settings.iter().map(|(name, value)| [name.clone(), value.clone()]).collect();
    rows.push(["defined by".to_owned(), topic.by.clone()]);
    rows.push(["messages".to_owned(), topic.messages.to_string()]);
    rows.push(["bytes".to_owned(), topic.bytes.to_string()]);
    rows.push(["waiting for earlier ones".to_owned(), topic.waiting.to_string()]);
    Ok(output.table(&rows, 2, |_column, _cell| None)?)
}

/// Returns the sole argument, which is the name of a topic.
fn the_name(parsed: &Parsed) -> Result<&str, Failure> {
    match parsed.args() {
        [name] => Ok(name),
        _ => Err(Failure::Usage("Expected one topic name.")),
    }
}
