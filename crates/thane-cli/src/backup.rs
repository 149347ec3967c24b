//! `thane backup`: saves, inspects and restores the data of a cluster.

mod policies;
mod report;
mod target;

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _};
use std::path::Path;

use thane::ErrorCode;
use thane_api::backup::{RESTORE_WARNING, Summary};
use thane_api::client::{Client, RpcError};
use thane_api::documents::backup::RestoreDocument;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{RestoreBackup, RestoreReport, SaveBackup, UploadBackup};

use self::target::Target;
use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::{Format, with_format};
use super::progress::Progress;
use super::signed_change::{key_file, refuse, warn, with_operator_key};
use super::{Command, remedy};

thane_term::flags! {
    STALE: bool = "stale",
    FORCE: bool = "force",
    ONLY: [String] = "only",
    ABOVE: i64 = "above",
}

/// The size of one part of an upload.
const PART_BYTES: u64 = 1 << 20;
/// The file name that means standard input or output.
const STANDARD: &str = "-";

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(inspect_flags, inspect),
    Command::new(restore_flags, restore),
    Command::new(save_flags, save),
];

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "backup [flags] COMMAND",
        "Save, inspect and restore backups of a cluster",
        "A backup is one file with a cluster's consistent keys, its store, the shared keys, its \
         topics, its external services, its prepared queries, and its policies and tokens.",
    )))
    .example("thane backup save nightly.backup")
}

fn file_name(parsed: &Parsed) -> Result<&str, Failure> {
    match parsed.args() {
        [name] if !name.is_empty() => Ok(name),
        _ => Err(Failure::Usage("Specify exactly one file.")),
    }
}

fn save_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "backup save [flags] FILE|-",
        "Write a backup to a file",
        "Saves the consistent keys at a single revision, the store, the shared keys, the topics with their history, \
         and the external\n\
         services. The cluster keeps running. FILE is replaced only after the new backup has been \
         verified, and only its\n\
         owner can read it. With -, the backup goes to standard output.",
    )))
    .mixed()
    .flag(
        STALE,
        "Save the data that this agent has, even if it is cut off or the voters have no quorum.",
    )
    .flag(
        FORCE,
        "Replace FILE even if the new backup seems to be of an empty or different cluster.",
    )
    .example("thane backup save nightly.backup")
}

fn save(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let name = file_name(parsed)?;
    let format = Format::of(parsed)?;
    if name == STANDARD {
        if io::stdout().is_terminal() {
            return Err(Failure::with_hint(
                "A backup is binary data.",
                "Redirect the output, or name a file.",
            ));
        }
        let closed = |error| {
            Failure::new(format!(
                "Cannot write the backup to standard output: {error}"
            ))
        };
        return download(parsed, |data| output.bytes(data).map_err(closed));
    }
    let unwritable = |error| Failure::new(format!("Cannot write '{name}': {error}"));
    let mut target = Target::create(Path::new(name)).map_err(unwritable)?;
    download(parsed, |data| target.append(data).map_err(unwritable))?;
    let summary = verify(name, target.read_back().map_err(unwritable)?)?;
    // A missing or damaged file has nothing to lose.
    if !parsed[FORCE]
        && let Ok(earlier) = open(name).and_then(|file| verify(name, file))
        && let Some(reason) = summary.discontinuity(&earlier)
    {
        return refuse(
            &format!("the new backup for '{name}' {reason}"),
            "Check that the agent has joined the right cluster. To save its data anyway, name \
             another file or add -force.",
        );
    }
    target.commit().map_err(unwritable)?;
    if format == Format::Text {
        output.line(&format!("Saved and verified '{name}'."))?;
    }
    report::summary(&summary, format, output)
}

fn download(parsed: &Parsed, mut write: impl FnMut(&[u8]) -> CommandResult) -> CommandResult {
    let mut client = connect(parsed)?;
    let request = SaveBackup {
        is_stale: parsed[STALE],
    };
    let progress = Progress::start("Taking a backup");
    loop {
        let part = client.call(&request).or_failed("saving the backup")?;
        write(&part.data)?;
        if part.is_last {
            return Ok(());
        }
        progress.note(&format!("Saving: {}%", part.percent));
    }
}

fn inspect_flags() -> FlagSet {
    with_format(FlagSet::new(
        "backup inspect [flags] FILE|-",
        "Verify a backup and summarize its contents",
        "Verifies the checksums of a backup, and shows what it contains. It needs no agent, and \
         exits with status 1 if the\n\
         file is damaged.",
    ))
    .mixed()
    .example("thane backup inspect nightly.backup")
}

fn inspect(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let name = file_name(parsed)?;
    let format = Format::of(parsed)?;
    report::summary(&verify(name, open(name)?)?, format, output)
}

fn open(name: &str) -> Result<Box<dyn BufRead>, Failure> {
    if name == STANDARD {
        return Ok(Box::new(io::stdin().lock()));
    }
    Ok(Box::new(BufReader::new(
        File::open(name).map_err(|error| unreadable(name, &error))?,
    )))
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::new(format!("Cannot read '{name}': {error}"))
}

