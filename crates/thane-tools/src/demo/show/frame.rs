//! Renders the table and the frame as lines.

use std::time::Duration;

use thane_term::format::{for_terminal, wrap};
use thane_term::terminal::{Colours, Style};

use super::Tick;
use crate::demo::world::{Sight, World};

/// Maximum number of feed lines in a frame.
const FEED_LINES: usize = 10;

/// The number of columns before the text of a feed line.
const FEED_INDENT: usize = 18;

const TITLE: &str = "Three Thane agents on this machine";

/// The size of a terminal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

impl Size {
    /// Uses the given size, defaulting to the smallest common terminal size.
    pub(super) fn of_terminal(columns: Option<usize>, rows: Option<usize>) -> Self {
        Self {
            columns: columns.unwrap_or(80),
            rows: rows.unwrap_or(24),
        }
    }

    /// Wraps text to the width that remains after `indent`.
    fn fold(self, text: &str, indent: usize) -> Vec<String> {
        wrap(text, self.columns.saturating_sub(indent).max(20), 0)
            .split('\n')
            .map(str::to_owned)
            .collect()
    }
}

fn painted_sight(colours: Colours, sight: Sight, text: &str) -> String {
    let style = match sight {
        Sight::Nothing => return text.to_owned(),
        Sight::Alive => Style::Good,
        Sight::Leaving | Sight::Left => Style::Gone,
        Sight::Suspect => Style::Doubtful,
        Sight::Failed => Style::Bad,
    };
    colours.paint(style, text)
}

/// Renders the members, and how each agent sees each of them. The status is the worst of all views.
/// On a narrow terminal, tags and then addresses are omitted.
pub(super) fn table_lines(world: &World, colours: Colours, columns: usize) -> Vec<String> {
    let names = world.numbers().map(|agent| world.name(agent).len());
    let name_width = names.max().unwrap_or(0).max("MEMBER".len());
    let title = |agent: usize| format!("{:10}", format!("{} SEES", world.name(agent)));
    let tags = |member: usize| {
        let tags = world
            .plan(member)
            .tags
            .iter()
            .map(|(key, value)| format!("{key}={value}"));
        tags.collect::<Vec<_>>().join(",")
    };
    let seen: usize = world.numbers().map(|agent| 2 + title(agent).len()).sum();
    let tags_width = 2 + world
        .numbers()
        .map(|member| tags(member).len())
        .max()
        .unwrap_or(0)
        .max("TAGS".len());
    // This includes the frame's indent.
    let with_addresses = 2 + name_width + 17 + 9 + seen;
    let has_addresses = with_addresses <= columns;
    let has_tags = with_addresses + tags_width <= columns;
    let mut head = vec![format!("{:name_width$}", "MEMBER")];
    head.extend(has_addresses.then(|| format!("{:15}", "ADDRESS")));
    head.push(format!("{:7}", "STATUS"));
    head.extend(world.numbers().map(title));
    head.extend(has_tags.then(|| "TAGS".to_owned()));
    let row = |member: usize| {
        let plan = world.plan(member);
        let worst = world.worst_sight(member);
        let mut cells = vec![colours.paint(Style::Bold, &format!("{:name_width$}", plan.name))];
        cells.extend(has_addresses.then(|| format!("{:15}", plan.gossip_address())));
        cells.push(painted_sight(
            colours,
            worst,
            &format!("{:7}", worst.word()),
        ));
        cells.extend(world.numbers().map(|observer| {
            let sight = world.sight(observer, member);
            let width = title(observer).len();
            painted_sight(colours, sight, &format!("{:width$}", sight.word()))
        }));
        cells.extend(has_tags.then(|| tags(member)));
        cells.join("  ")
    };
    let mut lines = vec![colours.paint(Style::Dim, &head.join("  "))];
    lines.extend(world.numbers().map(row));
    lines
}

/// Renders the whole screen.
pub(super) fn frame(
    world: &World,
    table: &[String],
    headline: &str,
    ticks: &[Tick],
    elapsed: Duration,
    colours: Colours,
    size: Size,
) -> Vec<String> {
    let clock = format!("{:5.1}s", elapsed.as_secs_f64());
    let mut lines = vec![
        format!(
            "{}  {}",
            colours.paint(Style::Bold, TITLE),
            colours.paint(Style::Dim, &clock)
        ),
        String::new(),
    ];
    lines.extend(table.iter().map(|line| format!("  {line}")));
    lines.push(String::new());
    lines.extend(
        progress(ticks, colours, size)
            .into_iter()
            .map(|line| format!("  {line}")),
    );
    lines.extend(marked(headline, colours, size));
    lines.push(String::new());
    lines.push(format!(
        "  {}",
        colours.paint(Style::Dim, "EVENTS, AS EACH AGENT SEES THEM")
    ));
    // Leave one row for the cursor, below the last line.
    let left = size.rows.saturating_sub(lines.len() + 1);
    for seen in world.last_seen(FEED_LINES.min(left)) {
        let at = format!("{:5.1}s", seen.at.as_secs_f64());
        // Names and payloads come from the network, so sanitize them even though we sent them.
        let sentence = seen.what.sentence().replace(['\n', '\t'], " ");
        let sentence: String = for_terminal(&sentence)
            .chars()
            .take(size.columns.saturating_sub(FEED_INDENT))
            .collect();
        lines.push(format!(
            "  {}  {:6}  {sentence}",
            colours.paint(Style::Dim, &at),
            world.name(seen.by)
        ));
    }
    lines
}

