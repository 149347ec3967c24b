//! `thane kv`: the replicated key-value store.

mod consistent;
mod export;
mod import;

use std::io::{self, Read as _};
use std::time::Duration;

use super::across::{self, with_cells};
use super::connection::{self, failed, with_connection};
use super::encoding::{Format, as_json, as_json_line, with_format};
use super::interrupt::when_interrupted;
use super::{Command, Failure, Output, Run};
use crate::api::store::{KeyDocument, StoreStatus};
use crate::client::{
    Client, EditAction, KeyEdit, KeyEntry, KeyUpdate, KeyUpdates, KeyValue, KeysStatus, ReadKeys, RpcCommand,
    RpcError, Shared, WatchKeys, WriteKeys,
};
use crate::events::kv::shown;
use crate::exit::Exit;
use crate::goflags::{FlagSet, Parsed};
use crate::output::complain;

/// The timeout of a long poll for updates.
const WAIT: Duration = Duration::from_secs(20);

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[
    Command { name: "count", synopsis: "Add to a counter", flags: count_flags, run: Run::PerCell(count) },
    Command {
        name: "delete",
        synopsis: "Delete a key, or a part of it",
        flags: delete_flags,
        run: Run::PerCell(delete),
    },
    Command {
        name: "export",
        synopsis: "Write keys as JSON, one a line",
        flags: export::flags,
        run: Run::Parsed(export::run),
    },
    Command { name: "get", synopsis: "Print the value of a key", flags: get_flags, run: Run::PerCell(get) },
    Command {
        name: "import",
        synopsis: "Read keys that export has written",
        flags: import::flags,
        run: Run::Parsed(import::run),
    },
    Command { name: "list", synopsis: "List keys", flags: list_flags, run: Run::PerCell(list) },
    Command { name: "put", synopsis: "Give a key a value", flags: put_flags, run: Run::PerCell(put) },
    Command {
        name: "status",
        synopsis: "Show how full the store is, and whether it is complete",
        flags: status_flags,
        run: Run::PerCell(status),
    },
    Command {
        name: "watch",
        synopsis: "Show keys, and then each change to them",
        flags: watch_flags,
        run: Run::Parsed(watch),
    },
];

pub(super) fn flags() -> FlagSet {
    with_format(with_cells(with_shared(with_connection(FlagSet::new(
        "kv",
        "kv [flags] [COMMAND]",
        "A store of keys and values that all members of the cluster have that run Thane. Each of them reads and writes at\n\
         any time, also while it is cut off. Without a command it shows how the store is.",
    )))))
    .example("thane kv put config/color blue")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    if parsed.args().is_empty() { across::each(parsed, output, status) } else { Err(Failure::NothingToDo) }
}

fn with_shared(flags: FlagSet) -> FlagSet {
    flags.bool("shared", false, "Use the small store that all cells share.")
}

/// Connects to the agent, after checking that the flags do not select two stores.
fn connect(parsed: &Parsed) -> Result<Client, Failure> {
    if parsed.bool("shared") && parsed.is_on("consistent") {
        return Err(Failure::Usage("It takes -shared or -consistent, not both."));
    }
    connection::connect(parsed)
}

/// Sends a command to the store selected by the flags.
fn ask<C: RpcCommand>(parsed: &Parsed, client: &mut Client, command: C) -> Result<C::Answer, RpcError>
where
    Shared<C>: RpcCommand<Answer = C::Answer>,
{
    if parsed.bool("shared") { client.call(&Shared(command)) } else { client.call(&command) }
}

/// Adds `-consistent`.
fn with_consistent(flags: FlagSet) -> FlagSet {
    flags.bool(
        "consistent",
        false,
        "The key is one that the voters decide, with one truth for all members, instead of one of the store.",
    )
}

/// Adds `-consistent` and `-stale`.
fn with_consistent_reads(flags: FlagSet) -> FlagSet {
    with_consistent(flags).bool(
        "stale",
        false,
        "With -consistent: answer at once with what this agent has, also without a majority of the voters.",
    )
}

/// Adds `-field` and `-element`.
fn with_part(flags: FlagSet) -> FlagSet {
    flags.string("field", "", "The key is a map, and this field of it is meant.").string(
        "element",
        "",
        "The key is a set, and this element of it is meant.",
    )
}

// ---- get ----

fn get_flags() -> FlagSet {
    with_consistent_reads(with_format(with_cells(with_shared(with_connection(FlagSet::new(
        "kv get",
        "kv get [flags] KEY",
        "Prints the value of a key, and nothing else. If there is no such key, it ends with 1, and a line on standard error.\n\
         A set has an element a line, a map a line FIELD=VALUE for each field.",
    ))))))
    .mixed()
    .string("field", "", "The key is a map: print this field of it alone.")
    .bool("all", false, "Print the other values too, if several were written at the same time; the newest comes first.")
    .bool("raw", false, "Print exactly the bytes of the value, without a line's end behind it.")
    .example("thane kv get config/color")
}

