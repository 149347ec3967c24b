//! Copies one kind of data: compare, record the intent, write, read back, record the result.

use std::collections::{BTreeMap, BTreeSet};

use thane::{CollectExt, ErrorKind};
use thane_api::client::{Client, RpcError};
use thane_cli::connection::failed;
use thane_cli::progress::Progress;
use thane_term::output::{CommandResult, Failure};

use super::ledger::{Ledger, Record, Records, SourceId};
use super::merge::{Decision, Digest, Preference, decide};
use super::report::{Outcome, Report, Section};

/// A key, an external node, a prepared query, a policy or a token.
pub(super) trait Item {
    /// Hashes the parts of the item that are copied.
    fn digest(&self) -> Digest;

    /// The name for the report, if the item's own name means nothing to a reader.
    fn label(&self) -> Option<&str> {
        None
    }
}

/// One kind of data in Consul, translated for Thane.
#[derive(Debug)]
pub(super) struct Source<T> {
    pub(super) items: BTreeMap<String, T>,
    /// The items that Thane cannot hold. An earlier copy of such an item is left as it is.
    pub(super) unusable: BTreeMap<String, Unusable>,
    /// Differences that the operator should know about.
    pub(super) notes: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Unusable {
    pub(super) label: String,
    pub(super) reason: String,
}

impl<T> Source<T> {
    pub(super) const fn new() -> Self {
        Self {
            items: BTreeMap::new(),
            unusable: BTreeMap::new(),
            notes: Vec::new(),
        }
    }

    /// Adds an item, or the reason why it cannot be copied.
    pub(super) fn add(&mut self, name: String, item: anyhow::Result<T>) {
        match item {
            Ok(item) => _ = self.items.insert(name, item),
            Err(reason) => {
                _ = self.unusable.insert(
                    name.clone(),
                    Unusable {
                        label: name,
                        reason: reason.to_string(),
                    },
                );
            }
        }
    }
}

/// A write to Thane.
#[derive(Debug)]
pub(super) struct Change<'a, T> {
    pub(super) name: &'a str,
    /// `None` deletes the item.
    pub(super) wanted: Option<&'a T>,
    pub(super) present: Option<&'a T>,
}

/// The reasons why the agent has refused some changes, by name.
pub(super) type Refusals = BTreeMap<String, String>;

/// One kind of data in Thane.
pub(super) trait Target {
    type Item: Item;

    /// Whether restoring a backup undoes later changes to these items.
    const IS_ROLLED_BACK: bool = true;

    /// The name of these records in the ledger.
    fn kind(&self) -> &'static str;

    /// The singular and plural nouns for these items.
    fn nouns(&self) -> (&'static str, &'static str);

    fn read(&self, client: &mut Client) -> Result<BTreeMap<String, Self::Item>, Failure>;

    /// Checks that there is room for the changes.
    fn admit(
        &self,
        _client: &mut Client,
        _present: &BTreeMap<String, Self::Item>,
        _changes: &[Change<'_, Self::Item>],
    ) -> CommandResult {
        Ok(())
    }

    /// Makes the changes in order, and calls `progress` with the number that it has handled.
    fn write(
        &self,
        client: &mut Client,
        changes: &[Change<'_, Self::Item>],
        progress: &dyn Fn(usize),
    ) -> Result<Refusals, Failure>;
}

/// Separates the refusal of a single item from an error that ends the run.
pub(super) fn refusal(
    what: &str,
    result: Result<(), RpcError>,
) -> Result<Option<thane::Error>, Failure> {
    match result {
        Ok(()) => Ok(None),
        Err(RpcError::Agent(error))
            if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Conflict) =>
        {
            Ok(Some(error))
        }
        Err(error) => Err(failed(what, &error).map_message(|message| {
            format!("{message}. The copy is incomplete; run the command again to continue.")
        })),
    }
}

/// An item that exists on at least one side, and what to do with it.
struct Row<'a, T> {
    change: Change<'a, T>,
    /// The digest of its name.
    id: Digest,
    consul: Digest,
    copied: Digest,
    decision: Decision,
}

impl<'a, T: Item> Row<'a, T> {
    fn new(change: Change<'a, T>, records: &Records, preference: Preference) -> Self {
        let id = id_of(change.name);
        let consul = digest_of(change.wanted);
        let thane = digest_of(change.present);
        let copied = records.get(&id).copied().unwrap_or_default().copied(thane);
        Self {
            change,
            id,
            consul,
            copied,
            decision: decide(consul, thane, copied, preference),
        }
    }

    fn label(&self) -> &'a str {
        self.change
            .wanted
            .or(self.change.present)
            .and_then(Item::label)
            .unwrap_or(self.change.name)
    }

    /// The result, provided that the write succeeds.
    fn outcome(&self) -> Outcome {
        let is_in_consul = self.change.wanted.is_some();
        let is_in_thane = self.change.present.is_some();
        match self.decision {
            Decision::Foreign => Outcome::OnlyInThane,
            Decision::Same => Outcome::Unchanged,
            Decision::Keep => Outcome::Kept,
            Decision::Write if !is_in_thane => Outcome::Created,
            Decision::Write if !is_in_consul => Outcome::Deleted,
            Decision::Write => Outcome::Updated,
            Decision::Conflict if self.consul == self.copied => {
                Outcome::Conflict("it differs from Consul's since a backup was restored")
            }
            Decision::Conflict if !is_in_thane => {
                Outcome::Conflict("it was changed in Consul and deleted in Thane")
            }
            Decision::Conflict if !is_in_consul => {
                Outcome::Conflict("it was deleted in Consul and changed in Thane")
            }
            Decision::Conflict if self.copied == Digest::ABSENT => {
                Outcome::Conflict("Thane already has it, with different contents")
            }
            Decision::Conflict => Outcome::Conflict("it was changed both in Consul and in Thane"),
        }
    }

    /// The ledger record to store before the writes begin.
    fn intent(&self) -> Record {
        match self.decision {
            Decision::Write => Record {
                before: self.copied,
                after: self.consul,
            },
            Decision::Conflict => Record::settled(self.copied),
            Decision::Same | Decision::Foreign | Decision::Keep => Record::settled(self.consul),
        }
    }
}