/// Renders the final screen: the table, each step's result, and the closing message.
pub(super) fn farewell(
    table: &[String],
    headline: &str,
    ticks: &[Tick],
    colours: Colours,
    size: Size,
) -> Vec<String> {
    let mut lines = vec![colours.paint(Style::Bold, TITLE), String::new()];
    lines.extend(table.iter().map(|line| format!("  {line}")));
    lines.push(String::new());
    lines.extend(summary_lines(ticks, colours, size));
    lines.push(String::new());
    lines.extend(marked(headline, colours, size));
    lines
}

/// Renders the sentence that describes the current action.
fn marked(headline: &str, colours: Colours, size: Size) -> Vec<String> {
    size.fold(headline, 4)
        .iter()
        .enumerate()
        .map(|(index, line)| {
            let mark = if index == 0 {
                colours.paint(Style::Mark, ">")
            } else {
                " ".to_owned()
            };
            format!("  {mark} {}", colours.paint(Style::Bold, line))
        })
        .collect()
}

/// Renders the checklist of completed, current and upcoming steps, wrapped as needed.
fn progress(ticks: &[Tick], colours: Colours, size: Size) -> Vec<String> {
    let awaited = ticks.iter().position(|tick| tick.done.is_none());
    let mut lines = vec![String::new()];
    let mut column = 0;
    for (index, tick) in ticks.iter().enumerate() {
        let (style, mark) = match tick.done {
            Some(_) => (Style::Good, "[x]"),
            None if awaited == Some(index) => (Style::Bold, "[.]"),
            None => (Style::Dim, "[ ]"),
        };
        let step = format!("{mark} {}", tick.name);
        if column > 0 && 2 + column + 1 + step.len() > size.columns {
            lines.push(String::new());
            column = 0;
        }
        let line = lines.last_mut().expect("invariant: there is a first line");
        if column > 0 {
            line.push(' ');
            column += 1;
        }
        column += step.len();
        line.push_str(&colours.paint(style, &step));
    }
    lines
}

/// Renders the result of each step.
fn summary_lines(ticks: &[Tick], colours: Colours, size: Size) -> Vec<String> {
    let width = ticks.iter().map(|tick| tick.name.len()).max().unwrap_or(0);
    let lines = |tick: &Tick| {
        let name = format!("{:width$}", tick.name);
        let Some((took, proof)) = &tick.done else {
            return vec![colours.paint(Style::Dim, &format!("  [ ] {name}"))];
        };
        let took = colours.paint(Style::Dim, &format!("{:>6}", super::duration(*took)));
        let indent = width + 16;
        size.fold(proof, indent)
            .iter()
            .enumerate()
            .map(|(index, proof)| match index {
                0 => format!(
                    "  {} {name}  {took}  {proof}",
                    colours.paint(Style::Good, "[x]")
                ),
                _ => format!("{:indent$}{proof}", ""),
            })
            .collect()
    };
    ticks.iter().flat_map(lines).collect()
}

#[cfg(test)]
mod tests {
    use thane_wire::rpc::{EventName, Member};

    use super::*;
    use crate::demo::ports::Ports;
    use crate::demo::watch::Word;
    use crate::demo::world::Plan;

    fn world() -> World {
        let tags: &[(&str, &str)] = &[("role", "web"), ("zone", "a")];
        let mut world = World::new(vec![
            Plan {
                name: "ash",
                tags,
                ports: Ports {
                    gossip: 15001,
                    rpc: 15002,
                },
            },
            Plan {
                name: "birch",
                tags: &[],
                ports: Ports {
                    gossip: 15003,
                    rpc: 15004,
                },
            },
        ]);
        world.begin_life(0);
        let member = |name: &str| Member {
            name: name.into(),
            status: "alive".into(),
            ..Member::default()
        };
        world.observe(
            0,
            1,
            Word::Members(vec![member("ash"), member("birch")]),
            Duration::ZERO,
        );
        let suspect = Word::Member {
            event: EventName::MemberSuspect,
            member: "birch".to_owned(),
            by: Some("ash".to_owned()),
        };
        world.observe(0, 1, suspect, Duration::from_millis(1250));
        world
    }

