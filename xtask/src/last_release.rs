//! The last release, which the checks of upgrades start from.

const VERSION: &str = "0.1.4";
pub(crate) const COMMIT: &str = "d436a892";

/// Complains if a version that came after [`VERSION`] has been released.
pub(crate) fn check(changelog: &str) -> Option<String> {
    let mut headings = changelog
        .lines()
        .filter_map(|line| line.strip_prefix("## "));
    let position = headings.position(|version| version == VERSION);
    // The first section may describe the release that is being prepared.
    position.is_none_or(|position| position > 1).then(|| {
        format!(
            "{}: {VERSION} is not the last release; update the version and the commit, and copy \
             that release's examples to crates/thane-order/tests/last_release",
            file!()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_must_follow_each_release() {
        let changelog = format!("## 9.0.0\n## {VERSION}\n");
        assert_eq!(check(&changelog), None);
        assert!(check(&format!("## Unreleased\n{changelog}")).is_some());
    }
}
