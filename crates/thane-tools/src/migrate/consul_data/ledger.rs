//! The ledger: what each item looked like in Consul when it was last copied. With the ledger, a run
//! can distinguish a change made in Consul from a change made in Thane.
//!
//! The cluster stores the ledger, so that the next run can happen on any machine. Each of its
//! entries starts with a version byte.
//!
//! | entry | contents |
//! | --- | --- |
//! | `source` | the index of Consul's keys in 8 bytes, and the name of the datacenter |
//! | `servers` | the digest of the node ID of each Consul server, in 8 bytes |
//! | `restored` | the time of the last restore of a backup, which the agent writes |
//! | `reconciled/KIND` | a copy of `restored`, once a run has resolved the differences that the restore caused |
//! | `KIND/XX` | for each item whose name has a digest that starts with the byte `XX`: that digest and a [`Record`], in 24 bytes |

use std::collections::{BTreeMap, BTreeSet};

use thane::CollectExt;
use thane_api::client::{Client, RpcError};
use thane_cli::connection::OrFailed as _;
use thane_daemon::operations::migration::{LEDGER, RESTORED};
use thane_term::output::{CommandResult, Failure};
use thane_wire::rpc::{MigratedEntry, ReadMigrated, WriteMigrated};

use super::merge::Digest;

const VERSION: u8 = 1;
const SOURCE: &str = "source";
const SERVERS: &str = "servers";
/// The number of entries in one request. With a million keys, an entry has about 100 kB.
const ENTRIES_PER_WRITE: usize = 32;

/// Identifies the Consul that is copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SourceId {
    pub(super) datacenter: String,
    /// Consul has no cluster ID, but the index of its keys never decreases.
    pub(super) index: u64,
    /// The digests of the servers' node IDs. Empty if the token may not see the servers.
    pub(super) servers: BTreeSet<Digest>,
}

/// The state of one item. A write is recorded before it is made, so that the next run recognizes it
/// even after an interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Record {
    pub(super) before: Digest,
    pub(super) after: Digest,
}

impl Record {
    pub(super) const fn settled(copied: Digest) -> Self {
        Self {
            before: copied,
            after: copied,
        }
    }

    /// Returns the digest that was last copied, given the item's present digest in Thane.
    pub(super) fn copied(self, thane: Digest) -> Digest {
        if thane == self.after {
            self.after
        } else {
            self.before
        }
    }
}

/// The records of one kind of data, by the digests of the items' names.
pub(super) type Records = BTreeMap<Digest, Record>;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The entries as the cluster has them.
    stored: BTreeMap<String, Vec<u8>>,
}

impl Ledger {
    /// Reads the ledger, and checks that it was written for this `source`. With `forgets`, starts
    /// an empty ledger instead, unless the ledger is needed to catch up after a restore.
    pub(super) fn open(
        client: &mut Client,
        source: &SourceId,
        forgets: bool,
        is_dry_run: bool,
    ) -> Result<Self, Failure> {
        let stored =
            read_section(client, LEDGER).or_failed("reading the record of earlier runs")?;
        let mut ledger = Self { stored };
        if !forgets || ledger.stored.contains_key(RESTORED) && ledger.is_certainly_of(source) {
            ledger.require_source(source)?;
        } else if is_dry_run {
            ledger.stored.clear();
        } else {
            ledger.replace(client, "", BTreeMap::new())?;
        }
        if !is_dry_run {
            let value = [
                &[VERSION][..],
                &source.index.to_be_bytes(),
                source.datacenter.as_bytes(),
            ]
            .concat();
            ledger.replace(client, SOURCE, [(SOURCE.to_owned(), value)].into())?;
            if !source.servers.is_empty() {
                let ids = source.servers.iter().flat_map(|id| id.0.to_be_bytes());
                let value = [VERSION].into_iter().chain(ids).collect();
                ledger.replace(client, SERVERS, [(SERVERS.to_owned(), value)].into())?;
            }
        }
        Ok(ledger)
    }

