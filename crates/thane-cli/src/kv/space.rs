//! The key space that a command works on: the one that its flags select, or else the agent's
//! default.

use std::time::Duration;

use thane::ErrorKind;
use thane_api::client::{Client, RpcError};
use thane_api::key_space::KeySpace;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, complain};
use thane_wire::rpc::{
    FindKeys, KeyEdit, KeyEntry, KeyUpdates, ReadKeySpaces, ReadKeys, RpcCommand, Shared,
    WatchConsistentKeys, WatchKeys, WriteKeys,
};

use super::{SHARED, STALE, consistent};
use crate::connection::{self, OrFailed as _, cell};

thane_term::flags! {
    STORE: bool = "store",
    CONSISTENT: bool = "consistent",
}

/// The timeout of a long poll for updates.
const WAIT: Duration = Duration::from_secs(20);

/// Adds `-store` and `-consistent`.
pub(crate) fn with_spaces(flags: FlagSet) -> FlagSet {
    flags
        .flag(
            STORE,
            "Use the eventually consistent store, whatever the agent's kv setting.",
        )
        .flag(
            CONSISTENT,
            "Use the strongly consistent keys, whatever the agent's kv setting.",
        )
}

/// Returns the key space that the flags select, if any. The store that all cells share counts as a
/// store.
pub(super) fn chosen(parsed: &Parsed) -> Result<Option<KeySpace>, Failure> {
    let is_negated = |flag| parsed.given(flag) == Some(&false);
    match (parsed[STORE], parsed[CONSISTENT], parsed[SHARED]) {
        (true, true, _) => Err(Failure::Usage(
            "-store and -consistent cannot be used together.",
        )),
        (_, true, true) => Err(Failure::Usage(
            "-shared and -consistent cannot be used together.",
        )),
        (true, _, true) => Err(Failure::Usage(
            "-shared and -store cannot be used together.",
        )),
        (_, true, _) => Ok(Some(KeySpace::Consistent)),
        (store, _, shared) if store || shared || is_negated(CONSISTENT) => {
            Ok(Some(KeySpace::Store))
        }
        _ => Ok(is_negated(STORE).then_some(KeySpace::Consistent)),
    }
}

/// A connection to the keys of one space.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) client: Client,
    pub(super) space: KeySpace,
    /// Whether consistent keys are read from the agent's replica, without contacting the voters.
    pub(crate) is_stale: bool,
    /// Whether the store is only the default, and `/v1/kv` serves the consistent keys.
    pub(super) is_hidden_from_http: bool,
    parsed: Parsed,
}

impl Keys {
    /// Connects to the agent. `what` describes the command's action for error messages.
    pub(crate) fn connect(parsed: &Parsed, what: &str) -> Result<Self, Failure> {
        Self::connect_with(parsed, what, |_client| ())
    }

    /// Like [`Keys::connect`], for a command that reads no key, which the host token may run.
    pub(super) fn connect_to_diagnose(parsed: &Parsed, what: &str) -> Result<Self, Failure> {
        Self::connect_with(parsed, what, |client| {
            connection::allow_host_login(parsed, client);
        })
    }

    fn connect_with(
        parsed: &Parsed,
        what: &str,
        prepare: impl FnOnce(&mut Client),
    ) -> Result<Self, Failure> {
        let chosen = chosen(parsed)?;
        let mut keys = Self::in_space(parsed, chosen.unwrap_or(KeySpace::Store))?;
        prepare(&mut keys.client);
        if chosen.is_none() {
            let spaces = keys.client.call(&ReadKeySpaces).or_failed(what)?;
            keys.space = KeySpace::named(&spaces.default).unwrap_or(KeySpace::Store);
            keys.is_hidden_from_http =
                !keys.is_consistent() && spaces.consul == KeySpace::Consistent.name();
        }
        Ok(keys)
    }

    pub(super) fn in_space(parsed: &Parsed, space: KeySpace) -> Result<Self, Failure> {
        let client = connection::connect(parsed)?;
        let is_stale = parsed[STALE];
        Ok(Self {
            client,
            space,
            is_stale,
            is_hidden_from_http: false,
            parsed: parsed.clone(),
        })
    }

    pub(super) fn is_consistent(&self) -> bool {
        self.space == KeySpace::Consistent
    }

