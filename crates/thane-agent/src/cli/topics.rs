//! `thane topics`: creates, lists and deletes topics, and manages the keys of their publishers.

use std::collections::BTreeMap;

use super::across::{self, with_cells};
use super::connection::{call, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::{Command, Failure, Output, Run, member_keys};
use crate::api::topics::TopicEntry;
use crate::client::{CreateTopic, DeleteTopic, ListTopics, Topic};
use crate::goflags::{FlagSet, Parsed};

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[
    Command { name: "create", synopsis: "Define a topic", flags: create_flags, run: Run::PerCell(create) },
    Command {
        name: "delete",
        synopsis: "Delete a topic and its messages, on all members",
        flags: delete_flags,
        run: Run::PerCell(delete),
    },
    Command {
        name: "distrust",
        synopsis: "Take no messages any more that are signed with a key",
        flags: member_keys::distrust_flags,
        run: Run::Parsed(member_keys::distrust),
    },
    Command {
        name: "keys",
        synopsis: "List the keys that members sign messages with",
        flags: member_keys::keys_flags,
        run: Run::Parsed(member_keys::keys),
    },
    Command { name: "list", synopsis: "List the topics", flags: list_flags, run: Run::PerCell(list) },
    Command {
        name: "renew-key",
        synopsis: "Give this agent's member a new key",
        flags: member_keys::renew_flags,
        run: Run::Parsed(member_keys::renew),
    },
    Command {
        name: "show",
        synopsis: "Show the settings of a topic, and what is kept of it",
        flags: show_flags,
        run: Run::PerCell(show),
    },
    Command {
        name: "trust",
        synopsis: "Take messages that are signed with a new key of a member",
        flags: member_keys::trust_flags,
        run: Run::Parsed(member_keys::trust),
    },
];

pub(super) fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "topics",
        "topics [flags] [COMMAND]",
        "Topics are named streams of messages, for all members of the cluster that run Thane. Without a command it\n\
         lists them. 'thane publish' sends messages, 'thane subscribe' shows them.",
    ))))
    .example("thane topics create deploys -order=causal")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    if parsed.args().is_empty() { across::each(parsed, output, list) } else { Err(Failure::NothingToDo) }
}

fn create_flags() -> FlagSet {
    with_cells(with_connection(FlagSet::new(
        "topics create",
        "topics create [flags] NAME",
        "Defines a topic on all members. If it is there with the same settings, that is as well.",
    )))
    .mixed()
    .string("order", "sender", "What comes first: none, sender (each member's in its order), causal, or total (one order for all).")
    .string(
        "token",
        "hash",
        "What members check: none, hash (no damage), hmac (from a member; needs an encrypted cluster), or ed25519 (which one).",
    )
    .string("authority", "required", "With order=total: whether messages need the voters (required) or can go out without an order (preferred).")
    .string("start", "committed", "With order=total: when others get a message: when it is ordered (committed), or at once (optimistic).")
    .string("shard", "topic", "With order=total and several groups of voters: what has one order: topic, sender or key.")
    .string("stop", "auto", "The rule that ends gossip of a message; auto takes one that suits its size.")
    .int("keep", 10_000, "How many messages stay for those who come later.")
    .int("keep-bytes", 16 << 20, "How many bytes of them stay.")
    .duration("keep-age", "How long they stay. Default 24h.")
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
    Ok(output.line(&format!("Topic '{name}' is there."))?)
}

fn delete_flags() -> FlagSet {
    with_cells(with_connection(FlagSet::new(
        "topics delete",
        "topics delete [flags] NAME",
        "Deletes a topic with its messages, on all members.",
    )))
    .mixed()
}

fn delete(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let name = the_name(parsed)?;
    call(parsed, "deleting the topic", &DeleteTopic { name: name.to_owned() })?;
    Ok(output.line(&format!("Topic '{name}' is gone."))?)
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
        "Shows the settings of a topic, and what the agent keeps of it.",
    ))))
    .mixed()
}

fn show(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let (name, format) = (the_name(parsed)?, Format::of(parsed)?);
    let topics = call(parsed, "listing topics", &ListTopics)?;
    let Some(topic) = topics.iter().find(|topic| topic.name == name) else {
        return Err(Failure::mendable(format!("There is no topic '{name}'."), "'thane topics' lists them."));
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
        _ => Err(Failure::Usage("It takes the name of one topic.")),
    }
}