    /// Checks that the source is the same Consul cluster as before. If a different cluster, such as
    /// an empty one, were mistaken for it, everything that was copied would be deleted.
    fn require_source(&self, source: &SourceId) -> CommandResult {
        let refuse = |reason: String| {
            let hint = "Check -from. To start over, add -forget: nothing is then deleted, and \
                        every difference is a conflict.";
            Err(Failure::with_hint(
                format!("Nothing was copied, because {reason}."),
                hint,
            ))
        };
        if self
            .stored
            .values()
            .any(|value| value.first() != Some(&VERSION))
        {
            return refuse("a later release of Thane has made the previous copy".to_owned());
        }
        let earlier = self
            .stored
            .get(SOURCE)
            .and_then(|value| value[1..].split_first_chunk());
        let Some((index, datacenter)) = earlier else {
            return Ok(());
        };
        let index = u64::from_be_bytes(*index);
        let datacenter = String::from_utf8_lossy(datacenter);
        if datacenter != source.datacenter {
            refuse(format!(
                "the previous run copied the datacenter {datacenter:?}, and this is {:?}",
                source.datacenter
            ))
        } else if index > source.index {
            refuse(format!(
                "this is not the Consul that the previous run copied: the index of its keys is {}, \
                 and was {index}",
                source.index
            ))
        } else if self.has_only_other_servers(source) {
            refuse(
                "this is not the Consul that the previous run copied: it has none of the same \
                 servers"
                    .to_owned(),
            )
        } else {
            Ok(())
        }
    }

    fn is_certainly_of(&self, source: &SourceId) -> bool {
        self.stored.contains_key(SERVERS)
            && !source.servers.is_empty()
            && self.require_source(source).is_ok()
    }

    /// Whether a restore may have rolled back this kind of data since it was last copied.
    pub(super) fn is_restored(&self, kind: &str) -> bool {
        self.stored.get(RESTORED) != self.stored.get(&format!("reconciled/{kind}"))
    }

    /// Records that the differences that the last restore caused in this kind of data are resolved.
    pub(super) fn mark_reconciled(&mut self, client: &mut Client, kind: &str) -> CommandResult {
        let name = format!("reconciled/{kind}");
        let entry = self
            .stored
            .get(RESTORED)
            .map(|restored| (name.clone(), restored.clone()));
        self.replace(client, &name, entry.into_iter().collect_map())
    }

    /// Servers are replaced one at a time, so one server in common is enough to identify the same
    /// cluster.
    fn has_only_other_servers(&self, source: &SourceId) -> bool {
        let Some(earlier) = self.stored.get(SERVERS) else {
            return false;
        };
        let (ids, _) = earlier.get(1..).unwrap_or_default().as_chunks::<8>();
        let is_shared = ids
            .iter()
            .any(|id| source.servers.contains(&Digest(u64::from_be_bytes(*id))));
        !is_shared && !source.servers.is_empty()
    }

    pub(super) fn records(&self, kind: &str) -> Records {
        let prefix = format!("{kind}/");
        self.stored
            .iter()
            .filter(|(name, _)| name.starts_with(&prefix))
            .flat_map(|(_, value)| decode(value))
            .collect_map()
    }

    pub(super) fn save(
        &mut self,
        client: &mut Client,
        kind: &str,
        records: &Records,
    ) -> CommandResult {
        self.replace(client, &format!("{kind}/"), encode(kind, records))
    }

    /// Replaces the entries whose names have this prefix. Entries that stay the same are not sent.
    fn replace(
        &mut self,
        client: &mut Client,
        prefix: &str,
        entries: BTreeMap<String, Vec<u8>>,
    ) -> CommandResult {
        let is_obsolete = |name: &String| name.starts_with(prefix) && !entries.contains_key(name);
        let deleted = self
            .stored
            .keys()
            .filter(|name| is_obsolete(name))
            .map(|name| (name, None));
        let changed = entries
            .iter()
            .filter(|(name, value)| self.stored.get(*name) != Some(value));
        let changes: Vec<_> = deleted
            .chain(changed.map(|(name, value)| (name, Some(value.clone()))))
            .map(|(name, value)| MigratedEntry {
                name: name.clone(),
                value,
            })
            .collect();
        for batch in changes.chunks(ENTRIES_PER_WRITE) {
            let request = WriteMigrated {
                section: LEDGER.to_owned(),
                entries: batch.to_vec(),
            };
            client.call(&request).or_failed("recording the copy")?;
        }
        self.stored.retain(|name, _| !is_obsolete(name));
        self.stored.extend(entries);
        Ok(())
    }
}

