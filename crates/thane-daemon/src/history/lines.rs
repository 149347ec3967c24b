//! Puts related entries on one line, without moving any far from its time.
//!
//! A line is dated by its first entry. It therefore takes entries for only a minute, and a line of
//! changes ends when a problem begins, so that the order of the two is always true.

use std::collections::BTreeMap;

use super::entry::{Entry, Kind, State};
use super::gaps::Gaps;
use super::journal::PRECISION;
use super::reason::Reason;

/// In the history of one service or member, each problem has its own line if that makes at most this
/// many. They fit a small terminal.
const SEPARATE_LINES_MAX: usize = 17;

pub(super) type Line<'a> = Vec<&'a Entry>;

/// What the entries of a line have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Topic<'a> {
    is_routine: bool,
    kind: Kind,
    state: State,
    service: Option<&'a str>,
    /// A crash and a power cut in the same minute are two stories.
    failure: Option<Failure<'a>>,
    /// A shared line would blame both members for the services of one.
    takes_services: bool,
    /// Whether the start and the end of a check's period are uncertain.
    doubts: Option<(bool, bool)>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Failure<'a> {
    Known(Reason),
    Described(&'a str),
}

impl<'a> Topic<'a> {
    fn of(entry: &'a Entry, gaps: &Gaps<'_>) -> Self {
        let is_deploy = Kind::DEPLOYS.contains(&entry.kind);
        let is_check = Kind::ILLNESSES.contains(&entry.kind);
        let failure = match entry.reason {
            None | Some(Reason::Unknown) => Failure::Described(&entry.cause),
            Some(reason) => Failure::Known(reason),
        };
        Self {
            is_routine: entry.is_routine(),
            kind: if is_deploy {
                Kind::Deployed
            } else {
                entry.kind
            },
            state: entry.state,
            service: entry.subjects.first().map(|it| &*it.service),
            failure: (entry.kind == Kind::Failed).then_some(failure),
            takes_services: entry.kind == Kind::Left && !entry.affects.is_empty(),
            doubts: is_check.then(|| {
                (
                    gaps.hide_start_of(entry),
                    gaps.shortest_length(entry).is_some(),
                )
            }),
        }
    }
}

/// Groups entries that are sorted by their start.
pub(super) fn group<'a>(entries: &'a [Entry], gaps: &Gaps<'_>) -> Vec<Line<'a>> {
    let mut lines: Vec<Line<'_>> = Vec::new();
    let mut line_of_topic = BTreeMap::new();
    let mut line_of_subjects = BTreeMap::new();
    let mut line_of_deploy = BTreeMap::new();
    let mut last_problem = None;
    for entry in entries {
        let topic = Topic::of(entry, gaps);
        let own_line = line_of_subjects
            .get(&(entry.kind, &entry.subjects))
            .copied();
        let deploy_lines = entry
            .subjects
            .iter()
            .filter_map(|it| line_of_deploy.get(&(&it.member, &it.service)));
        let last_deploy = deploy_lines.max().copied();
        let open = line_of_topic.get(&topic).copied().filter(|&line: &usize| {
            let is_recent = entry.at - lines[line][0].at <= PRECISION;
            let precedes_problem = topic.is_routine && Some(line) < last_problem;
            let precedes_deploy = !topic.is_routine && Some(line) < last_deploy;
            let changes_order = precedes_problem || precedes_deploy;
            // The journal folds repeats, so it had a reason to separate an instance's two failures.
            let is_second_failure = topic.doubts.is_some() && own_line == Some(line);
            let needs_own_line = is_second_failure || entry.kind == Kind::AgentDown;
            is_recent && !changes_order && !needs_own_line
        });

        let line = open.unwrap_or(lines.len());
        if open.is_none() {
            lines.push(Line::new());
            if !topic.is_routine {
                last_problem = Some(line);
            }
        }
        lines[line].push(entry);
        if topic.kind == Kind::Deployed {
            line_of_deploy.extend(
                entry
                    .subjects
                    .iter()
                    .map(|it| ((&it.member, &it.service), line)),
            );
        }
        line_of_topic.insert(topic, line);
        line_of_subjects.insert((entry.kind, &entry.subjects), line);
    }
    lines
}

/// Gives each problem its own line, and thereby its own cause, if the history stays short.
pub(super) fn separate_problems(lines: Vec<Line<'_>>) -> Vec<Line<'_>> {
    let mut separate: Vec<_> = lines
        .iter()
        .flat_map(|line| line.chunk_by(|entry, _| entry.is_routine()))
        .map(<[_]>::to_vec)
        .collect();
    separate.sort_by_key(|line| line[0].at);
    if separate.len() <= SEPARATE_LINES_MAX {
        separate
    } else {
        lines
    }
}
