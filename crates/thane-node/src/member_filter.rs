//! Selecting members by regular expressions, as Serf's `members-filtered` does.

use std::collections::BTreeMap;

use thane_core::{Member, Pattern};
use thane_wire::tags;

/// Regular expressions that must all match. Each is anchored at both ends. The default filter
/// matches every member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberFilter {
    /// The pattern for the name. Ignored if empty.
    pub name: String,
    /// The pattern for the status. Ignored if empty.
    pub status: String,
    /// Patterns for tag values, by tag name. A missing tag is treated as empty.
    pub tags: BTreeMap<String, String>,
}

impl MemberFilter {
    /// Compiles the filter into a predicate.
    ///
    /// # Errors
    /// If an expression is malformed. The error names the first such expression.
    pub fn compile(&self) -> Result<impl Fn(&Member) -> bool + use<>, String> {
        let compile = |expression: &str| {
            Pattern::anchored(expression)
                .map_err(|error| format!("Failed to compile regex: {expression:?}: {error}"))
        };
        let unless_empty = |expression: &str| {
            (!expression.is_empty())
                .then(|| compile(expression))
                .transpose()
        };
        let name = unless_empty(&self.name)?;
        let status = unless_empty(&self.status)?;
        let tags = self
            .tags
            .iter()
            .map(|(key, expression)| compile(expression).map(|it| (key.clone(), it)));
        let tags = tags.collect::<Result<Vec<_>, _>>()?;
        Ok(move |member: &Member| {
            name.as_ref()
                .is_none_or(|pattern| pattern.is_match(member.name.as_bytes()))
                && status
                    .as_ref()
                    .is_none_or(|pattern| pattern.is_match(member.status.to_string().as_bytes()))
                && tags.iter().all(|(key, pattern)| {
                    pattern.is_match(tags::raw_value(&member.meta, key).unwrap_or_default())
                })
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use thane_core::{Config, Node, Time};

    use super::*;

    pub(crate) fn member(name: &str, tags: &[(&str, &str)]) -> Member {
        let mut config = Config::lan(name, ([127, 0, 0, 1], 7946).into());
        config.tags = tags
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        Node::new(config, 0.into(), Time::ZERO).unwrap().local()
    }

    #[test]
    fn all_filters_must_match_and_a_missing_tag_is_empty() {
        let web = member("alpha", &[("role", "web"), ("dc", "east")]);
        for (tags, status, name, expected) in [
            (&[][..], "", "", true),
            (&[("role", "web")], "", "", true),
            (&[("role", "w")], "", "", false),
            (&[("role", "w.*")], "alive", "al.*", true),
            (&[("role", "web"), ("dc", "west")], "", "", false),
            (&[("nosuch", "")], "", "", true),
            (&[("role", "")], "", "", false),
            (&[("nosuch", ".+")], "", "", false),
            (&[], "alive|left", "", true),
            (&[], "failed", "", false),
        ] {
            let tags = tags
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect();
            let filter = MemberFilter {
                tags,
                status: status.into(),
                name: name.into(),
            };
            assert_eq!(filter.compile().unwrap()(&web), expected, "{filter:?}");
        }
    }

    #[test]
    fn a_bad_expression_is_named_in_one_line() {
        let error = MemberFilter {
            name: "we**b".into(),
            ..MemberFilter::default()
        }
        .compile()
        .err()
        .unwrap();
        assert!(
            error.starts_with(r#"Failed to compile regex: "we**b": character 3, `**`: "#),
            "{error}"
        );
        assert!(!error.contains('\n'), "{error}");
    }
}
