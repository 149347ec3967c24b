//! The output of `thane backup`.

use thane_api::backup::{Keys, Summary};
use thane_api::documents::deletions::Deletions;
use thane_term::format::plural;
use thane_term::output::{CommandResult, Output};
use thane_wire::rpc::RestoreReport;

use crate::encoding::Format;

const ABSENT: &str = "not included";

pub(super) fn summary(summary: &Summary, format: Format, output: &mut Output) -> CommandResult {
    if format == Format::Json {
        return output.json(summary);
    }
    let Summary {
        manifest,
        revision,
        consistent,
        store,
        shared,
        topics,
        catalog,
        queries,
        operator,
        ..
    } = summary;
    let cell = manifest
        .cell
        .as_ref()
        .map_or_default(|cell| format!(" in cell {cell}"));
    let stale = if manifest.stale {
        ", without contacting the voters"
    } else {
        ""
    };
    let consistent = consistent
        .as_ref()
        .zip(*revision)
        .map(|(section, revision)| {
            format!(
                "{}, {}, at revision {revision}",
                plural(section.keys, "key"),
                size(section.bytes)
            )
        });
    let topics = topics.as_ref().map(|topics| {
        let messages = plural(topics.iter().map(|topic| topic.messages).sum(), "message");
        let bytes = size(topics.iter().map(|topic| topic.bytes).sum());
        format!(
            "{}, {messages}, {bytes}",
            plural(topics.len() as u64, "topic")
        )
    });
    let describe = |section: Option<&Keys>, counted: fn(u64) -> String| {
        section.map(|section| format!("{}, {}", counted(section.keys), size(section.bytes)))
    };
    let mut rows = vec![
        (
            "created",
            Some(format!(
                "{} by {}{cell}{stale}",
                manifest.created, manifest.member
            )),
        ),
        (
            "format",
            Some(format!("{} (Thane {})", manifest.format, manifest.release)),
        ),
        ("consistent", consistent),
        (
            "store",
            describe(store.as_ref(), |keys| plural(keys, "key")),
        ),
        ("topics", topics),
        (
            "catalog",
            describe(catalog.as_ref(), |keys| plural(keys, "external record")),
        ),
        ("queries", describe(queries.as_ref(), prepared_queries)),
        (
            "operator",
            describe(operator.as_ref(), |keys| plural(keys, "operator record")),
        ),
    ];
    if manifest.cell.is_some() {
        rows.push((
            "shared",
            describe(shared.as_ref(), |keys| plural(keys, "key")),
        ));
    }
    let rows: Vec<_> = rows
        .into_iter()
        .map(|(name, text)| [name.to_owned(), text.unwrap_or_else(|| ABSENT.to_owned())])
        .collect();
    Ok(output.plain_table(&rows, 1)?)
}

/// `notes` is the summary that the agent has added to the report.
pub(super) fn restored(report: &RestoreReport, notes: &str, output: &mut Output) -> CommandResult {
    let mut lines = Vec::new();
    if let Some((keys, revision)) = report.consistent_keys.zip(report.revision) {
        lines.push(format!(
            "Restored {} at revision {revision}.",
            plural(keys, "consistent key")
        ));
    }
    if let Some(keys) = report.store_keys {
        lines.push(format!("Restored {} to the store.", plural(keys, "key")));
    }
    if let Some(entries) = report.catalog_entries {
        lines.push(format!(
            "Restored {} to the catalog.",
            plural(entries, "external record")
        ));
    }
    if let Some(queries) = report.prepared_queries.filter(|queries| *queries > 0) {
        lines.push(format!("Restored {}.", prepared_queries(queries)));
    }
    if let Some(records) = report.operator_records {
        lines.push(format!(
            "Restored {}.",
            plural(records, "missing operator record")
        ));
    }
    if let Some((topics, messages)) = report.topics.zip(report.messages) {
        lines.push(format!(
            "Restored {} and published {}.",
            plural(topics, "topic"),
            plural(messages, "message")
        ));
    }
    for topic in &report.kept_topics {
        lines.push(format!(
            "Kept topic '{topic}', which has changed since the backup. To replace it, delete it \
             and restore with -only=topics."
        ));
    }
    if Deletions::is_summary(notes) {
        lines.push(notes.to_owned());
    }
    if lines.is_empty() {
        lines.push("The backup has nothing to restore.".to_owned());
    }
    Ok(output.line(&lines.join("\n"))?)
}

fn prepared_queries(number: u64) -> String {
    format!(
        "{number} prepared {}",
        if number == 1 { "query" } else { "queries" }
    )
}

fn size(bytes: u64) -> String {
    match bytes {
        ..0x400 => plural(bytes, "byte"),
        0x400..0x10_0000 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        _ => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}