fn id_of(name: &str) -> Digest {
    Digest::of([name.as_bytes()])
}

fn digest_of<T: Item>(item: Option<&T>) -> Digest {
    item.map_or(Digest::ABSENT, Item::digest)
}

/// The state of one run.
pub(super) struct Copier<'a> {
    pub(super) client: Client,
    progress: &'a Progress,
    preference: Preference,
    ledger: Ledger,
    report: Report,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        client: Client,
        progress: &'a Progress,
        preference: Preference,
        is_dry_run: bool,
    ) -> Self {
        let report = Report {
            is_dry_run,
            ..Report::default()
        };
        Self {
            client,
            progress,
            preference,
            ledger: Ledger::default(),
            report,
        }
    }

    pub(super) fn open_ledger(&mut self, source: &SourceId, forgets: bool) -> CommandResult {
        self.ledger = Ledger::open(&mut self.client, source, forgets, self.report.is_dry_run)?;
        Ok(())
    }

    pub(super) fn finish(self) -> Report {
        self.report
    }

    /// Copies one kind of data, and returns the names of the items that could not be copied.
    pub(super) fn copy<T: Target>(
        &mut self,
        target: &T,
        source: &Source<T::Item>,
    ) -> Result<BTreeSet<String>, Failure> {
        self.progress
            .note(&format!("Comparing {}", target.nouns().1));
        let present = target.read(&mut self.client)?;
        let earlier = self.ledger.records(target.kind());
        let only_in_thane = present.keys().filter(|name| {
            !source.items.contains_key(*name) && !source.unusable.contains_key(*name)
        });
        // Deletions come first, because they free up space and names.
        let mut rows: Vec<_> = only_in_thane
            .chain(source.items.keys())
            .map(|name| Change {
                name,
                wanted: source.items.get(name),
                present: present.get(name),
            })
            .map(|change| Row::new(change, &earlier, self.preference))
            .collect();
        let is_restored = T::IS_ROLLED_BACK && self.ledger.is_restored(target.kind());
        if is_restored {
            for row in &mut rows {
                row.decision = row.decision.after_restore(self.preference);
            }
        }
        let writes = rows.iter().filter(|row| row.decision == Decision::Write);
        let changes: Vec<_> = writes.map(|row| Change { ..row.change }).collect();
        target.admit(&mut self.client, &present, &changes)?;

        let mut refusals = Refusals::new();
        if !self.report.is_dry_run {
            let untouched = source
                .unusable
                .keys()
                .map(|name| id_of(name))
                .filter_map(|id| Some((id, *earlier.get(&id)?)));
            let records = rows
                .iter()
                .map(|row| (row.id, row.intent()))
                .chain(untouched)
                .collect_map();
            refusals = self.write(target, &changes, records)?;
            if is_restored
                && refusals.is_empty()
                && rows.iter().all(|row| row.decision != Decision::Conflict)
            {
                self.ledger
                    .mark_reconciled(&mut self.client, target.kind())?;
            }
        }

        let mut items = Vec::new();
        let mut missed = BTreeSet::new();
        for row in &rows {
            let outcome = refusals
                .remove(row.change.name)
                .map_or_else(|| row.outcome(), Outcome::Failed);
            if outcome.problem().is_some() {
                missed.insert(row.change.name.to_owned());
            }
            items.push((row.label().to_owned(), outcome));
        }
        for (name, Unusable { label, reason }) in &source.unusable {
            missed.insert(name.clone());
            items.push((label.clone(), Outcome::Failed(reason.clone())));
        }
        self.report.sections.push(Section {
            nouns: target.nouns(),
            items,
        });
        self.report.notes.extend_from_slice(&source.notes);
        Ok(missed)
    }

    /// Makes the changes, and verifies them.
    fn write<T: Target>(
        &mut self,
        target: &T,
        changes: &[Change<'_, T::Item>],
        mut records: Records,
    ) -> Result<Refusals, Failure> {
        self.ledger
            .save(&mut self.client, target.kind(), &records)?;
        if changes.is_empty() {
            return Ok(Refusals::new());
        }
        let progress = self.progress;
        let (_, noun) = target.nouns();
        let show =
            |done: usize| progress.note(&format!("Copying {noun}: {done} of {}", changes.len()));
        let mut refusals = target.write(&mut self.client, changes, &show)?;

        progress.note(&format!("Verifying {noun}"));
        let found = target.read(&mut self.client)?;
        for Change { name, .. } in changes {
            let record = records.entry(id_of(name)).or_default();
            let thane = digest_of(found.get(*name));
            if thane == record.after {
                refusals.remove(*name);
            } else {
                refusals.entry((*name).to_owned()).or_insert_with(|| {
                    "it differs from Consul's after the copy; a client may have changed it in Thane"
                        .to_owned()
                });
            }
            *record = Record::settled(record.copied(thane));
        }
        self.ledger
            .save(&mut self.client, target.kind(), &records)?;
        Ok(refusals)
    }
}
