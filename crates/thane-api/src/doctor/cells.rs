//! Checks for cells that are unreachable, silent or too large, and for members that are in the
//! wrong cell or in none.

use std::collections::BTreeSet;
use std::time::Duration;

use thane::cells::CELL_TAG;
use thane_term::format::span;
use thane_wire::rpc::MemberStatus;

use super::finding::Finding;
use super::view::View;

/// Beyond this size, churn in a cell is a burden for all its members.
const MEMBERS_MAX: u64 = 5000;
const NAMED_MAX: usize = 8;

pub(super) fn of_fleet(view: &View) -> Vec<Finding> {
    let large = view
        .diagnosis
        .cells_live
        .iter()
        .filter(|(_, live)| **live > MEMBERS_MAX)
        .map(|(cell, live)| {
            let remedy = format!(
                "Split it into cells of about 1,000 members with -cell={cell}/{}.",
                live.div_ceil(1000)
            );
            Finding::warning(
                "cell-large",
                format!("cell {cell}"),
                format!("has {live} members"),
                remedy,
            )
        });
    let lost = match cut_off(view) {
        Some(finding) => vec![finding],
        None => unreachable(view).chain(silent(view)).collect(),
    };
    lost.into_iter()
        .chain(large)
        .chain(mixing(view))
        .chain(without_cell(view))
        .chain(not_found(view))
        .collect()
}

/// Reports once that no other cell responds. The cause is then this cell's line, and advice about each
/// of the others would mislead.
fn cut_off(view: &View) -> Option<Finding> {
    let diagnosis = &view.diagnosis;
    let silent = diagnosis.cells_silent.keys();
    let lost: BTreeSet<_> = diagnosis.cells_unreachable.keys().chain(silent).collect();
    let others = diagnosis.cells_live.len().saturating_sub(1);
    // With a single other cell, the fault may be at either end.
    if others < 2 || lost.len() < others {
        return None;
    }
    let mut what = format!("cannot reach any of the {others} other cells");
    if let Some((cell, reason)) = diagnosis.cells_unreachable.first_key_value() {
        let (problem, _) = problem_and_fix(reason);
        what = format!("{what}; for example {cell}: {problem}");
    }
    let remedy = "Check this site's line and its gateway first. Do not remove the other cells: this \
                  cell catches up when the line is back.";
    Some(Finding::warning(
        "cell-unreachable",
        view.name(),
        what,
        remedy,
    ))
}

fn silent(view: &View) -> impl Iterator<Item = Finding> {
    view.diagnosis.cells_silent.iter().map(|(cell, &seconds)| {
        let what = format!(
            "no update received for {}",
            span(Duration::from_secs(seconds))
        );
        let remedy = format!(
            "Check the cell's members and the network. If the cell is permanently gone, run 'thane \
            cells remove {cell}'."
        );
        Finding::warning("cell-silent", format!("cell {cell}"), what, remedy)
    })
}

/// An error states the problem and, after a semicolon, the fix.
fn problem_and_fix(reason: &str) -> (&str, &str) {
    let parts = reason.split_once("; ");
    parts.unwrap_or((
        reason,
        "check the line to that cell, and run 'thane doctor' on a host there",
    ))
}

fn unreachable(view: &View) -> impl Iterator<Item = Finding> {
    view.diagnosis
        .cells_unreachable
        .iter()
        .map(|(cell, reason)| {
            let (problem, fix) = problem_and_fix(reason);
            let what = format!("cannot be reached: {problem}");
            let remedy = format!("To fix this, {fix}.");
            Finding::warning("cell-unreachable", format!("cell {cell}"), what, remedy)
        })
}

fn mixing(view: &View) -> Option<Finding> {
    let refused = view.recent.cell_merges_refused;
    (refused > 0).then(|| {
        let what = format!(
            "members of other cells were rejected {refused} times in the last {}",
            span(view.window())
        );
        let remedy = "The agent's log names them. Check for a wrong join address, or a member that \
                      changed cells without leaving first.";
        Finding::warning("cells-mixing", view.name(), what, remedy)
    })
}

fn not_found(view: &View) -> Option<Finding> {
    (view.diagnosis.cell.has_fleet == Some(false)).then(|| {
        let remedy =
            "See the agent's log for the reason. A seed must be reachable, use the same -fleet, \
             and share a gossip key with this agent.";
        Finding::warning(
            "fleet-not-found",
            view.name(),
            "could not find its fleet through any seed",
            remedy,
        )
    })
}

fn without_cell(view: &View) -> Option<Finding> {
    let live = view
        .members
        .iter()
        .filter(|it| it.status == MemberStatus::Alive);
    let (with, without): (Vec<_>, Vec<_>) = live.partition(|it| it.tags.contains_key(CELL_TAG));
    let tag = &with.first().filter(|_| !without.is_empty())?.tags[CELL_TAG];
    let names: Vec<_> = without
        .iter()
        .take(NAMED_MAX)
        .map(|it| it.name.as_str())
        .collect();
    let more = if without.len() > NAMED_MAX {
        format!(" and {} more", without.len() - NAMED_MAX)
    } else {
        String::new()
    };
    let remedy = format!(
        "Any cell will admit these members. Start Thane agents with -cell, and give Serf agents \
         the tag {CELL_TAG}={tag}."
    );
    Some(Finding::note(
        "no-cell",
        "cluster",
        format!("members without a cell: {}{more}", names.join(", ")),
        remedy,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::WireForm;
    use crate::doctor::diagnosis::Diagnosis;

    #[test]
    fn a_cell_that_reaches_no_other_is_told_to_check_its_own_line() {
        let mut diagnosis = Diagnosis::default();
        for cell in ["dc", "own", "shop"] {
            diagnosis.cells_live.insert(cell.into(), 1);
        }
        diagnosis.cells_silent.insert("shop".into(), 7200);
        let findings = |it: &Diagnosis| of_fleet(&View::new("", it.clone(), Vec::new()));
        assert!(findings(&diagnosis)[0].remedy.contains("cells remove shop"));

        diagnosis
            .cells_unreachable
            .insert("dc".into(), "timed out".into());
        let findings = findings(&diagnosis);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].remedy.starts_with("Check this site's line"));
    }

    #[test]
    fn silent_and_large_cells_and_attempts_to_mix_are_found() {
        let found = |section: &str, key: &str, value: &str| {
            let diagnosis = [(
                section.to_owned(),
                [(key.to_owned(), value.to_owned())].into(),
            )]
            .into();
            format!(
                "{:?}",
                of_fleet(&View::new("", Diagnosis::from_wire(diagnosis), Vec::new()))
            )
        };
        assert!(found("cells_silent", "us", "7200").contains("cells remove us"));
        assert!(
            found("cells_unreachable", "us", "it is closed; open it")
                .contains("To fix this, open it.")
        );
        assert!(found("cells_live", "us", "5001").contains("-cell=us/6"));
        assert_eq!(found("cells_live", "us", "5000"), "[]");
        assert!(found("recent", "cell_merges_refused", "2").contains("cells-mixing"));
    }
}
