//! `thane operator`: the key that signs policies and tokens.

pub(super) mod checkpoint;

use std::io::{self, Write as _};

use thane::access::{OperatorKey, OperatorPublicKey, Snapshot};
use thane_api::documents::operator::digest_of;
use thane_term::format::counted;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::hostport::error_text;
use thane_term::output::{CommandResult, Failure, Output};

use super::Command;
use super::connection::with_connection;
use super::signed_change::{DRY_RUN, SignedChange, warn, with_operator_key};

thane_term::flags! {
    REVIEWED: str = "reviewed",
}

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(checkpoint::flags, checkpoint::run),
    Command::new(keygen_flags, keygen),
    Command::new(resign_flags, resign),
];

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "operator [flags] COMMAND",
        "Manage the key that signs policies and tokens",
        "An operator key signs the changes that 'thane acl' and 'thane identity' make. Agents have \
         only its public key, so\n\
         no member can forge a token or undo a revocation.",
    ))
    .example("thane operator keygen operator.key")
}

fn keygen_flags() -> FlagSet {
    FlagSet::new(
        "operator keygen FILE",
        "Generate an operator key",
        "Writes a new private key to FILE, which only its owner can read, and prints the public \
         key for the agents'\n\
         operator_public_keys. It never overwrites a file, and needs no agent.",
    )
    .example("thane operator keygen operator.key")
}

fn keygen(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [file] = parsed.args() else {
        return Err(Failure::Usage("Specify exactly one file."));
    };
    let key = OperatorKey::generate()
        .map_err(|error| Failure::new(format!("Error generating a key: {error}")))?;
    create_private(file, &key.to_secret_text()).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::with_hint(
            format!("'{file}' already exists."),
            "Choose another file. The first line of an operator key file has its public key.",
        ),
        _ => Failure::new(format!("Cannot write '{file}': {}", error_text(&error))),
    })?;
    Ok(output.line(&key.public_key().to_string())?)
}

fn create_private(path: &str, text: &str) -> io::Result<()> {
    let mut file = thane::files::private_options()
        .write(true)
        .create_new(true)
        .open(path)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    written.inspect_err(|_incomplete| _ = std::fs::remove_file(path))
}

fn resign_flags() -> FlagSet {
    with_operator_key(FlagSet::new(
        "operator resign [flags]",
        "Sign all policies and tokens with a new operator key",
        "Signs every policy, token, join token and revocation that is in effect with this key, and \
         lists them with their\n\
         previous signer. To replace an operator key, add the new public key to all agents, run \
         this command, and then\n\
         remove the old public key. If the old key was stolen, review the list with -dry-run, and \
         then use -reviewed.",
    ))
    .flag(DRY_RUN, "List the records without changing anything.")
    .flag(
        REVIEWED,
        "The digest that -dry-run printed. Nothing is signed if any record has changed since.",
    )
    .example("thane operator resign -operator-key=new.key")
}

fn resign(parsed: &Parsed, output: &mut Output) -> CommandResult {
    const WHAT: &str = "signing the records";
    let change = SignedChange::begin(parsed, WHAT)?;
    let known = &change.known;
    let own = change.key.public_key();
    let signed = change
        .key
        .resign(known)
        .map_err(|error| Failure::new(format!("Error {WHAT}: {error}")))?;
    let of_others = known
        .records()
        .iter()
        .filter(|record| OperatorPublicKey(*record.signer()) != own);
    let (in_effect, void): (Vec<_>, Vec<_>) =
        of_others.partition(|record| known.is_in_effect(record));
    if !void.is_empty() {
        warn(&format!(
            "skipping {} records whose key is no longer trusted; to keep them, add that key to \
             operator_public_keys again",
            void.len()
        ));
    }
    if signed.is_empty() {
        return Ok(output.line("Every record that is in effect is already signed with this key.")?);
    }
    let digest = digest_of(&in_effect);
    if parsed
        .given(REVIEWED)
        .is_some_and(|reviewed| reviewed != digest)
    {
        return Err(Failure::with_hint(
            "Nothing was signed, because the records differ from those that you reviewed.",
            "Repeat the command with -dry-run and without -reviewed, and review the records and \
             their contents again.",
        ));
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
    output.plain_table(&rows, 1)?;
    let count = counted(signed.len(), "record", "records");
    if parsed[DRY_RUN] {
        output.line(&format!(
            "To sign these records only if they are unchanged, use -reviewed={digest}"
        ))?;
        return Ok(output.line(&format!("Would sign {count}."))?);
    }
    change.ensure_key_is_deployed(parsed, None)?;
    change.submit(Ok(signed))?;
    Ok(output.line(&format!("Signed {count} with the key {own}."))?)
}