fn verify(name: &str, file: impl BufRead) -> Result<Summary, Failure> {
    let _progress = Progress::start("Verifying the backup");
    Summary::read(file).map_err(|error| Failure::new(format!("Error verifying '{name}': {error}")))
}

fn restore_flags() -> FlagSet {
    with_format(with_operator_key(FlagSet::new(
        "backup restore [flags] FILE|-",
        "Load a backup into a running cluster",
        "Returns the consistent keys, the store and the external services to their state in a \
         backup. Later changes are lost.\n\
         Locks that are held stay with their holders, and fencing tokens keep increasing. Missing \
         topics are created, and\n\
         their messages are published again. A damaged file is rejected before anything changes.\n\
         If policies have been deleted or replaced since the backup, the command restores \
         everything else, and fails. With\n\
         -only=operator and the operator key, it signs them again. Revocations are never undone.",
    )))
    .mixed()
    .flag(
        ONLY,
        "Restore only this section: consistent, store, shared, topics, catalog, queries or \
                   operator. Can be repeated.",
    )
    .flag(
        ABOVE,
        "Continue revisions and fencing tokens above this number.",
    )
    .example("thane backup restore nightly.backup")
    .example("thane backup restore -only=consistent nightly.backup")
    .example("thane backup restore -only=operator -operator-key=operator.key nightly.backup")
}

fn restore(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let name = file_name(parsed)?;
    let format = Format::of(parsed)?;
    let request = RestoreBackup {
        only: parsed.comma_separated(ONLY).map(str::to_owned).collect(),
        above: parsed[ABOVE]
            .try_into()
            .map_err(|_negative| Failure::Usage("-above must not be negative."))?,
    };
    // The key alone is no request to grant anything, because it is often in the environment.
    let signs = request.only.iter().any(|it| it == "operator") && !key_file(parsed).is_empty();
    let mut file = open(name)?;
    let result = if signs {
        // Standard input cannot be read twice.
        let mut contents = Vec::new();
        file.read_to_end(&mut contents)
            .map_err(|error| unreadable(name, &error))?;
        match run_restore(parsed, name, &contents[..], &request)? {
            Err(error) if error.code() == Some(ErrorCode::PoliciesDiffer) => {
                let names = policies::sign_again(parsed, &contents)?;
                if format == Format::Text {
                    output.line(&format!("Restored these policies: {}.", names.join(", ")))?;
                }
                // The agent confirms that nothing differs any more.
                run_restore(parsed, name, &contents[..], &request)?
            }
            result => result,
        }
    } else {
        run_restore(parsed, name, file, &request)?
    };
    let (report, activity) = result.map_err(|error| restore_failed(name, &error))?;
    let mut parts = activity.splitn(2, RESTORE_WARNING);
    let summary = parts.next().unwrap_or_default().trim_end();
    if let Some(warning) = parts.next() {
        warn(warning);
    }
    match format {
        Format::Json => output.json(&RestoreDocument::of(report)),
        Format::Text => report::restored(&report, summary, output),
    }
}

/// The report of a restore with the agent's last activity, or the agent's error.
type Restored = Result<(RestoreReport, String), RpcError>;

/// Uploads a file, and waits until the agent has restored it.
fn run_restore(
    parsed: &Parsed,
    name: &str,
    file: impl BufRead,
    request: &RestoreBackup,
) -> Result<Restored, Failure> {
    let mut client = connect(parsed)?;
    let progress = Progress::start("Uploading the backup");
    upload(name, file, &mut client, &progress)?;
    progress.note("Verifying the backup");
    loop {
        let status = match client.call(request) {
            Ok(status) => status,
            Err(error) => return Ok(Err(error)),
        };
        match status.report {
            Some(report) => return Ok(Ok((report, status.activity))),
            None => progress.note(&status.activity),
        }
    }
}

fn upload(
    name: &str,
    mut file: impl BufRead,
    client: &mut Client,
    progress: &Progress,
) -> CommandResult {
    let mut offset = 0;
    loop {
        let mut data = Vec::new();
        let size = (&mut file)
            .take(PART_BYTES)
            .read_to_end(&mut data)
            .map_err(|error| unreadable(name, &error))? as u64;
        client
            .call(&UploadBackup { offset, data })
            .or_failed("uploading the backup")?;
        if size < PART_BYTES {
            return Ok(());
        }
        offset += size;
        progress.note(&format!("Uploading the backup: {} MiB", offset >> 20));
    }
}

fn restore_failed(name: &str, error: &RpcError) -> Failure {
    let message = format!("Error restoring '{name}': {error}");
    if error.code() == Some(ErrorCode::PoliciesDiffer) {
        Failure::new(message)
    } else if error.is_in_doubt() {
        Failure::with_hint(
            message,
            "The cluster may be partly restored. Run the same command again to finish.",
        )
    } else {
        remedy::failure(format!("{message}. Nothing was changed."), error)
    }
}
