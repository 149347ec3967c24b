//! Keeps a directory from `thane init` in step with its cluster, so that the cluster can be rebuilt
//! from it.

mod host_file;

use std::fs::File;
use std::path::{self, Path, PathBuf};

use thane::access::{OperatorKey, Record, TokenId, kind};
use thane::identity::JoinToken;
use thane_config::document::{Format, folder};
use thane_term::format::shell_word;
use thane_term::goflags::Parsed;
use thane_term::output::{CommandResult, Failure, complain};

use self::host_file::{HostFile, Settings, reject_other_format, unusable};
use crate::signed_change::{key_file, read_text};

/// The file with the private operator key.
pub const KEY_FILE: &str = "operator.key";
/// The file that sets up the administrator's shell.
pub const ENV_FILE: &str = "env";
const TOKEN_LINE: &str = "export THANE_TOKEN=";

/// Dash does not name the file that it is reading, but has it open. The loop is a single line that
/// ends in a comment, so that it still parses if an editor has saved the file with CRLF.
const FOLLOW_DIRECTORY: &str = concat!(
    "# Prefer the key next to this file, in case the directory was moved or copied.\n",
    r#"for thane_file in /proc/$$/fd/10 /proc/$$/fd/11 /proc/$$/fd/12 "${BASH_SOURCE:-$0}"; do "#,
    r#"thane_file=$(readlink -f -- "$thane_file") || continue; "#,
    r#"if [ -f "${thane_file%/env}/operator.key" ]; then "#,
    "THANE_OPERATOR_KEY=${thane_file%/env}/operator.key; fi; ",
    "done; unset thane_file # Keep this on one line.\n",
);

/// Returns the text of [`ENV_FILE`].
pub fn render_env(secret: &str, key_path: &Path) -> String {
    format!(
        "# The administrator's credentials. Load them into a shell with the command '.', and keep \
         them off the cluster's hosts.\n\
         {TOKEN_LINE}{secret}\n\
         export THANE_OPERATOR_KEY={}\n\
         {FOLLOW_DIRECTORY}\
         unset SERF_RPC_AUTH # It would take precedence over THANE_TOKEN.\n",
        shell_word(key_path)
    )
}

/// The directory that the operator key is in.
pub(crate) struct InitDirectory {
    path: PathBuf,
    /// The files that trust the key.
    hosts: Vec<HostFile>,
    /// The files that trust only other keys.
    strangers: Vec<HostFile>,
    /// The text of [`ENV_FILE`], if that exists.
    env: Option<String>,
    /// Makes concurrent commands take turns.
    _lock: File,
}

impl InitDirectory {
    /// Reads the directory, if it has hosts' files. Call this before the cluster changes, because it
    /// fails on a file that it could not keep current.
    pub(crate) fn open(parsed: &Parsed) -> Result<Option<Self>, Failure> {
        let key_name = key_file(parsed);
        if !Path::new(&key_name).ends_with(KEY_FILE) {
            return Ok(None);
        }
        let key_text = read_text(&key_name)?;
        let unusable_key = |error: &dyn std::fmt::Display| {
            Failure::new(format!("Cannot use '{key_name}': {error}"))
        };
        let key: OperatorKey = key_text.parse().map_err(|error| unusable_key(&error))?;
        let mut path = path::absolute(&key_name).map_err(|error| unusable_key(&error))?;
        let lock = File::open(&path).map_err(|error| unusable_key(&error))?;
        // Some network file systems have no locks.
        _ = lock.lock();
        path.pop();

        let documents = folder::documents(&path).map_err(|error| unusable(&path, error))?;
        let documents = documents
            .iter()
            .filter_map(|it| Some((it, Format::of(it)?)));
        let (toml, others): (Vec<_>, Vec<_>) = documents.partition(|it| it.1 == Format::Toml);
        let mut files = Vec::new();
        for (file, _) in toml {
            files.extend(HostFile::read(file)?);
        }
        if files.is_empty() {
            return Ok(None);
        }
        for (file, format) in others {
            reject_other_format(file, format)?;
        }

        let public_key = key.public_key().to_string();
        let trusts_key = |file: &HostFile| file.public_keys.contains(&public_key);
        let (hosts, strangers) = files.into_iter().partition(trusts_key);
        let env = Some(path.join(ENV_FILE)).filter(|file| file.exists());
        let env = env.map(|file| read_text(&file.to_string_lossy()));
        Ok(Some(Self {
            path,
            hosts,
            strangers,
            env: env.transpose()?,
            _lock: lock,
        }))
    }