fn get(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let (key, format) = (the_key(parsed)?, Format::of(parsed)?);
    let read = ReadKeys { prefix: key.to_owned(), is_whole: true, ..ReadKeys::default() };
    let found = consistent::read(parsed, &mut connect(parsed)?, read)
        .map_err(|error| failed("reading the key", &error))?;
    let Some(entry) = found.first() else { return Err(Failure::Aside(format!("There is no key '{key}'."))) };
    if format == Format::Json {
        return Ok(output.line(&as_json(&KeyDocument::of(entry))?)?);
    }
    let field = parsed.string("field");
    let text = |value: &KeyValue| match value {
        KeyValue::Map(fields) if !field.is_empty() => fields.get(field).cloned(),
        _ if !field.is_empty() => None,
        value => Some(shown(value)),
    };
    let others: &[KeyValue] = if parsed.bool("all") { &entry.others } else { &[] };
    let mut values = std::iter::once(&entry.value).chain(others).filter_map(text).peekable();
    if values.peek().is_none() {
        return Err(Failure::Aside(format!("'{key}' has no field '{field}'.")));
    }
    for value in values {
        if parsed.bool("raw") {
            output.bytes(&value)?;
        } else {
            output.line_with_bytes("", &value)?;
        }
    }
    Ok(())
}

// ---- put, count, delete ----

fn put_flags() -> FlagSet {
    with_consistent(with_part(with_cells(with_shared(with_connection(FlagSet::new(
        "kv put",
        "kv put [flags] KEY [VALUE|-] [flags]",
        "Gives a key a value, on all members. With - it reads standard input, as it is. What follows the key is the value,\n\
         even if it looks like a flag.",
    ))))))
    .with_payload()
    .string(
        "cas",
        "",
        "Only if the key still has this version, which 'get -format=json' shows; 0: only if there is no such key. Without -consistent only this agent is asked: others may write at the same time.",
    )
    .duration("ttl", "The value ends after so long; a millisecond is the least.")
    .example("thane kv put config/color blue")
    .example("thane kv put -ttl=30s leases/backup web-1")
    .example("thane kv put -element=web-1 hosts")
    .example("thane kv put config/nginx.conf - < nginx.conf")
}

fn put(parsed: &Parsed, _output: &mut Output) -> Result<(), Failure> {
    let [key, rest @ ..] = parsed.args() else { return Err(Failure::Usage("It takes a key and a value.")) };
    let (field, element) = (parsed.string("field"), parsed.string("element"));
    let value = match rest {
        [] if element.is_empty() => return Err(Failure::Usage("It takes a key and a value.")),
        [] => Vec::new(),
        [_] if !element.is_empty() => return Err(Failure::Usage("An element has no value beside it.")),
        [value] if value == "-" => {
            let mut bytes = Vec::new();
            io::stdin()
                .read_to_end(&mut bytes)
                .map_err(|error| Failure::told(format!("Error reading standard input: {error}")))?;
            bytes
        }
        [_] => parsed.arg_bytes(1).to_vec(),
        _ => {
            return Err(Failure::Usage(
                "It takes one key and one value; put quotes around a value with blanks.",
            ));
        }
    };
    let (action, name) = part(field, element, [EditAction::Put, EditAction::PutField, EditAction::Insert])?;
    let expects = match parsed.string("cas") {
        "" => None,
        text => Some(text.parse().map_err(|_error| {
            Failure::mendable(
                format!("'{text}' is no version of a key."),
                "'thane kv get -format=json' shows it.",
            )
        })?),
    };
    let lasts = parsed.duration("ttl").to_std().unwrap_or_default();
    if parsed.is_set("ttl") && lasts < Duration::from_millis(1) {
        return Err(Failure::mendable(
            format!(
                "With -ttl={} '{key}' would end before it is there: nothing is written.",
                parsed.duration("ttl")
            ),
            "Give it a millisecond or more, or no -ttl at all if it is to stay.",
        ));
    }
    let edit = KeyEdit {
        name: name.to_owned(),
        value,
        expects,
        lasts_ms: u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX),
        ..KeyEdit::new(key, action)
    };
    write(parsed, edit).map(drop)
}

/// Selects the action for the whole key, a field or an element, and returns it with the name of the field or element.
fn part<'a>(
    field: &'a str,
    element: &'a str,
    [whole, of_field, of_element]: [EditAction; 3],
) -> Result<(EditAction, &'a str), Failure> {
    match (field, element) {
        ("", "") => Ok((whole, "")),
        (field, "") => Ok((of_field, field)),
        ("", element) => Ok((of_element, element)),
        _ => Err(Failure::Usage("-field is for maps and -element for sets; it takes one of them.")),
    }
}

