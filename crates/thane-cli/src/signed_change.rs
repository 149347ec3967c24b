//! The steps that `thane acl`, `thane identity` and `thane operator` share: fetch the agent's
//! records, sign a change, and submit it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use thane::Error;
use thane::access::{OperatorKey, OperatorPublicKey, Record, Snapshot};
use thane_api::client::{Client, ConnectError, Remote, RpcError};
use thane_api::doctor::WireForm as _;
use thane_api::doctor::diagnosis::Diagnosis;
use thane_config::document::folder::{FILE_BYTES_MAX, contents};
use thane_term::format::for_terminal;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::hostport::error_text;
use thane_term::output::{CommandResult, Failure, complain};
use thane_term::secret_files::is_readable_by_others;
use thane_wire::rpc::{
    Diagnose, ListIdentityRecords, ListOperatorRecords, OperatorRecordPage, OperatorSubmission,
    Request, ResponseBody, RpcCommand, Stats, SubmitOperatorRecords,
};

use super::connection::{
    OrFailed as _, RPC_ADDR, connect, from_environment, token, try_connect, unconnected,
    with_connection,
};

thane_term::flags! {
    IGNORE_MEMBER: [String] = "ignore-member",
    pub OPERATOR_KEY: str = "operator-key",
    pub DRY_RUN: bool = "dry-run",
}

/// Adds the flags that select the agent and the operator key.
pub fn with_operator_key(flags: FlagSet) -> FlagSet {
    with_key_file(with_connection(flags)).flag(
        IGNORE_MEMBER,
        "Name of a member that may miss the change because it does not trust the operator key.",
    )
}

pub(super) fn with_key_file(flags: FlagSet) -> FlagSet {
    flags.flag(
        OPERATOR_KEY,
        "File with the private operator key. Can also be set with $THANE_OPERATOR_KEY.",
    )
}

/// A change that is being prepared.
pub struct SignedChange {
    pub key: OperatorKey,
    /// The agent's records before the change.
    pub known: Snapshot,
    pub client: Client,
    /// Whether changes are signed, but not submitted.
    pub is_dry_run: bool,
    /// Whether connections authenticate with the key instead of the token.
    uses_key: bool,
    /// Describes the change in error messages.
    what: &'static str,
    /// The warnings of the previous step, which the next step does not repeat.
    warned: Vec<String>,
    /// The cells that the previous step did not reach. `*` stands for all other cells.
    missed_cells: Vec<String>,
}

impl SignedChange {
    pub fn begin(parsed: &Parsed, what: &'static str) -> Result<Self, Failure> {
        let key = read_key(parsed)?;
        let mut client = connect(parsed)?;
        let known = fetch(&mut client, what)?;
        Ok(Self::new(key, known, client, what))
    }

    fn new(key: OperatorKey, known: Snapshot, client: Client, what: &'static str) -> Self {
        Self {
            key,
            known,
            client,
            is_dry_run: false,
            uses_key: false,
            what,
            warned: Vec::new(),
            missed_cells: Vec::new(),
        }
    }

    /// Like [`Self::begin`], but fetches only the records about identities, which need no `acl`
    /// permission.
    pub(super) fn begin_identities(parsed: &Parsed, what: &'static str) -> Result<Self, Failure> {
        let key = read_key(parsed)?;
        let mut client = connect(parsed)?;
        let known = fetch_pages(&mut client, what, |from| ListIdentityRecords { from })?;
        let change = Self {
            is_dry_run: parsed[DRY_RUN],
            ..Self::new(key, known, client, what)
        };
        change.warn_of_other_key();
        Ok(change)
    }

    /// Like [`Self::begin`], for a change to one policy or token.
    pub fn begin_edit(parsed: &Parsed, what: &'static str) -> Result<Self, Failure> {
        Self::begin(parsed, what)?.checked(parsed)
    }

    /// Like [`Self::begin_edit`], but authenticates with the operator key if the agent does not
    /// accept the token.
    pub(super) fn begin_with_any_token(
        parsed: &Parsed,
        what: &'static str,
    ) -> Result<Self, Failure> {
        let key = read_key(parsed)?;
        let refusal = match try_connect(parsed) {
            Ok(mut client) => match fetch(&mut client, what) {
                Ok(known) => return Self::new(key, known, client, what).checked(parsed),
                Err(failure) => failure,
            },
            Err(error @ ConnectError::Refused(_)) => unconnected(&parsed[RPC_ADDR], &error),
            Err(error) => return Err(unconnected(&parsed[RPC_ADDR], &error)),
        };
        let mut client = log_in(parsed, &key).ok_or(refusal)?;
        let known = fetch(&mut client, what)?;
        if !token(parsed).is_empty() {
            warn(
                "the agent does not accept your token for this, so the operator key was used \
                 instead",
            );
        }
        Self {
            uses_key: true,
            ..Self::new(key, known, client, what)
        }
        .checked(parsed)
    }

