//! `thane kv`: the keys of the store, and the consistent keys.

pub mod consistent;
mod export;
mod import;
pub(crate) mod space;
mod transfer;

use std::io::{self, Read as _};
use std::path::Path;
use std::time::Duration;

use thane::{ErrorKind, milliseconds};
use thane_api::client::{Client, RpcError};
use thane_api::documents::store::{KeyDocument, StoreStatus, shown};
use thane_api::key_space::KeySpace;
use thane_term::exit::Exit;
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output, advise, complain};
use thane_wire::rpc::{
    ConsistentKeysStatus, DELETE_TREE, EditAction, ExportKeys, KeyEdit, KeyEntry, KeyUpdate,
    KeyUpdates, KeyValue, KeysStatus,
};

pub use self::import::consul_value;
use self::space::{Keys, with_spaces};
use super::Command;
use super::connection::{OrFailed as _, warn_if_stale, with_connection};
use super::encoding::{FORMAT, Format, as_json_line, with_format};
use super::fan_out::{self, with_cells};
use super::interrupt::when_interrupted;

thane_term::flags! {
    SHARED: bool = "shared",
    STALE: bool = "stale",
    FIELD: str = "field",
    ELEMENT: str = "element",
    ALL: bool = "all",
    pub(crate) RAW: bool = "raw",
    CAS: str = "cas",
    LOCAL_CAS: str = "local-cas",
    FILE: str = "file",
    TTL: GoDuration = "ttl",
    BY: i64 = "by",
    RECURSE: bool = "recurse",
    FORCE: bool = "force",
    VALUES: bool = "values",
    ONLY_CHANGES: bool = "only-changes",
}

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::per_cell(count_flags, count),
    Command::per_cell(delete_flags, delete),
    Command::new(export::flags, export::run),
    Command::per_cell(get_flags, get),
    Command::new(import::flags, import::run),
    Command::per_cell(list_flags, list),
    Command::new(transfer::flags, transfer::run),
    Command::per_cell(put_flags, put),
    Command::per_cell(status_flags, status),
    Command::new(watch_flags, watch),
];

pub fn flags() -> FlagSet {
    with_format(with_cells(with_space(with_connection(FlagSet::new(
        "kv [flags] [COMMAND]",
        "Read and write the key-value store",
        "Reads and writes keys. The agent's kv setting selects the key space: the store, which \
         every member can write even during a partition, or the consistent keys, which the voters \
         replicate. The default is the store, but 'thane init -voters' and -dev select the consistent \
         keys. Without a command, shows the status.",
    )))))
    .example("thane kv put config/color blue")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed.args().is_empty() {
        fan_out::each(parsed, output, status)
    } else {
        Err(Failure::NothingToDo)
    }
}

/// Adds the flags that select a key space.
fn with_space(flags: FlagSet) -> FlagSet {
    with_spaces(flags).flag(SHARED, "Use the small store that all cells share.")
}

/// Returns the key space that the agent serves at `/v1/kv`, or `None` if it serves no HTTP. The
/// caller must be allowed to read the keys that start with `prefix`.
pub fn consul_space(client: &mut Client, prefix: &str) -> Result<Option<KeySpace>, RpcError> {
    // Every page of an export names the key space, even a page without keys.
    let mut probe = |space: KeySpace| {
        let prefix = format!("{prefix}{}", char::MAX);
        client.call(&ExportKeys {
            space: space.name().to_owned(),
            prefix,
            ..ExportKeys::default()
        })
    };
    let page = match probe(KeySpace::Store) {
        Err(RpcError::Agent(error))
            if error.kind() == ErrorKind::Disabled && error.code().is_none() =>
        {
            probe(KeySpace::Consistent)
        }
        page => page,
    };
    Ok(KeySpace::named(&page?.consul_space))
}

fn with_stale(flags: FlagSet) -> FlagSet {
    flags.flag(
        STALE,
        "For consistent keys: use this agent's local copy, even without a quorum.",
    )
}

/// Adds `-field` and `-element`.
fn with_part(flags: FlagSet) -> FlagSet {
    flags
        .flag(FIELD, "Treat the key as a map, and operate on this field.")
        .flag(
            ELEMENT,
            "Treat the key as a set, and operate on this element.",
        )
}

// ---- get ----

