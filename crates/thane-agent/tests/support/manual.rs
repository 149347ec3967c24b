//! Shared helpers for testing the manual's examples.

/// Returns the loopback address in this process's block that has this last byte.
pub(crate) fn own_host(last: u8) -> String {
    super::loopback::own_host(last)
}

/// Returns a page's code blocks in this language, without their indentation.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(begins) = line.trim_start().strip_prefix("```") else { continue };
        let indentation = line.len() - line.trim_start().len();
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block: String = block.flat_map(|line| [line.get(indentation..).unwrap_or(""), "\n"]).collect();
        if begins == language {
            found.push(block);
        }
    }
    found
}