    const WIDE: Size = Size {
        columns: 200,
        rows: 50,
    };

    fn drawn(
        world: &World,
        headline: &str,
        ticks: &[Tick],
        colours: Colours,
        size: Size,
    ) -> Vec<String> {
        let table = table_lines(world, colours, size.columns);
        frame(
            world,
            &table,
            headline,
            ticks,
            Duration::from_millis(2345),
            colours,
            size,
        )
    }

    /// Runs the whole story on terminals of all sizes, and checks that nothing is cut off or
    /// scrolls away.
    #[test]
    fn everything_fits_on_the_screen() {
        let tags: &[(&str, &str)] = &[("role", "web")];
        let plan = |name| Plan {
            name,
            tags,
            ports: Ports {
                gossip: 15001,
                rpc: 15002,
            },
        };
        let mut world = World::new(vec![plan("ash"), plan("birch"), plan("cedar")]);
        world.begin_life(0);
        for _ in 0..30 {
            let event = EventName::MemberSuspect;
            let word = Word::Member {
                event,
                member: "cedar".to_owned(),
                by: Some("birch".to_owned()),
            };
            world.observe(0, 1, word, Duration::from_secs(100));
        }
        let ticks = [
            "started", "joined", "observed", "stopped", "failed", "back", "event", "left",
        ]
        .map(|name| {
            let proof = match name {
                "left" => "all three left one by one, with exit code 0",
                _ => "each agent sees three members alive again",
            };
            let proof = proof.to_owned();
            Tick {
                name,
                done: Some((Duration::from_secs(12), proof)),
            }
        });
        let headline = "Starting three agents on 127.0.0.1, each in a separate process.";
        for (columns, rows) in [(80, 24), (60, 30), (200, 50)] {
            let size = Size { columns, rows };
            let table = table_lines(&world, Colours::None, columns);
            for lines in [
                drawn(&world, headline, &ticks, Colours::None, size),
                farewell(&table, headline, &ticks, Colours::None, size),
            ] {
                let text = lines.join("\n");
                assert!(lines.len() < rows, "{columns} x {rows}:\n{text}");
                assert!(
                    lines
                        .iter()
                        .all(|line| line.trim_end().chars().count() <= columns),
                    "{columns}:\n{text}"
                );
                assert!(
                    text.contains("MEMBER") && text.contains("cedar SEES"),
                    "{text}"
                );
            }
            assert_eq!(table[0].contains("TAGS"), columns >= 80);
        }
    }

    #[test]
    fn the_frame_has_the_table_the_steps_and_the_feed() {
        let ticks = [
            Tick {
                name: "started",
                done: Some((Duration::from_secs(1), "all answer".to_owned())),
            },
            Tick {
                name: "joined",
                done: None,
            },
            Tick {
                name: "left",
                done: None,
            },
        ];
        let lines = drawn(&world(), "Joining.", &ticks, Colours::None, WIDE);
        let lines: Vec<&str> = lines.iter().map(|line| line.trim_end()).collect();
        assert_eq!(
            lines,
            [
                "Three Thane agents on this machine    2.3s",
                "",
                "  MEMBER  ADDRESS          STATUS   ash SEES    birch SEES  TAGS",
                "  ash     127.0.0.1:15001  alive    alive       -           role=web,zone=a",
                "  birch   127.0.0.1:15003  suspect  suspect     -",
                "",
                "  [x] started [.] joined [ ] left",
                "  > Joining.",
                "",
                "  EVENTS, AS EACH AGENT SEES THEM",
                "    1.2s  ash     birch is suspected by ash",
            ]
        );
        assert_eq!(
            summary_lines(&ticks, Colours::None, WIDE),
            [
                "  [x] started    1.0s  all answer",
                "  [ ] joined ",
                "  [ ] left   "
            ]
        );
    }

    #[test]
    fn colours_change_nothing_but_colours() {
        let coloured = drawn(&world(), "Joining.", &[], Colours::Ansi, WIDE).join("\n");
        assert!(coloured.contains("\x1b[1;33msuspect"));
        let mut plain = String::new();
        let mut rest = coloured.as_str();
        while let Some((before, code)) = rest.split_once("\x1b[") {
            plain.push_str(before);
            rest = code.split_once('m').unwrap().1;
        }
        plain.push_str(rest);
        assert_eq!(
            plain,
            drawn(&world(), "Joining.", &[], Colours::None, WIDE).join("\n")
        );
    }
}
