//! Suggestions for mistyped names.

/// Maximum length of a name for which [`nearest`] makes a suggestion. No name in Thane is longer
/// than this.
const NAME_CHARS_MAX: usize = 32;
/// Maximum number of characters that [`edit_distance`] compares.
const COMPARED_CHARS_MAX: usize = 64;

/// Returns the candidate that is closest to `typed`, if the difference looks like a typo: one
/// wrong, missing, added or swapped letter, or two in a name of more than five letters.
pub fn nearest<'a>(typed: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let edits_max = match typed.chars().take(NAME_CHARS_MAX + 1).count() {
        1..=5 => 1,
        6..=NAME_CHARS_MAX => 2,
        _ => return None,
    };
    closest(typed, candidates, strsim::osa_distance, edits_max)
}

/// Like [`nearest`], but tolerates two edits in any name and up to a third of the letters of a long
/// one, such as the name of a region. Distances are those of [`edit_distance`].
pub fn nearest_lenient<'a>(
    typed: &str,
    candidates: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    closest(
        typed,
        candidates,
        strsim::levenshtein,
        (typed.chars().count() / 3).max(2),
    )
}

/// Returns the Levenshtein distance between the first 64 characters of two words.
pub fn edit_distance(a: &str, b: &str) -> usize {
    strsim::levenshtein(compared(a), compared(b))
}

/// Ties go to the candidate that sorts first.
fn closest<'a>(
    typed: &str,
    candidates: impl Iterator<Item = &'a str>,
    distance: fn(&str, &str) -> usize,
    edits_max: usize,
) -> Option<&'a str> {
    let (edits, closest) = candidates
        .map(|candidate| (distance(compared(typed), compared(candidate)), candidate))
        .min()?;
    (edits <= edits_max).then_some(closest)
}

/// The start of a word, because a comparison takes quadratic time.
fn compared(word: &str) -> &str {
    let end = word.char_indices().nth(COMPARED_CHARS_MAX);
    end.map_or(word, |(at, _)| &word[..at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_are_distinguished_from_other_words() {
        let names = ["join", "retry-join", "rpc-addr", "tag", "bind"];
        for (typed, expected) in [
            ("jion", Some("join")),
            ("joni", Some("join")),
            ("joins", Some("join")),
            ("rpcaddr", Some("rpc-addr")),
            ("rpc_adr", Some("rpc-addr")),
            ("tags", Some("tag")),
            ("bogus", None),
            ("", None),
            ("x", None),
        ] {
            assert_eq!(nearest(typed, names.into_iter()), expected, "{typed}");
        }
        assert_eq!(nearest(&"x".repeat(1 << 20), names.into_iter()), None);
    }

    #[test]
    fn the_lenient_search_tolerates_a_third_of_the_letters() {
        let names = ["Japan East", "Germany West Central", "tag"];
        for (typed, expected) in [
            ("Japan Est", Some("Japan East")),
            ("Germany Central", Some("Germany West Central")),
            ("t", Some("tag")),
            ("Japan", None),
        ] {
            assert_eq!(
                nearest_lenient(typed, names.into_iter()),
                expected,
                "{typed}"
            );
        }
        assert_eq!(edit_distance("nodse", "nodes"), 2);
    }
}