/// Reads all entries of one of the agent's sections.
pub(super) fn read_section(
    client: &mut Client,
    section: &str,
) -> Result<BTreeMap<String, Vec<u8>>, RpcError> {
    let mut entries = BTreeMap::<String, Vec<u8>>::new();
    loop {
        let after = entries.keys().next_back().cloned().unwrap_or_default();
        let page = client.call(&ReadMigrated {
            section: section.to_owned(),
            after,
        })?;
        if page.is_empty() {
            return Ok(entries);
        }
        entries.extend(
            page.into_iter()
                .map(|entry| (entry.name, entry.value.unwrap_or_default())),
        );
    }
}

fn encode(kind: &str, records: &Records) -> BTreeMap<String, Vec<u8>> {
    let mut entries = BTreeMap::new();
    for (name, record) in records
        .iter()
        .filter(|(_, record)| **record != Record::default())
    {
        let entry = entries
            .entry(name.0.to_be_bytes()[0])
            .or_insert_with(|| vec![VERSION]);
        entry.extend(
            [*name, record.before, record.after]
                .into_iter()
                .flat_map(|digest| digest.0.to_be_bytes()),
        );
    }
    entries
        .into_iter()
        .map(|(first, value)| (format!("{kind}/{first:02x}"), value))
        .collect_map()
}

fn decode(entry: &[u8]) -> impl Iterator<Item = (Digest, Record)> {
    let (digests, _) = entry.get(1..).unwrap_or_default().as_chunks::<8>();
    digests.as_chunks::<3>().0.iter().map(|digests| {
        let [name, before, after] = digests.map(|bytes| Digest(u64::from_be_bytes(bytes)));
        (name, Record { before, after })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger_of_version_1() -> Ledger {
        let source = (SOURCE.to_owned(), b"\x01\0\0\0\0\0\0\0\x64dc1".to_vec());
        let keys = (
            "keys/ab".to_owned(),
            b"\x01\xab\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03".to_vec(),
        );
        let servers = (
            SERVERS.to_owned(),
            b"\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02".to_vec(),
        );
        Ledger {
            stored: [source, servers, keys].into(),
        }
    }

    #[test]
    fn a_ledger_of_version_1_is_read_and_written() {
        let ledger = ledger_of_version_1();
        let mut records = Records::from([(
            Digest(0xab << 56 | 1),
            Record {
                before: Digest(2),
                after: Digest(3),
            },
        )]);
        assert_eq!(
            (ledger.records("keys"), ledger.records("tokens")),
            (records.clone(), Records::new())
        );
        records.insert(Digest(7), Record::settled(Digest::ABSENT));
        assert_eq!(
            encode("keys", &records),
            [("keys/ab".to_owned(), ledger.stored["keys/ab"].clone())].into()
        );
    }

    #[test]
    fn another_consul_does_not_pass_for_the_one_that_was_copied() {
        for (datacenter, index, servers, is_same) in [
            ("dc1", 100, vec![1, 2], true),
            ("dc1", 101, vec![2, 3], true),
            ("dc1", 101, vec![], true),
            ("dc1", 101, vec![3, 4], false),
            ("dc1", 99, vec![1, 2], false),
            ("dc2", 100, vec![1, 2], false),
        ] {
            let servers = servers.into_iter().map(Digest).collect();
            let source = SourceId {
                datacenter: datacenter.to_owned(),
                index,
                servers,
            };
            assert_eq!(
                ledger_of_version_1().require_source(&source).is_ok(),
                is_same,
                "{source:?}"
            );
        }
    }

    #[test]
    fn an_interrupted_write_counts_only_if_it_has_happened() {
        let record = Record {
            before: Digest(1),
            after: Digest(2),
        };
        assert_eq!(
            [1, 2, 3].map(|thane| record.copied(Digest(thane)).0),
            [1, 2, 1]
        );
    }
}
