//! Checks that the manual's lines are short enough to diff well, and that every page is linked from
//! an index.

use super::{Source, links};
use std::{collections::BTreeSet, path::Path};

/// Maximum length of a line of prose, in characters. Tables and code are exempt.
const PROSE_LINE_MAX: usize = 140;

/// The indexes. One of them must link to each page under `docs`.
const INDEXES: [&str; 2] = ["README.md", "docs/SUMMARY.md"];

pub(super) fn check(sources: &[Source]) -> Vec<String> {
    let pages = || {
        sources
            .iter()
            .filter(|source| links::is_markdown(&source.path))
    };
    let is_index = |page: &Source| INDEXES.iter().any(|index| page.path == Path::new(index));
    let linked: BTreeSet<_> = pages()
        .filter(|page| is_index(page))
        .flat_map(links::linked_files)
        .collect();
    let mut complaints: Vec<_> = pages().flat_map(long_lines).collect();
    for page in pages().filter(|page| page.path.starts_with("docs")) {
        if !is_index(page) && !linked.contains(&page.path) {
            let [readme, summary] = INDEXES;
            complaints.push(format!(
                "{}: neither {readme} nor {summary} links to this page",
                page.path.display()
            ));
        }
    }
    complaints
}

fn long_lines(page: &Source) -> Vec<String> {
    let is_long =
        |line: &str| !line.trim_start().starts_with('|') && line.chars().count() > PROSE_LINE_MAX;
    let long = links::prose(&page.text).filter(|(_, line)| is_long(line));
    long.map(|(number, _)| {
        format!(
            "{}:{number}: more than {PROSE_LINE_MAX} characters; wrap the line",
            page.path.display()
        )
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_and_unlinked_pages_are_reported() {
        let page = |path: &str, text: String| Source {
            path: path.into(),
            text,
        };
        let long = "x".repeat(PROSE_LINE_MAX + 1);
        let sources = [
            page("README.md", "[one](docs/one.md)\n".to_owned()),
            page(
                "docs/one.md",
                format!("short\n{long}\n| {long} |\n```\n{long}\n```\n"),
            ),
            page("docs/two.md", String::new()),
            page(
                "docs/SUMMARY.md",
                "- [Three](./how-to/three.md#top)\n".to_owned(),
            ),
            page("docs/how-to/three.md", "[four](four.md)\n".to_owned()),
            page("docs/how-to/four.md", String::new()),
            page("docs/data.json", long),
        ];
        assert_eq!(
            check(&sources),
            [
                "docs/one.md:2: more than 140 characters; wrap the line",
                "docs/two.md: neither README.md nor docs/SUMMARY.md links to this page",
                "docs/how-to/four.md: neither README.md nor docs/SUMMARY.md links to this page",
            ]
        );
    }
}
