//! The common parts of the tests of the manual's examples.

/// A loopback address of this process, by its last number.
pub(crate) fn own_host(last: u8) -> String {
    super::loopback::own_host(last)
}

/// The code blocks of a page in this language, without their indentation.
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