    /// Sends a command to the store, or with `-shared` to the store that all cells share.
    pub(super) fn ask_store<C: RpcCommand>(&mut self, command: C) -> Result<C::Answer, RpcError>
    where
        Shared<C>: RpcCommand<Answer = C::Answer>,
    {
        if self.parsed[SHARED] {
            self.client.call(&Shared(command))
        } else {
            self.client.call(&command)
        }
    }

    pub(crate) fn get(&mut self, key: &str) -> Result<Option<KeyEntry>, RpcError> {
        Ok(self
            .read(ReadKeys {
                prefix: key.to_owned(),
                is_whole: true,
                ..ReadKeys::default()
            })?
            .pop())
    }

    /// Reads the next keys with this prefix. An empty page ends the listing.
    pub(crate) fn page(&mut self, prefix: &str, after: &str) -> Result<Vec<KeyEntry>, RpcError> {
        self.read(ReadKeys {
            prefix: prefix.to_owned(),
            after: after.to_owned(),
            ..ReadKeys::default()
        })
    }

    fn read(&mut self, read: ReadKeys) -> Result<Vec<KeyEntry>, RpcError> {
        if self.is_consistent() {
            consistent::read(&mut self.client, read, self.is_stale)
        } else {
            self.ask_store(read)
        }
    }

    /// Applies the edits atomically, and returns the totals of the counters among them.
    pub(super) fn write(&mut self, edits: Vec<KeyEdit>) -> Result<Vec<i64>, RpcError> {
        if self.is_consistent() {
            return consistent::write_all(&mut self.client, edits).map(|()| Vec::new());
        }
        Ok(self.ask_store(WriteKeys { edits })?.sums)
    }

    /// Waits for the next updates of a watch. The number 0 starts a watch.
    pub(crate) fn watch(&mut self, prefix: &str, watch: u64) -> Result<KeyUpdates, RpcError> {
        self.watch_for(WAIT, prefix, watch)
    }

    /// The name of the key space in requests.
    pub(crate) fn space_name(&self) -> &'static str {
        if self.parsed[SHARED] {
            "shared"
        } else {
            self.space.name()
        }
    }

    pub(crate) fn watch_for(
        &mut self,
        wait: Duration,
        prefix: &str,
        watch: u64,
    ) -> Result<KeyUpdates, RpcError> {
        let prefix = prefix.to_owned();
        let wait_ns = wait.as_nanos() as u64;
        let is_stale = self.is_stale;
        if self.is_consistent() {
            self.client.call(&WatchConsistentKeys {
                prefix,
                watch,
                wait_ns,
                is_stale,
            })
        } else {
            self.ask_store(WatchKeys {
                prefix,
                watch,
                wait_ns,
            })
        }
    }

    /// If the other key space has this key, or keys with this prefix, returns a hint for the user.
    ///
    /// # Errors
    /// If the other space cannot be read now. One that is turned off or closed to the caller has no
    /// keys to report.
    pub(crate) fn elsewhere(
        &mut self,
        prefix: &str,
        is_whole: bool,
    ) -> Result<Option<String>, RpcError> {
        let other = self.space.other();
        let find = FindKeys {
            space: other.name().to_owned(),
            prefix: prefix.to_owned(),
            is_whole,
        };
        let is_found = !self.parsed[SHARED]
            && match self.client.call(&find) {
                Err(RpcError::Agent(error))
                    if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Disabled) =>
                {
                    false
                }
                found => found?,
            };
        let there = other.noun();
        let flag = other.name();
        Ok(is_found.then(|| match (is_whole, prefix) {
            (true, key) => format!("'{key}' exists in {there}; add -{flag} to use it."),
            (false, "") => format!("There are keys in {there}; add -{flag} to use them."),
            (false, _) => {
                format!(
                    "There are keys with the prefix '{prefix}' in {there}; add -{flag} to use them."
                )
            }
        }))
    }

    /// Like [`Keys::elsewhere`], but a failure becomes a sentence too.
    pub(super) fn hint(&mut self, prefix: &str, is_whole: bool) -> Option<String> {
        let there = self.space.other().noun();
        self.elsewhere(prefix, is_whole)
            .unwrap_or_else(|error| Some(format!("Could not check {there}: {error}.")))
    }

    /// Prints the [`Keys::hint`] on standard error, for a command that succeeds anyway.
    pub(super) fn print_hint(&mut self, prefix: &str, is_whole: bool) {
        if let Some(hint) = self.hint(prefix, is_whole) {
            let cell = cell(&self.parsed).map_or_default(|cell| format!("{cell}: "));
            complain(&format!("{cell}{hint}\n"));
        }
    }
}