fn get_flags() -> FlagSet {
    with_stale(with_format(with_cells(with_space(with_connection(FlagSet::new(
        "kv get [flags] KEY", "Print the value of a key",
        "Prints the value of a key, and nothing else. A set is printed as one element per line, \
         and a map as one FIELD=VALUE per line. If the key does not exist, prints a message on \
         standard error and exits with status 1.",
    ))))))
    .mixed()
    .flag(FIELD, "Treat the key as a map, and print only this field.")
    .flag(ALL, "Print all concurrently written values, newest first.")
    .flag(RAW, "Print the exact bytes of the value, without a trailing newline.")
    .example("thane kv get config/color")
}

fn get(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let key = the_key(parsed)?;
    let format = Format::of(parsed)?;
    let mut keys = Keys::connect(parsed, "reading the key")?;
    let found = keys.get(key).or_failed("reading the key")?;
    warn_if_stale(&keys.client);
    let Some(entry) = &found else {
        let hint = keys
            .hint(key, true)
            .map_or_default(|hint| format!("\n{hint}"));
        return Err(Failure::Aside(format!("There is no key '{key}'.{hint}")));
    };
    if format == Format::Json {
        return output.json(&KeyDocument::of(entry));
    }
    let field = &parsed[FIELD];
    let others: &[KeyValue] = if parsed[ALL] { &entry.others } else { &[] };
    let mut values = std::iter::once(&entry.value)
        .chain(others)
        .filter_map(|value| match value {
            KeyValue::Map(fields) if !field.is_empty() => fields.get(field).cloned(),
            _ if !field.is_empty() => None,
            value => Some(shown(value)),
        })
        .peekable();
    if values.peek().is_none() {
        return Err(Failure::Aside(format!("'{key}' has no field '{field}'.")));
    }
    for value in values {
        if parsed[RAW] {
            output.bytes(&value)?;
        } else {
            output.line_with_bytes("", &value)?;
        }
    }
    Ok(())
}

// ---- put, count, delete ----

fn put_flags() -> FlagSet {
    with_part(with_cells(with_space(with_connection(FlagSet::new(
        "kv put [flags] KEY [VALUE|-] [flags]",
        "Set the value of a key",
        "Sets the value of a key on all members. If the value is -, it is read verbatim from \
         standard input. Put -- before a value that spells one of the flags.",
    )))))
    .with_payload()
    .flag(
        CAS,
        "Write only if the key still has this version, as shown by 'get -format=json'; 0 means \
         that the key must not exist. Only consistent keys support this.",
    )
    .flag(
        LOCAL_CAS,
        "Like -cas, for the store. Only this agent's copy is compared, so a write on another \
         member can succeed too.",
    )
    .flag(FILE, "Read the value from this file.")
    .flag(
        TTL,
        "Expire the value after this duration. The minimum is 1ms.",
    )
    .example("thane kv put config/color blue")
    .example("thane kv put -ttl=30s leases/backup web-1")
    .example("thane kv put -element=web-1 hosts")
    .example("thane kv put -file=nginx.conf config/nginx.conf")
}

