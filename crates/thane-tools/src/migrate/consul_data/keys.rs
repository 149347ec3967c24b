//! Keys with their flags.

use std::collections::BTreeMap;

use anyhow::anyhow;
use serde::Deserialize;
use thane::consistent::limits::{CAPACITY_MAX, PAIR_COST};
use thane::{CollectExt, ErrorKind};
use thane_api::client::Client;
use thane_api::doctor::WireForm as _;
use thane_api::doctor::diagnosis::Diagnosis;
use thane_api::documents::store::shown;
use thane_api::key_space::KeySpace;
use thane_cli::connection::{OrFailed as _, failed};
use thane_cli::kv::{consistent, consul_space, consul_value};
use thane_term::output::{CommandResult, Failure};
use thane_wire::rpc::{
    Diagnose, ExportKeys, ExportedKey, KeyValue, ListSessions, ReplaceKeys, ReplacedKey,
};

use super::consul::{Consul, Filtered};
use super::copier::{Change, Item, Refusals, Source, Target, refusal};
use super::merge::Digest;
use super::report::note_about;

/// Maximum number and total size of the keys in one write to the store.
const STORE_BATCH: (usize, usize) = (1000, 1 << 20);

#[derive(Debug, Default)]
pub(super) struct Key {
    value: Vec<u8>,
    flags: u64,
    /// The version in Thane.
    version: u64,
    /// Whether a session in Thane holds the key as a lock.
    is_locked: bool,
}

impl Item for Key {
    fn digest(&self) -> Digest {
        Digest::of([&self.flags.to_be_bytes()[..], &self.value])
    }
}

/// The keys of Consul at one moment.
pub(super) struct ConsulKeys {
    pub(super) source: Source<Key>,
    pub(super) index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pair {
    key: String,
    flags: u64,
    #[serde(deserialize_with = "consul_value")]
    value: Vec<u8>,
    #[serde(default)]
    session: String,
}

#[derive(Deserialize)]
struct Session {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Behavior")]
    behavior: String,
}

/// The key space that the agent serves at `/v1/kv`.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyTarget(KeySpace);

impl KeyTarget {
    pub(super) fn served_by(client: &mut Client) -> Result<Self, Failure> {
        let space = consul_space(client, "").or_failed("reading keys")?;
        space.map(Self).ok_or_else(|| {
            Failure::with_hint(
                "The agent has no -http-addr, so it is unknown whether Consul clients will use the \
                 store or consistent keys.",
                "Set -rpc-addr to an agent that serves HTTP.",
            )
        })
    }

    /// Reads Consul's keys. Sessions cannot be migrated, so each key gets the state that it would
    /// have if its session ended.
    pub(super) fn fetch(self, consul: &mut Consul) -> Result<ConsulKeys, Failure> {
        // A session may start or end while the keys are read, so the sessions are listed before and
        // after.
        let mut sessions: Vec<Session> = consul.get("session/list?consistent")?;
        let (pairs, index) = consul.list::<Pair>("kv/?recurse&consistent", Filtered::IsAnError)?;
        sessions.extend(consul.get::<Vec<Session>>("session/list?consistent")?);
        let deleting = sessions
            .into_iter()
            .filter(|session| session.behavior == "delete")
            .map(|session| session.id)
            .collect_set();

        let mut source = Source::new();
        let mut released = Vec::new();
        let mut ephemeral = Vec::new();
        for Pair {
            key,
            flags,
            value,
            session,
        } in pairs
        {
            if deleting.contains(&session) {
                ephemeral.push(key);
                continue;
            }
            if !session.is_empty() {
                released.push(key.clone());
            }
            // Consul's JSON replaces the bytes that are not UTF-8, so the real name is unknown.
            let admitted = if key.contains(char::REPLACEMENT_CHARACTER) {
                Err(anyhow!("its name is not valid UTF-8"))
            } else {
                self.0.admit(&key, &value, flags).map_err(Into::into)
            };
            source.add(
                key,
                admitted.map(|()| Key {
                    value,
                    flags,
                    ..Key::default()
                }),
            );
        }
        source.notes.extend(note_about(
            "These keys are locked in Consul, and are copied without their locks",
            &released,
        ));
        source.notes.extend(note_about(
            "These keys are left out, because they are deleted when their Consul sessions end",
            &ephemeral,
        ));
        if self.0 == KeySpace::Store {
            source.notes.push(
                "The agent serves /v1/kv from the store, which has no locks or check-and-set. See \
                 -http-kv=order."
                    .to_owned(),
            );
        }
        Ok(ConsulKeys { source, index })
    }