    fn checked(self, parsed: &Parsed) -> Result<Self, Failure> {
        self.ensure_key_is_deployed(parsed, None)?;
        self.warn_of_other_key();
        Ok(self)
    }

    /// Opens another connection with the same credentials.
    pub(super) fn connect(&self, parsed: &Parsed) -> Result<Client, Failure> {
        self.uses_key
            .then(|| log_in(parsed, &self.key))
            .flatten()
            .map_or_else(|| connect(parsed), Ok)
    }

    /// Warns if the operator key may be about to be replaced.
    fn warn_of_other_key(&self) {
        let known = &self.known;
        let own = self.key.public_key();
        let is_of_other_key =
            |record: &Record| known.trusts(record) && OperatorPublicKey(*record.signer()) != own;
        if known.keys().contains(&own) && known.records().iter().any(is_of_other_key) {
            warn(
                "another operator key is also in use; if it replaces this one, run 'thane operator \
                 resign' with it after this change, and before you remove this key",
            );
        }
    }

    /// While the operator key is being replaced, objects if a live member other than `revoked`
    /// would reject the change.
    pub(super) fn ensure_key_is_deployed(
        &self,
        parsed: &Parsed,
        revoked: Option<&str>,
    ) -> CommandResult {
        let own = self.key.public_key();
        if self.known.keys().len() < 2 || !self.known.keys().contains(&own) {
            return Ok(());
        }
        let own = own.to_string();
        let ignored = &parsed[IGNORE_MEMBER];
        let mut lagging = Vec::new();
        for diagnosis in diagnoses(&mut self.connect(parsed)?) {
            let Diagnosis {
                operator_keys,
                survey,
                ..
            } = match diagnosis {
                Ok(stats) => Diagnosis::from_wire(stats),
                Err(error) => {
                    warn(&format!(
                        "cannot check that all members trust this operator key: {error}"
                    ));
                    continue;
                }
            };
            if survey.skipped > 0 {
                warn(&format!(
                    "{} live members were not checked for this operator key",
                    survey.skipped
                ));
            }
            let without = operator_keys
                .into_iter()
                .filter(|(_, keys)| !keys.is_empty() && !keys.contains(&own));
            lagging.extend(without.map(|(name, _)| name));
        }
        lagging.retain(|name| Some(name.as_str()) != revoked && !ignored.contains(name));
        if lagging.is_empty() {
            return Ok(());
        }
        refuse(
            &format!(
                "these members do not trust this operator key, and reject the change: {}",
                lagging.join(", ")
            ),
            "Add the key to their operator_public_keys, and reload them. To proceed without one, \
             add -ignore-member=NAME.",
        )
    }

    /// Submits the result of signing, and warns about the members and cells that the change has not
    /// reached.
    pub fn submit(mut self, signed: Result<Vec<Record>, Error>) -> CommandResult {
        self.submit_part(signed)
    }

    /// Like [`Self::submit`], for a change with several steps.
    pub(super) fn submit_part(&mut self, signed: Result<Vec<Record>, Error>) -> CommandResult {
        let what = self.what;
        let records = signed.map_err(|error| Failure::new(format!("Error {what}: {error}")))?;
        if self.is_dry_run {
            return Ok(());
        }
        let mut total = OperatorSubmission {
            is_durable: true,
            ..OperatorSubmission::default()
        };
        for page in Record::pages(&records) {
            let records = page
                .iter()
                .map(|record| record.as_bytes().to_vec())
                .collect();
            let done = self
                .client
                .call(&SubmitOperatorRecords { records })
                .or_failed(what)?;
            total.outdated += done.outdated;
            total.missed_cells.extend(done.missed_cells);
            total.is_durable = done.is_durable;
            total.failed_members = done.failed_members;
        }
        if total.outdated > 0 {
            return Err(Failure::with_hint(
                format!(
                    "Error {what}: a concurrent change has replaced {} of the records",
                    total.outdated
                ),
                "Check the result with 'thane acl list' or 'thane identity list', and repeat the \
                 command if necessary.",
            ));
        }
        let gaps = gaps(&total);
        gaps.iter()
            .filter(|gap| !self.warned.contains(gap))
            .for_each(|gap| warn(gap));
        self.warned = gaps;
        self.missed_cells = total.missed_cells.into_keys().collect();
        Ok(())
    }

    /// Returns whether the previous step may not have reached this other cell.
    pub(super) fn has_missed(&self, cell: &str) -> bool {
        self.missed_cells
            .iter()
            .any(|missed| missed == cell || missed == "*")
    }
}

fn log_in(parsed: &Parsed, key: &OperatorKey) -> Option<Client> {
    let mut client = Client::connect(&parsed[RPC_ADDR], "").ok()?;
    client.log_in_with(key).then_some(client)
}