fn put(parsed: &Parsed, _output: &mut Output) -> CommandResult {
    let [key, rest @ ..] = parsed.args() else {
        return Err(Failure::Usage("Expected a key and a value."));
    };
    let field = &parsed[FIELD];
    let element = &parsed[ELEMENT];
    let file = &parsed[FILE];
    let value = match rest {
        [] if parsed.is_set(FILE) && element.is_empty() => std::fs::read(file)
            .map_err(|error| Failure::new(format!("Cannot read '{file}': {error}")))?,
        _ if parsed.is_set(FILE) => {
            return Err(Failure::Usage(
                "-file cannot be combined with a value or -element.",
            ));
        }
        [] if element.is_empty() => return Err(Failure::Usage("Expected a key and a value.")),
        [] => Vec::new(),
        [_] if !element.is_empty() => {
            return Err(Failure::Usage("-element cannot be combined with a value."));
        }
        [value] if value == "-" => {
            let mut bytes = Vec::new();
            io::stdin()
                .read_to_end(&mut bytes)
                .map_err(|error| Failure::new(format!("Error reading standard input: {error}")))?;
            bytes
        }
        [value] => {
            // Consul reads such a file, but here the argument has always been the value itself.
            if let Some(file) = value
                .strip_prefix('@')
                .filter(|file| Path::new(file).is_file())
            {
                complain(&format!(
                    "Warning: the value is the text '{value}'. To store the file's contents, put \
                     -file={file} before the key.\n"
                ));
            }
            parsed.arg_bytes(1).to_vec()
        }
        _ => {
            return Err(Failure::Usage(
                "Expected one key and one value; quote a value that contains spaces.",
            ));
        }
    };
    let (action, name) = part(
        field,
        element,
        [EditAction::Put, EditAction::PutField, EditAction::Insert],
    )?;
    // An empty version is most often an unset variable, and must not make the write unconditional.
    let expects = match (parsed.given(CAS), parsed.given(LOCAL_CAS)) {
        (None, None) => None,
        (Some(_), Some(_)) => {
            return Err(Failure::Usage(
                "-cas and -local-cas cannot be used together.",
            ));
        }
        (Some(text), None) | (None, Some(text)) => Some(text.parse().map_err(|_error| {
            Failure::with_hint(
                format!("'{text}' is not a valid key version."),
                "Run 'thane kv get -format=json' to see the current version.",
            )
        })?),
    };
    let lasts = parsed[TTL].to_std().unwrap_or_default();
    if parsed.is_set(TTL) && lasts < Duration::from_millis(1) {
        return Err(Failure::with_hint(
            format!(
                "With -ttl={}, '{key}' would expire immediately; nothing was written.",
                parsed[TTL]
            ),
            "Use a -ttl of at least 1ms, or omit it to keep the key indefinitely.",
        ));
    }
    let edit = KeyEdit {
        name: name.to_owned(),
        value,
        expects,
        is_local: parsed.is_set(LOCAL_CAS).then_some(true),
        lasts_ms: milliseconds(lasts),
        ..KeyEdit::new(key, action)
    };
    write(parsed, edit).map(drop)
}

/// Selects the action for the whole key, a field or an element, and returns it with the name of the
/// field or element.
fn part<'a>(
    field: &'a str,
    element: &'a str,
    [whole, of_field, of_element]: [EditAction; 3],
) -> Result<(EditAction, &'a str), Failure> {
    match (field, element) {
        ("", "") => Ok((whole, "")),
        (field, "") => Ok((of_field, field)),
        ("", element) => Ok((of_element, element)),
        _ => Err(Failure::Usage(
            "-field (for maps) and -element (for sets) cannot be used together.",
        )),
    }
}

/// Applies an edit, and returns the connection and the counter's total.
fn write(parsed: &Parsed, edit: KeyEdit) -> Result<(Keys, Option<i64>), Failure> {
    let mut keys = Keys::connect(parsed, "writing the key")?;
    let is_plain = matches!(
        edit.action(),
        Some(EditAction::Put | EditAction::Delete) | None
    ) && edit.lasts_ms == 0;
    if keys.is_consistent() && !is_plain {
        return Err(Failure::with_hint(
            "A consistent key holds a single value and cannot expire.",
            "Counters, sets, maps and -ttl are available only in the store; select it with -store.",
        ));
    }
    let is_put = is_plain && edit.action() == Some(EditAction::Put);
    let sums = keys.write(vec![edit]).or_failed("writing the key")?;
    if is_put && keys.is_hidden_from_http {
        advise(
            "this key is in the store, but the agent's /v1/kv serves the consistent keys. Add \
             -consistent to write there, or -store to hide this note.",
        );
    }
    Ok((keys, sums.first().copied()))
}

fn count_flags() -> FlagSet {
    with_cells(with_space(with_connection(FlagSet::new(
        "kv count [flags] KEY",
        "Add to a counter",
        "Adds to a counter and prints its new value. Concurrent additions from different members \
         are never lost.",
    ))))
    .mixed()
    .flag_or(BY, 1, "Amount to add, which may be negative.")
    .example("thane kv count deploys")
}

fn count(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let key = the_key(parsed)?.to_owned();
    let edit = KeyEdit {
        by: parsed[BY],
        ..KeyEdit::new(key, EditAction::Count)
    };
    let (_, sum) = write(parsed, edit)?;
    Ok(output.line(&sum.unwrap_or_default().to_string())?)
}

fn delete_flags() -> FlagSet {
    with_part(with_cells(with_space(with_connection(FlagSet::new(
        "kv delete [flags] KEY",
        "Delete a key, or one of its fields or elements",
        "Deletes a key, or one of its fields or elements, on all members. Deleting a key that does \
         not exist is not an error.",
    )))))
    .mixed()
    .flag(
        RECURSE,
        "Delete all keys that start with KEY. Consistent keys are deleted atomically.",
    )
    .flag(
        FORCE,
        "Allow -recurse with an empty KEY, which deletes every key.",
    )
    .example("thane kv delete config/color")
    .example("thane kv delete -recurse config/")
    .example("thane kv delete hosts -element=web-1")
}