fn write(parsed: &Parsed, edit: KeyEdit) -> Result<Vec<i64>, Failure> {
    // `kv count` has no `-consistent` flag.
    if edit.action() != Some(EditAction::Count) && parsed.bool("consistent") {
        return consistent::write(parsed, edit).map(|()| Vec::new());
    }
    let written = ask(parsed, &mut connect(parsed)?, WriteKeys { edits: vec![edit] });
    Ok(written.map_err(|error| failed("writing the key", &error))?.sums)
}

fn count_flags() -> FlagSet {
    with_cells(with_shared(with_connection(FlagSet::new(
        "kv count",
        "kv count [flags] KEY",
        "Adds to a counter, and prints its sum. Members may do so at the same time: nothing is lost.",
    ))))
    .mixed()
    .int("by", 1, "How much to add; it may be less than 0.")
    .example("thane kv count deploys")
}

fn count(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let key = the_key(parsed)?.to_owned();
    let edit = KeyEdit { by: parsed.int("by"), ..KeyEdit::new(key, EditAction::Count) };
    let sums = write(parsed, edit)?;
    Ok(output.line(&sums.first().copied().unwrap_or_default().to_string())?)
}

fn delete_flags() -> FlagSet {
    with_consistent(with_part(with_cells(with_shared(with_connection(FlagSet::new(
        "kv delete",
        "kv delete [flags] KEY",
        "Deletes a key on all members, or one field or element of it. If there is none, that is as well.",
    ))))))
    .mixed()
    .example("thane kv delete config/color")
    .example("thane kv delete hosts -element=web-1")
}

fn delete(parsed: &Parsed, _output: &mut Output) -> Result<(), Failure> {
    let key = the_key(parsed)?.to_owned();
    let (field, element) = (parsed.string("field"), parsed.string("element"));
    let (action, name) =
        part(field, element, [EditAction::Delete, EditAction::RemoveField, EditAction::Remove])?;
    let edit = KeyEdit { name: name.to_owned(), ..KeyEdit::new(key, action) };
    write(parsed, edit).map(drop)
}

// ---- list ----

fn list_flags() -> FlagSet {
    with_consistent_reads(with_format(with_cells(with_shared(with_connection(FlagSet::new(
        "kv list",
        "kv list [flags] [PREFIX]",
        "Lists the keys that begin so, or all, one a line.",
    ))))))
    .mixed()
    .bool("values", false, "Print a table with the values.")
    .example("thane kv list config/")
}

fn list(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let (prefix, format) = (the_prefix(parsed)?, Format::of(parsed)?);
    let mut client = connect(parsed)?;
    let mut rows = Vec::new();
    let mut documents = Vec::new();
    for_each_page(parsed, &mut client, prefix, |entries: &[KeyEntry]| {
        match format {
            Format::Json => documents.extend(entries.iter().map(KeyDocument::of)),
            Format::Text if parsed.bool("values") => rows.extend(entries.iter().map(|entry| {
                let value = String::from_utf8_lossy(&shown(&entry.value)).into_owned();
                [entry.key.clone(), value.replace('\n', " ")]
            })),
            Format::Text => {
                let keys: Vec<&str> = entries.iter().map(|entry: &KeyEntry| entry.key.as_str()).collect();
                output.line(&keys.join("\n"))?;
            }
        }
        Ok(())
    })?;
    if format == Format::Json {
        output.line(&as_json(&documents)?)?;
    } else if !rows.is_empty() {
        output.table(&rows, 1, |_column, _cell| None)?;
    }
    Ok(())
}

