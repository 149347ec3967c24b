//! Keeps a directory from `thane init` in step with its cluster, so that the cluster can be rebuilt
//! from it.

use std::fs::{self, File};
use std::ops::Range;
use std::path::{self, Path, PathBuf};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use thane::access::{OperatorKey, Record, TokenId, kind};
use thane::identity::JoinToken;
use thane_config::document::folder;
use thane_term::format::shell_word;
use thane_term::goflags::Parsed;
use thane_term::output::{CommandResult, Failure, complain};

use crate::signed_change::{key_file, warn};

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
    /// The path and text of each host's file.
    hosts: Vec<(PathBuf, String)>,
    /// Makes concurrent commands take turns.
    _lock: File,
}

impl InitDirectory {
    /// Returns the directory if it has hosts' files that trust its key.
    pub(crate) fn find(parsed: &Parsed) -> Option<Self> {
        let key_path = path::absolute(key_file(parsed))
            .ok()
            .filter(|path| path.ends_with(KEY_FILE))?;
        let key: OperatorKey = fs::read_to_string(&key_path).ok()?.parse().ok()?;
        let public_key = key.public_key().to_string();
        let path = key_path.parent()?.to_owned();
        let lock = File::open(&key_path).ok()?;
        // Some network file systems have no locks.
        _ = lock.lock();
        let files = folder::documents(&path).ok()?.into_iter();
        let mut hosts: Vec<_> = files
            .filter_map(|file| Some((file.clone(), fs::read_to_string(file).ok()?)))
            .collect();
        hosts.retain(|(_, text)| join_token(text).is_some() && text.contains(&public_key));
        (!hosts.is_empty()).then_some(Self {
            path,
            hosts,
            _lock: lock,
        })
    }

    /// Returns the ID of the token in [`ENV_FILE`].
    pub(crate) fn admin_token(&self) -> Option<TokenId> {
        let env = fs::read_to_string(self.path.join(ENV_FILE)).ok()?;
        let secret = env.lines().find_map(|line| line.strip_prefix(TOKEN_LINE))?;
        Some(TokenId::of(secret.trim().trim_matches(['"', '\''])))
    }

    pub(crate) fn set_admin_token(&self, secret: &str) -> CommandResult {
        let path = self.path.join(ENV_FILE);
        let env = fs::read_to_string(&path).unwrap_or_default();
        let text = match env.lines().find(|line| line.starts_with(TOKEN_LINE)) {
            Some(line) => env.replace(line, &format!("{TOKEN_LINE}{secret}")),
            None => render_env(secret, &self.path.join(KEY_FILE)),
        };
        let shown = shell_word(&path);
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
    pub(crate) fn update_tokens(&self, records: &[Record]) {
        let current = |id: &[u8]| {
            records
                .iter()
                .filter(|record| [kind::TOKEN, kind::REVOKED_TOKEN].contains(&record.kind()))
                .rfind(|record| record.id()[..] == *id)
        };
        let admin = self
            .admin_token()
            .and_then(|id| current(&id.0))
            .map(|it| STANDARD.encode(it.as_bytes()));
        self.edit(|text| {
            let mut encoded = list(text, "operator_records")?;
            for entry in &mut encoded {
                if let Some(record) = current(Record::decode(&STANDARD.decode(&entry)?)?.id()) {
                    *entry = STANDARD.encode(record.as_bytes());
                }
            }
            if let Some(admin) = admin.as_ref().filter(|admin| !encoded.contains(admin)) {
                encoded.push(admin.clone());
            }
            set_list(
                text,
                "operator_records",
                &format!("{:#}", Value::from(encoded)),
            )
        });
    }

    /// Replaces the voters, and the seeds if they are the voters' names. `closing` closes the token
    /// of a former voter.
    pub(crate) fn update_voters(&self, voters: &[String], closing: Option<&Record>) {
        let voters = Value::from(voters).to_string();
        self.edit(|text| {
            if list(text, "retry_join").ok() == Some(list(text, "voters")?) {
                set_list(text, "retry_join", &voters)?;
            }
            if let Some(closing) = closing {
                let mut encoded = list(text, "operator_records")?;
                encoded.push(STANDARD.encode(closing.as_bytes()));
                set_list(
                    text,
                    "operator_records",
                    &format!("{:#}", Value::from(encoded)),
                )?;
            }
            set_list(text, "voters", &voters)
        });
    }

    /// Returns the file with the join token for exactly this name, and that token.
    pub(crate) fn file_of(&self, name: &str) -> Option<(&Path, JoinToken)> {
        let mut tokens = self
            .hosts
            .iter()
            .filter_map(|(path, text)| Some((path.as_path(), join_token(text)?)));
        tokens.find(|(_, token)| token.grant().names() == name)
    }

    /// The cluster has already changed, so a failure is only a warning.
    fn edit(&self, change: impl Fn(&mut String) -> anyhow::Result<()>) {
        let mut is_changed = false;
        for (path, text) in &self.hosts {
            let mut edited = text.clone();
            let mut result = change(&mut edited);
            if result.is_ok() && edited != *text {
                result = thane::files::replace(path, edited.as_bytes()).map_err(Into::into);
                is_changed |= result.is_ok();
            }
            if let Err(error) = result {
                warn(&format!(
                    "cannot update {}: {error}; edit it before you deploy it again",
                    path.display()
                ));
            }
        }
        if is_changed {
            complain(&format!(
                "Updated the hosts' files in {}. Back it up again.\n",
                shell_word(&self.path)
            ));
        }
    }
}

fn join_token(text: &str) -> Option<JoinToken> {
    text.lines()
        .find_map(|line| line.strip_prefix("join_token = \""))?
        .split('"')
        .next()?
        .parse()
        .ok()
}

/// Locates a list as `thane init` writes it, in which form it is also valid JSON.
fn span(text: &str, name: &str) -> anyhow::Result<Range<usize>> {
    let prefix = format!("\n{name} = ");
    let start = text
        .find(&prefix)
        .with_context(|| format!("it does not set {name}"))?
        + prefix.len();
    let length = text[start..]
        .find(']')
        .with_context(|| format!("{name} is not a list"))?;
    Ok(start..start + length + 1)
}

fn list(text: &str, name: &str) -> anyhow::Result<Vec<String>> {
    serde_json::from_str(&text[span(text, name)?])
        .with_context(|| format!("{name} has been reformatted"))
}

fn set_list(text: &mut String, name: &str, value: &str) -> anyhow::Result<()> {
    text.replace_range(span(text, name)?, value);
    Ok(())
}
