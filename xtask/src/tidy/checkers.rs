//! Checks that the tests which the table of checkers names exist.

use super::Source;
use std::path::Path;

const TABLE: &str = "design/checkers.md";

pub(super) fn check(sources: &[Source]) -> Vec<String> {
    let Some(table) = sources.iter().find(|it| it.path == Path::new(TABLE)) else {
        return vec![format!("{TABLE}: the file is missing")];
    };
    let exists = |name: &str| {
        let definition = format!("fn {name}(");
        sources.iter().any(|it| it.text.contains(&definition))
    };
    test_names(&table.text)
        .filter(|name| !exists(name))
        .map(|name| format!("{TABLE}: there is no test `{name}`; name the guarantee's new checker"))
        .collect()
}

/// A test's name is a sentence, so it has more words than any other name on the page.
fn test_names(text: &str) -> impl Iterator<Item = &str> {
    const WORDS_MIN: usize = 4;

    let quoted = text.split('`').skip(1).step_by(2);
    quoted.filter(|name| name.split('_').count() >= WORDS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sentences_count_as_test_names() {
        let text = "`Monotonic`, `rejoin_after_leave` and `a_lock_has_one_holder`";
        assert_eq!(
            test_names(text).collect::<Vec<_>>(),
            ["a_lock_has_one_holder"]
        );
    }
}
