//! Combines the tags in the configuration with the changes that clients make at run time.

use thane::Tags;

/// Applies the difference between two configurations to the current tags. A client's change stays,
/// unless the configuration gives that tag a new value.
pub(super) fn reconfigured(current: &Tags, before: &Tags, after: &Tags) -> Tags {
    let mut tags = current.clone();
    tags.retain(|key, value| after.contains_key(key) || before.get(key) != Some(&*value));
    for (key, value) in after {
        if before.get(key) != Some(value) {
            tags.insert(key.clone(), value.clone());
        }
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_changes_only_the_tags_that_the_configuration_has_changed() {
        let tags = |value: Option<&str>| -> Tags {
            let pairs = value.map(|value| ("role".to_owned(), value.to_owned()));
            pairs.into_iter().collect()
        };
        let [old, new, own] = ["old", "new", "own"].map(Some);
        for (name, before, current, after, expected) in [
            ("added by a client", None, own, None, own),
            ("changed by a client", old, own, old, own),
            ("deleted by a client", old, None, old, None),
            ("added in the configuration", None, None, new, new),
            ("changed in the configuration", old, old, new, new),
            ("deleted in the configuration", old, old, None, None),
            ("changed by both", old, own, new, new),
            ("taken over by a client", old, own, None, own),
        ] {
            let found = reconfigured(&tags(current), &tags(before), &tags(after));
            assert_eq!(found, tags(expected), "{name}");
        }
    }
}