    /// Writes a batch. If the agent refuses it, writes the keys one by one to find out which of
    /// them it refuses.
    fn write_batch(
        self,
        client: &mut Client,
        batch: &[&Change<'_, Key>],
        refusals: &mut Refusals,
    ) -> CommandResult {
        let key = |change: &&Change<'_, Key>| ReplacedKey {
            key: change.name.to_owned(),
            value: change.wanted.map(|key| key.value.clone()),
            flags: change.wanted.map_or(0, |key| key.flags),
            expects: change.present.map_or(0, |key| key.version),
        };
        let request = ReplaceKeys {
            is_local: true,
            space: self.0.name().to_owned(),
            keys: batch.iter().map(key).collect(),
        };
        match (refusal("writing keys", client.call(&request))?, batch) {
            (None, _) => {}
            (Some(error), [only]) => {
                let context = if error.kind() == ErrorKind::Conflict {
                    "it was changed in Thane during the copy: "
                } else {
                    ""
                };
                refusals.insert(only.name.to_owned(), format!("{context}{error}"));
            }
            (Some(_), _) => batch
                .chunks(1)
                .try_for_each(|one| self.write_batch(client, one, refusals))?,
        }
        Ok(())
    }
}

impl Target for KeyTarget {
    type Item = Key;

    /// Each key space has its own records, so that a change of `-http-kv` leads to a new copy.
    fn kind(&self) -> &'static str {
        self.0.name()
    }

    fn nouns(&self) -> (&'static str, &'static str) {
        ("key", "keys")
    }

    fn read(&self, client: &mut Client) -> Result<BTreeMap<String, Key>, Failure> {
        let unreadable = |error| failed("reading keys", &error);
        let mut request = ExportKeys {
            space: self.0.name().to_owned(),
            ..ExportKeys::default()
        };
        let mut keys = BTreeMap::new();
        loop {
            let page = client.call(&request).map_err(unreadable)?;
            if page.is_stale {
                return Err(Failure::with_hint(
                    "The agent is cut off from other members, and may be missing changes.",
                    "Run 'thane doctor'.",
                ));
            }
            request.after = page.keys.last().map_or_default(|key| key.entry.key.clone());
            keys.extend(page.keys.into_iter().map(|ExportedKey { entry, flags }| {
                let value = match entry.value {
                    KeyValue::Value(value) => value,
                    typed => shown(&typed),
                };
                (
                    entry.key,
                    Key {
                        value,
                        flags,
                        version: entry.version,
                        is_locked: false,
                    },
                )
            }));
            if page.is_last {
                break;
            }
        }
        if self.0 == KeySpace::Consistent {
            for lock in client
                .call(&ListSessions)
                .map_err(unreadable)?
                .into_iter()
                .flat_map(|session| session.locks)
            {
                keys.entry(lock.key)
                    .and_modify(|key: &mut Key| key.is_locked = true);
            }
        }
        Ok(keys)
    }

    fn admit(
        &self,
        client: &mut Client,
        present: &BTreeMap<String, Key>,
        changes: &[Change<'_, Key>],
    ) -> CommandResult {
        let cost = |name: &str, key: Option<&Key>| {
            key.map_or(0, |key| PAIR_COST + name.len() + key.value.len())
        };
        let before: usize = present
            .iter()
            .map(|(name, key)| cost(name, Some(key)))
            .sum();
        let after = changes.iter().fold(before, |bytes, change| {
            bytes + cost(change.name, change.wanted) - cost(change.name, change.present)
        });
        if self.0 == KeySpace::Store {
            return Ok(());
        }
        // A token without the right to diagnose gets the error of the first write that does not
        // fit.
        let diagnosis = client.call(&Diagnose).map(Diagnosis::from_wire);
        let reported = diagnosis
            .ok()
            .and_then(|diagnosis| diagnosis.replica_consistent.bytes_max);
        let capacity = reported.map_or(CAPACITY_MAX, |bytes| bytes as usize);
        if after <= capacity {
            return Ok(());
        }
        Err(Failure::with_hint(
            format!(
                "Nothing was copied, because the keys need {} MiB, and the capacity of the \
                 consistent keys is {} MiB.",
                after.div_ceil(1 << 20),
                capacity >> 20
            ),
            "Run 'thane voters resize', or delete keys in Consul. If no client needs locks or \
             check-and-set, run the agents with -http-kv=store, which holds 1 GiB.",
        ))
    }

    fn write(
        &self,
        client: &mut Client,
        changes: &[Change<'_, Key>],
        progress: &dyn Fn(usize),
    ) -> Result<Refusals, Failure> {
        let (keys_max, bytes_max) = if self.0 == KeySpace::Store {
            STORE_BATCH
        } else {
            consistent::BATCH_MAX
        };
        let mut refusals = Refusals::new();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (done, change) in changes.iter().enumerate() {
            if change.present.is_some_and(|key| key.is_locked) {
                refusals.insert(
                    change.name.to_owned(),
                    "a session in Thane holds it as a lock".to_owned(),
                );
                continue;
            }
            let size = change.name.len() + change.wanted.map_or(0, |key| key.value.len());
            if !batch.is_empty() && (batch.len() == keys_max || bytes + size > bytes_max) {
                self.write_batch(client, &batch, &mut refusals)?;
                batch = Vec::new();
                bytes = 0;
                progress(done);
            }
            batch.push(change);
            bytes += size;
        }
        if !batch.is_empty() {
            self.write_batch(client, &batch, &mut refusals)?;
        }
        Ok(refusals)
    }
}
