//! `thane demo cells`: three cells find each other through one seed without merging, share an event
//! and a key, and then one of them fails.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{
    EditAction, KeyEdit, ListCells, ReadKeys, Request, ResponseBody, Shared, WriteKeys,
};

use super::process::Scratch;
use super::stage::{OrFailed as _, Stage, expect, free_ports, perform};

const CELLS: [&str; 3] = ["eu", "us", "asia"];
/// Three names per cell. The last member of each cell is a database.
const NAMES: [&str; 9] = [
    "ash", "birch", "cedar", "elm", "fir", "hazel", "larch", "maple", "oak",
];
const EVENT_MAX: Duration = Duration::from_secs(40);

pub fn flags() -> FlagSet {
    FlagSet::new(
        "demo cells",
        "Show how separate clusters work together as cells",
        "Demonstrates a fleet of cells: starts nine agents in three cells on 127.0.0.1, sends an \
         event and a key to all of\n\
         them, and kills one cell. Takes about ten seconds and cleans up afterward. Exits with \
         status 0 only if every step\n\
         succeeds.",
    )
}

pub fn run(_parsed: &Parsed, output: &mut Output) -> CommandResult {
    perform(output, story)
}

fn story(scratch: &Scratch, output: &mut Output) -> CommandResult {
    let agents = free_ports(NAMES.len())?;
    let seed = format!("{}:{}", Ipv4Addr::LOCALHOST, agents[0].gossip);
    let stage = &mut Stage::begin_named(scratch, output, &NAMES, &agents, |agent| {
        let role = if agent % 3 == 2 { "db" } else { "web" };
        vec![
            format!("-cell={}", CELLS[agent / 3]),
            format!("-tag=role={role}"),
            format!("-retry-join={seed}"),
        ]
    })?;
    stage.say(
        "Starting nine agents in the cells eu, us and asia. They all use the same seed: ash, \
              in eu.",
    )?;
    stage.wait("find their cells", |stage| {
        let mut lists = stage
            .clients
            .iter_mut()
            .map(|client| client.call(&ListCells::default()).unwrap_or_default());
        Ok(lists.all(|cells| cells.len() == 3 && cells.iter().all(|cell| cell.live == 3)))
    })?;
    stage.say(
        "Each agent lists the three members of its cell, and keeps only a summary of each other \
         cell:",
    )?;
    show_cells(stage)?;

    let refusal = stage.clients[3]
        .join(&[seed], false)
        .err()
        .map_or_default(|it| it.to_string());
    let reason = refusal.trim().rsplit(": ").next().unwrap_or_default();
    let has_own_cell_only = stage.clients[3]
        .members()
        .is_ok_and(|members| members.len() == 3);
    expect(
        !refusal.is_empty() && has_own_cell_only,
        "two cells have merged",
    )?;
    stage.say(&format!(
        "Suppose that elm is told to join ash by mistake. The join is rejected: {reason}."
    ))?;

    send_event(stage)?;
    expect(find_databases(stage)? == 3, "a database is missing")?;
    share_key(stage)?;

    for process in &mut stage.processes[6..] {
        process.kill().or_failed("stop an agent")?;
    }
    stage.say(
        "Killed every agent in asia. The other cells keep working, and commands report the missing \
         cell:",
    )?;
    show_cells(stage)?;
    expect(
        find_databases(stage)? == 2,
        "the remaining cells did not respond",
    )
}

fn show_cells(stage: &mut Stage<'_>) -> CommandResult {
    let cells = stage.clients[0]
        .call(&ListCells { pings: true })
        .or_failed("list the cells")?;
    cells.iter().try_for_each(|it| {
        stage.line(&format!(
            "           {:6}{:13}{}",
            it.name,
            it.status,
            it.contacts.join(", ")
        ))
    })
}

fn send_event(stage: &mut Stage<'_>) -> CommandResult {
    for client in &mut stage.clients {
        client
            .stream_at_once("user:deploy")
            .or_failed("listen for events")?;
    }
    let since = Instant::now();
    let event = Request::Event {
        name: "deploy".to_owned(),
        payload: Some(b"v42".to_vec()),
        coalesce: false,
    };
    stage.clients[0]
        .ask_cells(&event, |_cell, _sent| ())
        .or_failed("send an event")?;
    for client in &mut stage.clients {
        let heard = client
            .next_record(Some(since + EVENT_MAX))
            .or_failed("listen for events")?;
        expect(heard.is_some(), "an agent missed the event")?;
    }
    stage.say(&format!(
        "thane event -all-cells deploy v42: reached all nine agents in {} ms.",
        since.elapsed().as_millis()
    ))
}

/// Searches all cells for databases, and returns how many it found.
fn find_databases(stage: &mut Stage<'_>) -> Result<usize, Failure> {
    let tags = Some([("role".to_owned(), "db".to_owned())].into());
    let request = Request::MembersFiltered {
        tags,
        status: String::new(),
        name: String::new(),
    };
    let mut lines = Vec::new();
    let mut found = 0;
    let asked = stage.clients[0].ask_cells(&request, |cell, answer| {
        match answer.map(|it| it.response.body) {
            Ok(Some(ResponseBody::Members(members))) => {
                found += members.len();
                lines.extend(
                    members
                        .iter()
                        .map(|it| format!("           {cell:6}{}", it.name)),
                );
            }
            Ok(_) => {}
            Err(error) => lines.push(format!("           {cell:6}missed: {error}")),
        }
    });
    asked.or_failed("query the cells")?;
    lines.sort();
    stage.say(&format!(
        "thane members -all-cells -tag role=db:\n{}",
        lines.join("\n")
    ))?;
    Ok(found)
}

fn share_key(stage: &mut Stage<'_>) -> CommandResult {
    let key = "config/color".to_owned();
    let since = Instant::now();
    let read = Shared(ReadKeys {
        prefix: key.clone(),
        is_whole: true,
        ..ReadKeys::default()
    });
    let edits = vec![KeyEdit {
        value: b"blue".to_vec(),
        ..KeyEdit::new(key, EditAction::Put)
    }];
    stage.clients[4]
        .call(&Shared(WriteKeys { edits }))
        .or_failed("write a key")?;
    stage.wait("share a key", |stage| {
        Ok(stage
            .clients
            .iter_mut()
            .all(|it| it.call(&read).is_ok_and(|it| it.len() == 1)))
    })?;
    let seconds = since.elapsed().as_secs_f64();
    stage.say(&format!(
        "thane kv -shared put config/color blue, on fir: reached all nine agents in {seconds:.1} s."
    ))
}
