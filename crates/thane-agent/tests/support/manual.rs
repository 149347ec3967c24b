//! Shared helpers for testing the manual's examples.

use std::fmt::Write as _;

use std::sync::LazyLock;

use super::loopback::Block;

/// Like `loopback::own_host`, but in a separate block for the manual's examples.
pub(crate) fn own_host(last: u8) -> String {
    static BLOCK: LazyLock<Block> = LazyLock::new(Block::take);
    BLOCK.address(last).to_string()
}

/// Returns a page's code blocks in this language, without their indentation.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(begins) = line.trim_start().strip_prefix("```") else {
            continue;
        };
        let indentation = line.len() - line.trim_start().len();
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block: String = block
            .flat_map(|line| [line.get(indentation..).unwrap_or(""), "\n"])
            .collect();
        if begins == language {
            found.push(block);
        }
    }
    found
}

/// Turns each `console` block into an `sh` block: the commands after `$ `, without their output.
pub(crate) fn with_transcripts<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let mut text = String::new();
    let mut in_transcript = false;
    for line in lines {
        if line.starts_with("```") {
            in_transcript = line == "```console";
            writeln!(text, "{}", if in_transcript { "```sh" } else { line }).unwrap();
        } else if let Some(line) = if in_transcript {
            line.strip_prefix("$ ")
        } else {
            Some(line)
        } {
            writeln!(text, "{line}").unwrap();
        }
    }
    text
}