fn delete(parsed: &Parsed, _output: &mut Output) -> CommandResult {
    let key = the_key(parsed)?.to_owned();
    let field = &parsed[FIELD];
    let element = &parsed[ELEMENT];
    let (action, name) = part(
        field,
        element,
        [
            EditAction::Delete,
            EditAction::RemoveField,
            EditAction::Remove,
        ],
    )?;
    let mut edit = KeyEdit {
        name: name.to_owned(),
        ..KeyEdit::new(&key, action)
    };
    let is_tree = parsed[RECURSE];
    if is_tree {
        if action != EditAction::Delete {
            return Err(Failure::Usage(
                "-recurse cannot be combined with -field or -element.",
            ));
        }
        // An empty prefix is most often an unset variable.
        if key.is_empty() && !parsed[FORCE] {
            return Err(Failure::with_hint(
                "An empty prefix matches every key; nothing was deleted.",
                "To delete all keys, add -force.",
            ));
        }
        DELETE_TREE.clone_into(&mut edit.action);
    }
    let (mut keys, _) = write(parsed, edit)?;
    // A user who names the key space already knows that there are two.
    if space::chosen(parsed)?.is_none() {
        keys.print_hint(&key, !is_tree);
    }
    Ok(())
}

// ---- list ----

fn list_flags() -> FlagSet {
    with_stale(with_format(with_cells(with_space(with_connection(
        FlagSet::new(
            "kv list [flags] [PREFIX]",
            "List keys",
            "Lists all keys, or the keys with a prefix, one per line.",
        ),
    )))))
    .mixed()
    .flag(VALUES, "Print a table that includes the values.")
    .example("thane kv list config/")
}

fn list(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let prefix = the_prefix(parsed)?;
    let format = Format::of(parsed)?;
    let mut rows = Vec::new();
    let mut documents = Vec::new();
    for_each_page(
        &mut Keys::connect(parsed, "reading keys")?,
        prefix,
        |entries: &[KeyEntry]| {
            match format {
                Format::Json => documents.extend(entries.iter().map(KeyDocument::of)),
                Format::Text if parsed[VALUES] => rows.extend(entries.iter().map(|entry| {
                    let value = String::from_utf8_lossy(&shown(&entry.value)).into_owned();
                    [entry.key.clone(), value.replace('\n', " ")]
                })),
                Format::Text => {
                    let keys: Vec<_> = entries.iter().map(|entry| entry.key.as_str()).collect();
                    output.line(&keys.join("\n"))?;
                }
            }
            Ok(())
        },
    )?;
    if format == Format::Json {
        output.json(&documents)?;
    } else if !rows.is_empty() {
        output.plain_table(&rows, 1)?;
    }
    Ok(())
}

/// Reads all keys with this prefix, page by page. If there are none, reports any in the other key
/// space.
fn for_each_page(
    keys: &mut Keys,
    prefix: &str,
    mut take: impl FnMut(&[KeyEntry]) -> CommandResult,
) -> CommandResult {
    let mut after = String::new();
    loop {
        let entries = keys.page(prefix, &after).or_failed("reading keys")?;
        warn_if_stale(&keys.client);
        let Some(last) = entries.last() else {
            if after.is_empty() {
                keys.print_hint(prefix, false);
            }
            return Ok(());
        };
        after.clone_from(&last.key);
        take(&entries)?;
    }
}

// ---- watch ----

fn watch_flags() -> FlagSet {
    with_stale(with_space(with_connection(FlagSet::new(
        "kv watch [flags] [PREFIX]",
        "Print keys, then follow their changes",
        "Prints all keys, or the keys with a prefix, and then each change to them until it is \
         interrupted. If a key changes rapidly, intermediate values may be skipped. A watch on \
         consistent keys fails if the agent loses the leader.",
    ))))
    .mixed()
    .flag(ONLY_CHANGES, "Print only changes, not the existing keys.")
    .flag_or(
        FORMAT,
        "text",
        "Output format: text, or json (one document per line).",
    )
    .example("thane kv watch config/")
}