/// Returns the diagnosis of the agent, or of one agent in each cell.
fn diagnoses(client: &mut Client) -> Vec<Result<Stats, RpcError>> {
    let own = client.call(&Diagnose);
    if !own
        .as_ref()
        .is_ok_and(|stats| Diagnosis::from_wire(stats.clone()).cell.has_fleet == Some(true))
    {
        return vec![own];
    }
    let decode = |remote: Remote| match remote.response.body {
        Some(ResponseBody::Diagnosis(stats)) => Ok(stats),
        _ => Err(RpcError::Unexpected),
    };
    let request = Request::from(Diagnose);
    let mut all = Vec::new();
    match client.ask_cells(&request, |_cell, remote| all.push(remote.and_then(decode))) {
        Ok(()) => all,
        Err(error) => vec![own, Err(error)],
    }
}

/// Fetches all of an agent's operator records.
pub fn fetch(client: &mut Client, what: &str) -> Result<Snapshot, Failure> {
    fetch_pages(client, what, |from| ListOperatorRecords { from })
}

fn fetch_pages<C: RpcCommand<Answer = OperatorRecordPage>>(
    client: &mut Client,
    what: &str,
    request: fn(u64) -> C,
) -> Result<Snapshot, Failure> {
    let invalid = |reason: &dyn std::fmt::Display| {
        Failure::new(format!(
            "Error {what}: the agent sent an invalid operator record or key: {reason}"
        ))
    };
    let mut records = BTreeMap::new();
    let mut from = 0;
    loop {
        let page = client.call(&request(from)).or_failed(what)?;
        for encoded in &page.records {
            let record = Record::decode(encoded).map_err(|error| invalid(&error))?;
            records.insert((record.kind().to_owned(), record.id().clone()), record);
        }
        if let Some(next) = page.next.filter(|next| *next > from) {
            from = next;
            continue;
        }
        if page.is_stale {
            warn("the agent is cut off from other members, and may be missing changes");
        }
        let keys: Result<_, Error> = page.keys.iter().map(|key| key.parse()).collect();
        return Ok(Snapshot::new(
            keys.map_err(|error| invalid(&error))?,
            records.into_values().collect(),
        ));
    }
}

/// Returns the path of the operator key, or an empty string.
pub(super) fn key_file(parsed: &Parsed) -> String {
    let default =
        from_environment(&["THANE_OPERATOR_KEY"]).filter(|_| !parsed.is_set(OPERATOR_KEY));
    default.unwrap_or_else(|| parsed[OPERATOR_KEY].to_owned())
}

pub(super) fn read_key(parsed: &Parsed) -> Result<OperatorKey, Failure> {
    let file = &key_file(parsed);
    if file.is_empty() {
        return Err(Failure::Usage(
            "This command requires -operator-key or THANE_OPERATOR_KEY.",
        ));
    }
    let key = read_text(file)?
        .parse()
        .map_err(|error| Failure::new(format!("Cannot use '{file}': {error}")))?;
    if is_readable_by_others(Path::new(file)) {
        warn(&format!(
            "every user of this machine can read the operator key; run: chmod 600 {file}"
        ));
    }
    Ok(key)
}

/// Reads a text file, or standard input if `file` is `-`.
pub fn read_text(file: &str) -> Result<String, Failure> {
    let unreadable = |reason: String| Failure::new(format!("Cannot read '{file}': {reason}"));
    let bytes = if file == "-" {
        read_stdin()
    } else {
        contents(Path::new(file), FILE_BYTES_MAX)
    };
    let bytes = bytes.map_err(|error| unreadable(error_text(&error)))?;
    Ok(thane_wire::text::decode(&bytes)
        .map_err(|error| unreadable(error.to_string()))?
        .into_owned())
}

fn read_stdin() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = io::stdin()
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if read as u64 > FILE_BYTES_MAX {
        Err(ErrorKind::FileTooLarge.into())
    } else {
        Ok(bytes)
    }
}

/// Describes where a change has not arrived yet.
fn gaps(submission: &OperatorSubmission) -> Vec<String> {
    let mut gaps = Vec::new();
    if !submission.is_durable {
        gaps.push(
            "the agent has no data directory, so the change is lost unless a member that has one \
             receives it"
                .to_owned(),
        );
    }
    if !submission.failed_members.is_empty() {
        let members = submission.failed_members.join(", ");
        gaps.push(format!(
            "these members have failed, and apply the change only when they return: {members}"
        ));
    }
    let cells = submission.missed_cells.iter();
    gaps.extend(
        cells.map(|(cell, reason)| {
            format!("the cell '{cell}' does not have the change yet: {reason}")
        }),
    );
    gaps
}

pub fn warn(text: &str) {
    complain(&format!("Warning: {}\n", for_terminal(text)));
}

/// Refuses a change that would do more than the operator has asked for.
pub(super) fn refuse(risk: &str, remedy: &str) -> CommandResult {
    let problem = format!("Nothing was changed, because {risk}.");
    Err(Failure::with_hint(problem, remedy))
}