    fn token_line(&self) -> Option<&str> {
        let mut lines = self.env.as_ref()?.lines();
        lines.rfind(|line| line.trim_start().starts_with(TOKEN_LINE))
    }

    /// Returns the ID of the token in [`ENV_FILE`].
    pub(crate) fn admin_token(&self) -> Option<TokenId> {
        let (_, secret) = self.token_line()?.split_once('=')?;
        Some(TokenId::of(secret.trim().trim_matches(['"', '\''])))
    }

    pub(crate) fn set_admin_token(&mut self, secret: &str) -> CommandResult {
        // The directory belongs to another cluster.
        if self.hosts.is_empty() {
            return Ok(());
        }
        let path = self.path.join(ENV_FILE);
        let new_line = format!("{TOKEN_LINE}{secret}");
        let text = match (&self.env, self.token_line()) {
            (Some(env), Some(line)) => env.replace(line, &new_line),
            (Some(env), None) => format!("{}\n{new_line}\n", env.trim_end()),
            (None, _) => render_env(secret, &self.path.join(KEY_FILE)),
        };
        let shown = shell_word(&path);
        let text = self.env.insert(text);
        thane::files::replace(&path, text.as_bytes()).map_err(|error| {
            Failure::with_hint(
                format!("Cannot update {shown}: {error}."),
                "Put the new token in that file yourself.",
            )
        })?;
        complain(&format!(
            "Updated the token in {shown}. Load it again with: . {shown}\n"
        ));
        Ok(())
    }

    /// Gives the hosts' files the administrator's token, and the current version of the tokens that
    /// they already have. Later records take precedence.
    pub(crate) fn update_tokens(&mut self, records: &[Record]) -> CommandResult {
        let current = |id: &[u8]| {
            records
                .iter()
                .filter(|record| [kind::TOKEN, kind::REVOKED_TOKEN].contains(&record.kind()))
                .rfind(|record| record.id()[..] == *id)
        };
        let admin = self.admin_token().and_then(|id| current(&id.0));
        self.edit(|Settings { records, .. }| {
            for record in &mut *records {
                if let Some(current) = current(record.id()) {
                    record.clone_from(current);
                }
            }
            let missing = admin.filter(|admin| !records.contains(admin));
            records.extend(missing.cloned());
        })
    }

    /// Replaces the voters, and the seeds if they are the voters' names. `closing` closes the token
    /// of a former voter.
    pub(crate) fn update_voters(
        &mut self,
        voters: &[String],
        closing: Option<&Record>,
    ) -> CommandResult {
        self.edit(|settings| {
            if settings.seeds == settings.voters {
                settings.seeds = voters.to_vec();
            }
            settings.voters = voters.to_vec();
            settings.records.extend(closing.cloned());
        })
    }

    /// Returns the file with the join token for exactly this name, and that token. Fails if the
    /// operator key cannot close that token.
    pub(crate) fn file_of(&self, name: &str) -> Result<Option<(PathBuf, JoinToken)>, Failure> {
        let admits = |file: &&HostFile| file.token.grant().names() == name;
        let own = self.hosts.iter().find(admits);
        match self.strangers.iter().find(admits) {
            Some(file) if own.is_none() => Err(unusable(
                &file.path,
                format_args!("its operator_public_keys do not include the key in {KEY_FILE}"),
            )),
            _ => Ok(own.map(|file| (file.path.clone(), file.token.clone()))),
        }
    }

    /// Writes as many files as possible, because the cluster has already changed.
    fn edit(&mut self, change: impl Fn(&mut Settings)) -> CommandResult {
        let mut problems = Vec::new();
        let mut is_changed = false;
        for file in &mut self.hosts {
            let Some(text) = file.edit(&change) else {
                continue;
            };
            match thane::files::replace(&file.path, text.as_bytes()) {
                Ok(()) => is_changed = true,
                Err(error) => {
                    problems.push(format!("Cannot update {}: {error}.", file.path.display()));
                }
            }
        }
        if is_changed {
            complain(&format!(
                "Updated the hosts' files in {}. Back it up again.\n",
                shell_word(&self.path)
            ));
        }
        if problems.is_empty() {
            return Ok(());
        }
        Err(Failure::with_hint(
            problems.join("\n"),
            "The cluster has changed. Do not deploy these files until you have updated them.",
        ))
    }
}
