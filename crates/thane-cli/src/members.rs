//! `thane members`.

use std::collections::BTreeMap;

use thane::{MemberFilter, SortExt};
use thane_api::documents::members::{Members, Protocol, address, protocol};
use thane_term::format::one_line;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Output, complain};
use thane_term::terminal::Style;
use thane_wire::rpc::{Member, Request, ResponseBody};

use super::connection::{OrFailed as _, connect_as_host, with_connection};
use super::encoding::{FORMAT, Format, with_format};
use super::fan_out::{self, with_cells};
use super::tags::tag_map;

thane_term::flags! {
    DETAILED: bool = "detailed",
    NAME: str = "name",
    STATUS_FLAG: str = "status",
    ROLE: str = "role",
    TAG: [String] = "tag",
}

const ROLE_WARNING: &str = "Deprecation warning: 'Role' has been replaced with 'Tags'";

pub fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "members [flags]",
        "List the members of the cluster",
        "Lists the members of the cluster as the agent sees them, with their name, address, status \
         and tags. The status is alive, leaving, left or failed. An unreachable member is still \
         alive, and is named in a note on standard error. A filter is a regular expression that \
         must match the whole value; put alternatives in parentheses.",
    ))))
    .flag(DETAILED, "Also show each member's protocol versions.")
    .flag(NAME, "List only members whose name matches.")
    .flag(STATUS_FLAG, "List only members whose status matches.")
    .flag(
        ROLE,
        "List only members whose 'role' tag matches. Equivalent to -tag role=REGEXP.",
    )
    .flag(TAG, "List only members whose tag matches, as key=regexp.")
    .example("thane members -status=alive -tag role=web")
    .example("thane members -status='(left|failed)'")
    .example("thane members -format=json")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let wants_json = &parsed[FORMAT] == "json";
    let mut tags = tag_map(parsed, TAG)?;
    let role = &parsed[ROLE];
    if !role.is_empty() {
        // Differs from Serf, which prints the warning before the JSON and so breaks parsers.
        if wants_json {
            complain(&format!("{ROLE_WARNING}\n"));
        } else {
            output.line(ROLE_WARNING)?;
        }
        tags.insert("role".to_owned(), role.to_owned());
    }
    let filter = MemberFilter {
        tags,
        status: parsed[STATUS_FLAG].to_owned(),
        name: parsed[NAME].to_owned(),
    };
    if fan_out::is_wanted(parsed)? {
        return of_cells(parsed, filter, output);
    }
    let mut list = connect_as_host(parsed)?
        .member_list(&filter)
        .or_failed("retrieving members")?;
    // Serf lists members in the order of its internal table, so no script can rely on the order.
    list.members.sort_indirect_by(|a, b| a.name.cmp(&b.name));
    let members = &list.members;
    match Format::of(parsed)? {
        Format::Text if parsed[DETAILED] => {
            output.table(&detailed_rows(members), TAGS, colour)?;
        }
        Format::Text => output.table(
            &members.iter().map(columns).collect::<Vec<_>>(),
            TAGS,
            colour,
        )?,
        Format::Json => return output.json(&Members::of(&list)),
    }
    // Scripts parse the table, so the mark goes to standard error.
    for name in &list.unreachable {
        complain(&format!(
            "Note: {} is unreachable, but has not been declared failed.\n",
            one_line(name)
        ));
    }
    Ok(())
}

/// Lists the members of all selected cells. Cells that respond late are printed as they arrive.
fn of_cells(
    parsed: &Parsed,
    MemberFilter { name, status, tags }: MemberFilter,
    output: &mut Output,
) -> CommandResult {
    let format = Format::of(parsed)?;
    let request = Request::MembersFiltered {
        tags: Some(tags),
        status,
        name,
    };
    let mut cells = BTreeMap::new();
    let report = fan_out::gather(parsed, "retrieving members", &request, |responses, _| {
        for (cell, answer) in responses {
            if let Some(ResponseBody::Members(members)) = answer.response.body {
                cells.insert(cell, members);
            }
        }
        match format {
            Format::Text => print_cells(parsed, &std::mem::take(&mut cells), output),
            Format::Json => Ok(()),
        }
    })?;
    if format == Format::Json {
        output.json(&Members::of_cells(&cells))?;
    }
    report.verdict(parsed)
}

fn print_cells(
    parsed: &Parsed,
    cells: &BTreeMap<String, Vec<Member>>,
    output: &mut Output,
) -> CommandResult {
    let rows = cells.iter().flat_map(|(cell, members)| {
        detailed_rows(members)
            .into_iter()
            .map(|[a, b, c, d, e, f]| [cell.clone(), a, b, c, d, e, f])
    });
    let colour = |column: usize, text: &str| colour(column.checked_sub(1)?, text);
    if cells.values().all(Vec::is_empty) {
        Ok(())
    } else if parsed[DETAILED] {
        Ok(output.table(&rows.collect::<Vec<_>>(), TAGS + 1, colour)?)
    } else {
        Ok(output.table(
            &rows.map(|[brief @ .., _, _]| brief).collect::<Vec<_>>(),
            TAGS + 1,
            colour,
        )?)
    }
}

/// The indexes of the status column and of the tags column, which may be long.
const STATUS: usize = 2;
const TAGS: usize = 3;

fn columns(member: &Member) -> [String; 4] {
    let tags: Vec<_> = member
        .tags
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    [
        member.name.clone(),
        address(member),
        member.status.clone(),
        tags.join(","),
    ]
}

fn detailed_rows(members: &[Member]) -> Vec<[String; 6]> {
    members
        .iter()
        .map(|member| {
            let [name, address, status, tags] = columns(member);
            let Protocol { max, min, version } = protocol(member);
            let version = format!("Protocol Version: {version}");
            let range = format!("Available Protocol Range: [{min}, {max}]");
            [name, address, status, tags, version, range]
        })
        .collect()
}

fn colour(column: usize, cell: &str) -> Option<Style> {
    if column == STATUS {
        Style::of_status(cell)
    } else {
        None
    }
}