/// Reads all keys with this prefix, page by page.
fn for_each_page(
    parsed: &Parsed,
    client: &mut Client,
    prefix: &str,
    mut take: impl FnMut(&[KeyEntry]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut after = String::new();
    loop {
        let read = ReadKeys { prefix: prefix.to_owned(), after: after.clone(), ..ReadKeys::default() };
        let entries =
            consistent::read(parsed, client, read).map_err(|error| failed("reading keys", &error))?;
        let Some(last) = entries.last() else { return Ok(()) };
        after.clone_from(&last.key);
        take(&entries)?;
    }
}

// ---- watch ----

fn watch_flags() -> FlagSet {
    with_shared(with_connection(FlagSet::new(
        "kv watch",
        "kv watch [flags] [PREFIX]",
        "Shows the keys that begin so, or all, and then each change to them, until it is interrupted. Of a key that changes\n\
         often, it shows the newest state.",
    )))
    .mixed()
    .bool("only-changes", false, "Leave out what is there at the beginning.")
    .string("format", "text", "How to print: text, or json, one document a line.")
    .example("thane kv watch config/")
}

fn watch(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let (prefix, format) = (the_prefix(parsed)?, Format::of(parsed)?);
    let mut client = connect(parsed)?;
    when_interrupted(Exit::Success, None);
    let (mut number, mut is_shown) = (0, !parsed.bool("only-changes"));
    loop {
        let asked = WatchKeys { prefix: prefix.to_owned(), watch: number, wait_ns: WAIT.as_nanos() as u64 };
        let KeyUpdates { watch, updates } =
            ask(parsed, &mut client, asked).map_err(|error| failed("watching keys", &error))?;
        number = watch;
        let mut lines = Vec::new();
        for update in &updates {
            if is_shown {
                lines.extend(line(update, format)?);
            }
            is_shown |= *update == KeyUpdate::Complete;
        }
        if !lines.is_empty() {
            output.line_with_bytes("", &lines.join(&b'\n'))?;
        }
    }
}

/// Formats an update as a line. The end of the initial entries is shown only in JSON.
fn line(update: &KeyUpdate, format: Format) -> Result<Option<Vec<u8>>, Failure> {
    let document = |document| as_json_line(document).map(|line| Some(line.into_bytes()));
    match (update, format) {
        (KeyUpdate::Is(entry), Format::Json) => document(&KeyDocument::of(entry)),
        (KeyUpdate::Gone(key), Format::Json) => document(&KeyDocument::gone(key)),
        (KeyUpdate::Complete, Format::Json) => Ok(Some(br#"{"complete":true}"#.to_vec())),
        (KeyUpdate::Again, Format::Json) => Ok(Some(br#"{"again":true}"#.to_vec())),
        (KeyUpdate::Is(entry), Format::Text) => {
            let value: Vec<u8> =
                shown(&entry.value).into_iter().map(|it: u8| if it == b'\n' { b' ' } else { it }).collect();
            Ok(Some([entry.key.as_bytes(), b" = ", &value].concat()))
        }
        (KeyUpdate::Gone(key), Format::Text) => Ok(Some(format!("{key} is gone").into_bytes())),
        (KeyUpdate::Complete, Format::Text) => Ok(None),
        (KeyUpdate::Again, Format::Text) => {
            complain("Too much has changed. All that is there follows again; what is not in it is gone.\n");
            Ok(None)
        }
    }
}

// ---- status ----

fn status_flags() -> FlagSet {
    with_format(with_cells(with_shared(with_connection(FlagSet::new(
        "kv status",
        "kv status [flags]",
        "Shows how full the agent's store is, and whether it has all that the others have.",
    )))))
}

fn status(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let format = Format::of(parsed)?;
    let found = ask(parsed, &mut connect(parsed)?, KeysStatus)
        .map_err(|error| failed("asking for the store", &error))?;
    let number = |name: &str| found.get(name).and_then(|it| it.parse::<u64>().ok()).unwrap_or_default();
    if format == Format::Json {
        return Ok(output.line(&as_json(&StoreStatus::of(&found))?)?);
    }
    let state = match (number("complete"), number("to_come"), number("differs")) {
        _ if found.contains_key("stale_seconds") => {
            format!("stale for {} s: the other members are unreachable", number("stale_seconds"))
        }
        (0, 0, _) => "not compared with another member yet".to_owned(),
        (0, to_come, _) => format!("about {to_come} keys are still to come"),
        (_, _, 0 | 1) => "complete".to_owned(),
        (.., seconds) => format!("others have had something else for {seconds} s"),
    };
    let memory = match number("bytes") {
        small @ ..0x10_0000 => format!("{} KiB", small.div_ceil(1 << 10)),
        bytes => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    };
    let mut rows: Vec<[String; 2]> = [
        ["keys", &number("keys").to_string()],
        ["memory", &memory],
        ["state", &state],
        ["conflicts", &number("conflicts").to_string()],
        ["watches", &number("watches").to_string()],
    ]
    .map(|row: [&str; 2]| row.map(str::to_owned))
    .into();
    if number("kept") == 0 {
        rows.push(["disk".to_owned(), "takes nothing; the agent's log says why".to_owned()]);
    }
    Ok(output.table(&rows, 1, |_column, _cell| None)?)
}

/// Returns the sole argument of a command that takes one key.
fn the_key(parsed: &Parsed) -> Result<&str, Failure> {
    match parsed.args() {
        [key] => Ok(key),
        _ => Err(Failure::Usage("It takes one key.")),
    }
}

fn the_prefix(parsed: &Parsed) -> Result<&str, Failure> {
    match parsed.args() {
        [] => Ok(""),
        [prefix] => Ok(prefix),
        _ => Err(Failure::Usage("It takes one beginning of keys, or none.")),
    }
}
