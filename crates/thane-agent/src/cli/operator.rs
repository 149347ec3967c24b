//! `thane operator`: the key that signs policies and tokens.

pub(super) mod checkpoint;

use std::fs::OpenOptions;
use std::io::{self, Write as _};

use thane::access::{OperatorKey, OperatorPublicKey, Snapshot};

use super::connection::with_connection;
use super::signed_change::{SignedChange, warn, with_operator_key};
use super::{Command, Failure, Output, Run};
use crate::goflags::{FlagSet, Parsed};
use crate::hostport::error_text;

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "checkpoint",
        synopsis: "Forget expired tokens, old revocations and deleted policies",
        flags: checkpoint::flags,
        run: Run::Parsed(checkpoint::run),
    },
    Command {
        name: "keygen",
        synopsis: "Generate an operator key",
        flags: keygen_flags,
        run: Run::Parsed(keygen),
    },
    Command {
        name: "resign",
        synopsis: "Sign all policies and tokens with a new operator key",
        flags: resign_flags,
        run: Run::Parsed(resign),
    },
];

pub(super) fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "operator",
        "operator [flags] COMMAND",
        "An operator key signs the changes that 'thane acl' and 'thane identity' make. Agents have only its public key, so\n\
         no member can forge a token or undo a revocation.",
    ))
    .example("thane operator keygen operator.key")
}

pub(super) fn run(_parsed: &Parsed, _output: &mut Output) -> Result<(), Failure> {
    Err(Failure::NothingToDo)
}

fn keygen_flags() -> FlagSet {
    FlagSet::new(
        "operator keygen",
        "operator keygen FILE",
        "Writes a new private key to FILE, which only its owner can read, and prints the public key for the agents'\n\
         operator_public_keys. It never overwrites a file, and needs no agent.",
    )
    .example("thane operator keygen operator.key")
}

fn keygen(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let [file] = parsed.args() else { return Err(Failure::Usage("Specify exactly one file.")) };
    let key =
        OperatorKey::generate().map_err(|error| Failure::told(format!("Error generating a key: {error}")))?;
    create_private(file, &key.to_secret_text()).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::mendable(
            format!("'{file}' already exists."),
            "Choose another file. The first line of an operator key file has its public key.",
        ),
        _ => Failure::told(format!("Cannot write '{file}': {}", error_text(&error))),
    })?;
    Ok(output.line(&key.public_key().to_string())?)
}

fn create_private(path: &str, text: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create_new(true).open(path)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_incomplete| _ = std::fs::remove_file(path))
}

fn resign_flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "operator resign",
        "operator resign [flags]",
        "Signs every policy, token, join token and revocation that is in effect with this key, and lists them with their\n\
         previous signer. To replace an operator key, add the new public key to all agents, run this command, and then\n\
         remove the old public key. If the old key was stolen, review the list with -dry-run first.",
    ))
    .bool("dry-run", false, "List the records without changing anything.")
    .example("thane operator resign -operator-key=new.key")
}

fn resign(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    const WHAT: &str = "signing the records";
    let change = SignedChange::begin(parsed, WHAT)?;
    let (known, own) = (&change.known, change.key.public_key());
    let signed = change.key.resign(known).map_err(|error| Failure::told(format!("Error {WHAT}: {error}")))?;
    let of_others = known.records().iter().filter(|record| OperatorPublicKey(*record.signer()) != own);
    let (in_effect, void): (Vec<_>, Vec<_>) = of_others.partition(|record| known.is_in_effect(record));
    if !void.is_empty() {
        warn(&format!(
            "skipping {} records whose key is no longer trusted; to keep them, add that key to operator_public_keys again",
            void.len()
        ));
    }
    if signed.is_empty() {
        return Ok(output.line("Every record that is in effect is already signed with this key.")?);
    }
    let mut rows: Vec<_> = in_effect
        .into_iter()
        .map(|record| {
            [
                record.kind().to_owned(),
                Snapshot::name_in(record),
                OperatorPublicKey(*record.signer()).to_string(),
            ]
        })
        .collect();
    rows.sort_unstable();
    rows.insert(0, ["kind", "name", "previous signer"].map(str::to_owned));
    output.table(&rows, 1, |_column, _cell| None)?;
    let count = if signed.len() == 1 { "1 record".to_owned() } else { format!("{} records", signed.len()) };
    if parsed.bool("dry-run") {
        return Ok(output.line(&format!("Would sign {count}."))?);
    }
    change.submit(Ok(signed))?;
    Ok(output.line(&format!("Signed {count} with the key {own}."))?)
}
