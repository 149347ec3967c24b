//! The result of a run.

use thane_term::format::{counted, some_of};
use thane_term::output::{CommandResult, Failure, Output, complain};

/// Maximum number of items of one kind that are listed without `-verbose`.
const LISTED_MAX: usize = 20;
/// Maximum number of names in a note.
const NAMED_MAX: usize = 5;

/// The columns of the table.
const COLUMNS: [&str; 6] = [
    "created",
    "updated",
    "deleted",
    "unchanged",
    "kept",
    "not copied",
];

/// What happened to an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Created,
    Updated,
    Deleted,
    Unchanged,
    /// Thane's own change was kept.
    Kept,
    /// Consul does not have the item, and no run is known to have copied it. It may be a leftover
    /// of a forgotten run.
    OnlyInThane,
    Conflict(&'static str),
    Failed(String),
}

impl Outcome {
    const fn column(&self) -> &'static str {
        match self {
            Self::Created => COLUMNS[0],
            Self::Updated => COLUMNS[1],
            Self::Deleted => COLUMNS[2],
            Self::Unchanged => COLUMNS[3],
            Self::Kept => COLUMNS[4],
            Self::OnlyInThane => "only in Thane",
            Self::Conflict(_) | Self::Failed(_) => COLUMNS[5],
        }
    }

    /// The reason why the item was not copied.
    pub(super) fn problem(&self) -> Option<&str> {
        match self {
            Self::Conflict(reason) => Some(reason),
            Self::Failed(reason) => Some(reason),
            _ => None,
        }
    }
}

/// The items of one kind, with their labels.
#[derive(Debug)]
pub(super) struct Section {
    pub(super) nouns: (&'static str, &'static str),
    pub(super) items: Vec<(String, Outcome)>,
}

impl Section {
    fn row(&self) -> [String; 7] {
        let count = |column| {
            self.items
                .iter()
                .filter(|(_, outcome)| outcome.column() == column)
                .count()
                .to_string()
        };
        row(self.nouns.1, COLUMNS.map(count))
    }

    /// Returns a note that names the items that Consul does not have, if there are any.
    fn surplus(&self) -> Option<String> {
        let items = self
            .items
            .iter()
            .filter(|(_, outcome)| *outcome == Outcome::OnlyInThane);
        let names: Vec<_> = items.map(|(label, _)| format!("{label:?}")).collect();
        note_about(
            &format!(
                "These {} exist only in Thane, and were left alone",
                self.nouns.1
            ),
            &names,
        )
    }

    /// Lists the items that were not copied. With `is_verbose`, lists every item except the
    /// unchanged ones.
    fn lines(&self, is_verbose: bool) -> Vec<String> {
        let is_listed = |outcome: &Outcome| {
            outcome.problem().is_some() || is_verbose && *outcome != Outcome::Unchanged
        };
        let mut listed = self.items.iter().filter(|(_, outcome)| is_listed(outcome));
        let mut lines: Vec<_> = listed
            .by_ref()
            .take(if is_verbose { usize::MAX } else { LISTED_MAX })
            .map(|(label, outcome)| {
                let reason = outcome
                    .problem()
                    .map_or_default(|reason| format!(": {reason}"));
                format!("{}: {} {label:?}{reason}", outcome.column(), self.nouns.0)
            })
            .collect();
        if let more @ 1.. = listed.count() {
            lines.push(format!("not copied: {more} more, which -verbose lists"));
        }
        lines
    }
}

fn row(first: &str, cells: [String; 6]) -> [String; 7] {
    let mut cells = std::iter::once(first.to_owned()).chain(cells);
    std::array::from_fn(|_| cells.next().unwrap_or_default())
}

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) is_dry_run: bool,
    pub(super) sections: Vec<Section>,
    pub(super) notes: Vec<String>,
}

impl Report {
    /// Prints the report, and fails if an item was not copied. `source` describes the Consul.
    pub(super) fn print(
        &self,
        source: &str,
        is_verbose: bool,
        output: &mut Output,
    ) -> CommandResult {
        output.line(&format!("Source: {source}\n"))?;
        let head = row("data", COLUMNS.map(str::to_owned));
        let rows: Vec<_> = [head]
            .into_iter()
            .chain(self.sections.iter().map(Section::row))
            .collect();
        output.plain_table(&rows, 0)?;
        output.line("")?;
        let lines: Vec<_> = self
            .sections
            .iter()
            .flat_map(|section| section.lines(is_verbose))
            .collect();
        if !lines.is_empty() {
            output.line(&(lines.join("\n") + "\n"))?;
        }
        for note in self
            .sections
            .iter()
            .filter_map(Section::surplus)
            .chain(self.notes.iter().cloned())
        {
            complain(&format!("Note: {note}\n"));
        }
        self.conclude(output)
    }

    fn conclude(&self, output: &mut Output) -> CommandResult {
        let outcomes = || {
            self.sections
                .iter()
                .flat_map(|section| &section.items)
                .map(|(_, outcome)| outcome)
        };
        let missed = outcomes()
            .filter(|outcome| outcome.problem().is_some())
            .count();
        let kept = outcomes()
            .filter(|outcome| **outcome == Outcome::Kept)
            .count();
        let surplus = outcomes()
            .filter(|outcome| **outcome == Outcome::OnlyInThane)
            .count();
        if self.is_dry_run {
            output.line("This was a dry run. Nothing was written.")?;
        } else if missed == 0 && surplus > 0 {
            output.line(&format!(
                "Verified the copy, but Thane differs from Consul in {} created or changed in \
                 Thane, or left over from an earlier copy (see -verbose).",
                counted(kept + surplus, "item that was", "items that were")
            ))?;
        } else if missed == 0 && kept == 0 {
            output.line("Verified: the copy matches Consul.")?;
        } else if missed == 0 {
            output.line(&format!(
                "Verified: the copy matches Consul, except for {} changed in Thane (see -verbose \
                 and -overwrite).",
                counted(kept, "item that was", "items that were")
            ))?;
        }
        if missed == 0 {
            return Ok(());
        }
        let hint = if outcomes().any(|outcome| matches!(outcome, Outcome::Conflict(_))) {
            "To resolve the conflicts, run the command again with -prefer=consul or -prefer=thane."
        } else {
            "Change or remove the listed items in Consul, and run the command again."
        };
        let verb = if self.is_dry_run { "would be" } else { "is" };
        Err(Failure::with_hint(
            format!(
                "The copy {verb} incomplete: {} not copied.",
                counted(missed, "item is", "items are")
            ),
            hint,
        ))
    }
}

/// Returns a note that ends with the first few names, unless there are none.
pub(super) fn note_about(text: &str, names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{text}: {}.", some_of(names, NAMED_MAX)))
}