fn watch(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let prefix = the_prefix(parsed)?;
    let format = Format::of(parsed)?;
    let mut keys = Keys::connect(parsed, "watching keys")?;
    when_interrupted(Exit::Success, None);
    let mut number = 0;
    let mut is_shown = !parsed[ONLY_CHANGES];
    loop {
        let KeyUpdates { watch, updates } =
            keys.watch(prefix, number).or_failed("watching keys")?;
        if std::mem::replace(&mut number, watch) == 0
            && updates.first() == Some(&KeyUpdate::Complete)
        {
            // The search has its own connection, so that it neither delays the watch nor ends it.
            let mut search = Keys::in_space(parsed, keys.space)?;
            let prefix = prefix.to_owned();
            std::thread::spawn(move || search.print_hint(&prefix, false));
        }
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
            let value: Vec<_> = shown(&entry.value)
                .into_iter()
                .map(|byte| if byte == b'\n' { b' ' } else { byte })
                .collect();
            Ok(Some([entry.key.as_bytes(), b" = ", &value].concat()))
        }
        (KeyUpdate::Gone(key), Format::Text) => Ok(Some(format!("{key} is gone").into_bytes())),
        (KeyUpdate::Complete, Format::Text) => Ok(None),
        (KeyUpdate::Again, Format::Text) => {
            complain(
                "The watch fell too far behind. All current keys follow; any key that is not \
                 listed has been deleted.\n",
            );
            Ok(None)
        }
    }
}

// ---- status ----

fn status_flags() -> FlagSet {
    with_format(with_cells(with_space(with_connection(FlagSet::new(
        "kv status [flags]",
        "Show the key space's size and replication state",
        "Shows the size of the agent's copy of the keys, and whether it is in sync with the other \
         members.",
    )))))
}

fn status(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let what = "getting the store's status";
    let mut keys = Keys::connect_to_diagnose(parsed, what)?;
    let found = if keys.is_consistent() {
        keys.client.call(&ConsistentKeysStatus)
    } else {
        keys.ask_store(KeysStatus)
    };
    let found = found.or_failed(what)?;
    let number = |name: &str| {
        found
            .get(name)
            .and_then(|text| text.parse::<u64>().ok())
            .unwrap_or_default()
    };
    if format == Format::Json {
        return output.json(&StoreStatus::of(&found));
    }
    let state = match (number("complete"), number("to_come"), number("differs")) {
        _ if found.contains_key("stale_seconds") => {
            format!(
                "stale for {} s: the other members are unreachable",
                number("stale_seconds")
            )
        }
        (0, 0, _) => "not yet synchronized with another member".to_owned(),
        (0, to_come, _) => format!("loading; about {to_come} keys remaining"),
        (_, to_come @ 1.., _) => format!("catching up; about {to_come} keys remaining"),
        (_, _, 0 | 1) => "complete".to_owned(),
        (.., seconds) => format!("out of sync with other members for {seconds} s"),
    };
    let size = |name: &str| match number(name) {
        small @ ..0x10_0000 => format!("{} KiB", small.div_ceil(1 << 10)),
        bytes => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    };
    let mut rows: Vec<[String; 2]> = [
        ["keys", &number("keys").to_string()],
        ["memory", &size("bytes")],
        ["state", &state],
        ["conflicts", &number("conflicts").to_string()],
        ["watches", &number("watches").to_string()],
    ]
    .map(|row| row.map(str::to_owned))
    .into();
    if keys.is_consistent() {
        // Only the store has conflicts, and counts its watches.
        rows.truncate(3);
    }
    if found.contains_key("held_bytes") {
        let held = size("held_bytes");
        let text = format!("this agent holds {held}; the rows above describe the voters' copy");
        rows.push(["partial".to_owned(), text]);
    }
    if number("kept") == 0 {
        rows.push([
            "disk".to_owned(),
            "writes are failing; see the agent's log".to_owned(),
        ]);
    }
    Ok(output.plain_table(&rows, 1)?)
}

/// Returns the sole argument of a command that takes one key.
fn the_key(parsed: &Parsed) -> Result<&str, Failure> {
    match parsed.args() {
        [key] => Ok(key),
        _ => Err(Failure::Usage("Expected one key.")),
    }
}

fn the_prefix(parsed: &Parsed) -> Result<&str, Failure> {
    match parsed.args() {
        [] => Ok(""),
        [prefix] => Ok(prefix),
        _ => Err(Failure::Usage("Expected at most one key prefix.")),
    }
}
