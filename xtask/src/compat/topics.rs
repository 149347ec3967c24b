//! The topics of Serf's behavior, each with the tests that cover it or the text that documents a
//! difference.
//!
//! `xtask/compat/AREA.toml` has one entry per topic:
//!
//! ```toml
//! [[topic]]
//! name = "State exchange: what is sent and what is refused"
//! tests = ["thane-core/node::push_pull::merges_states"]
//! differs = ["judges a state exchange as a whole"]
//! ```
//!
//! A test is named `PACKAGE/TARGET::PATH`. The target is `lib`, a binary or an integration test,
//! and the path is as printed by `cargo test -- --list`. A difference is quoted verbatim from
//! `COMPATIBILITY.md`.

use anyhow::{Context as _, Result, bail};
use std::{collections::BTreeSet, fs};
use toml::de::{DeTable, DeValue};

/// The directory of the topic files.
const FOLDER: &str = "xtask/compat";

/// The file that documents the differences.
const DIFFERENCES: &str = "COMPATIBILITY.md";

/// The topics of one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Area {
    /// The file name without its extension.
    pub(super) name: String,
    pub(super) topics: Vec<Topic>,
}

/// One aspect of Serf's behavior.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) tests: Vec<String>,
    pub(super) differs: Vec<String>,
    /// Whether it lists at least one test or difference, and all of them exist.
    pub(super) is_covered: bool,
}

/// Reads all topics, and checks that their tests and differences exist.
pub(super) fn check(is_test: impl Fn(&str) -> bool) -> Result<(Vec<Area>, Vec<String>)> {
    let differences =
        fs::read_to_string(DIFFERENCES).with_context(|| format!("cannot read {DIFFERENCES}"))?;
    let mut areas = read()?;
    let complaints = areas
        .iter_mut()
        .flat_map(|area| complaints(area, &is_test, &differences))
        .collect();
    Ok((areas, complaints))
}

fn read() -> Result<Vec<Area>> {
    let mut areas = Vec::new();
    for entry in
        fs::read_dir(FOLDER).with_context(|| format!("cannot read the directory {FOLDER}"))?
    {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "toml") {
            continue;
        }
        let what = || path.display().to_string();
        let text = fs::read_to_string(&path).with_context(what)?;
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        areas.push(Area {
            name,
            topics: parse(&text).with_context(what)?,
        });
    }
    areas.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(areas)
}

/// Parses one topic file.
fn parse(text: &str) -> Result<Vec<Topic>> {
    let document = match DeTable::parse(text) {
        Ok(document) => document.into_inner(),
        Err(error) => {
            let line = error
                .span()
                .map_or(0, |span| text[..span.start].lines().count());
            bail!("line {line}: {}", error.message());
        }
    };
    let mut topics = Vec::new();
    for (key, value) in document {
        let (key, DeValue::Array(entries)) = (key.into_inner(), value.into_inner()) else {
            bail!("the file must contain only `[[topic]]` tables");
        };
        if key != "topic" {
            bail!("unknown table `[[{key}]]`; only `[[topic]]` is allowed");
        }
        for entry in entries {
            let line = text[..entry.span().start].lines().count() + 1;
            let DeValue::Table(entry) = entry.into_inner() else {
                bail!("line {line}: expected `[[topic]]`")
            };
            topics.push(topic(entry).with_context(|| format!("in the topic at line {line}"))?);
        }
    }
    Ok(topics)
}

fn topic(entry: DeTable<'_>) -> Result<Topic> {
    let mut topic = Topic::default();
    for (key, value) in entry {
        let value = value.into_inner();
        match (key.into_inner().as_ref(), value) {
            ("name", DeValue::String(name)) => topic.name = name.into_owned(),
            ("tests", value) => topic.tests = strings(value)?,
            ("differs", value) => topic.differs = strings(value)?,
            (key, _) => bail!("`{key}` is an unknown key, or its value is not a string"),
        }
    }
    Ok(topic)
}

fn strings(value: DeValue<'_>) -> Result<Vec<String>> {
    let DeValue::Array(values) = value else {
        bail!("`tests` and `differs` must be lists of strings")
    };
    let text = |value: DeValue<'_>| match value {
        DeValue::String(text) => Ok(text.into_owned()),
        other => bail!("{other:?} is not a string"),
    };
    values
        .into_iter()
        .map(|value| text(value.into_inner()))
        .collect()
}

/// Returns the problems with an area's topics, and marks the valid topics as covered.
fn complaints(area: &mut Area, is_test: impl Fn(&str) -> bool, differences: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut names = BTreeSet::new();
    for topic in &mut area.topics {
        let mut wrong = Vec::new();
        if topic.name.is_empty() || !names.insert(topic.name.clone()) {
            wrong.push("each topic must have a unique name".to_owned());
        }
        if topic.tests.is_empty() && topic.differs.is_empty() {
            wrong.push("has neither a test nor a difference".to_owned());
        }
        let unknown = topic.tests.iter().filter(|test| !is_test(test));
        wrong.extend(unknown.map(|test| format!("unknown test `{test}`")));
        let unsaid = topic
            .differs
            .iter()
            .filter(|words| words.is_empty() || !differences.contains(*words));
        wrong.extend(unsaid.map(|words| format!("{DIFFERENCES} does not contain `{words}`")));
        topic.is_covered = wrong.is_empty();
        complaints.extend(
            wrong
                .iter()
                .map(|what| format!("{FOLDER}/{}.toml: `{}`: {what}", area.name, topic.name)),
        );
    }
    if area.topics.is_empty() {
        complaints.push(format!("{FOLDER}/{}.toml: has no topics", area.name));
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
# Why it is so.
[[topic]]
name = "one"
tests = ["thane/lib::a"]

[[topic]]
name = "two"
differs = ["says other words"]
"#;

    #[test]
    fn topics_are_read_in_their_order() {
        let topics = parse(TEXT).unwrap();
        assert_eq!(
            topics.iter().map(|topic| &*topic.name).collect::<Vec<_>>(),
            ["one", "two"]
        );
        assert_eq!(topics[0].tests, ["thane/lib::a"]);
        assert_eq!(topics[1].differs, ["says other words"]);
    }

    #[test]
    fn invalid_topics_are_rejected_with_their_line() {
        for (text, words) in [
            ("[[topic]]\nname = 3\n", "line 1"),
            (
                "[[topic]]\nname = \"x\"\n\n[[topic]]\nproof = []\n",
                "line 4",
            ),
            ("[[topic]]\ntests = \"x\"\n", "lists of strings"),
            ("[[subject]]\n", "subject"),
            ("topic = 3\n", "must contain only"),
            ("[[topic]]\nname = \n", "line 2"),
        ] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn missing_tests_and_quotations_are_reported() {
        let differences = "| Serf is silent | Thane says other words | nobody |";
        let check = |text: &str| {
            let mut area = Area {
                name: "area".to_owned(),
                topics: parse(text).unwrap(),
            };
            let complaints = complaints(&mut area, |test| test == "thane/lib::a", differences);
            let covered = area.topics.iter().filter(|topic| topic.is_covered).count();
            assert_eq!(covered + complaints.len(), 2, "{complaints:?}");
            complaints
        };
        assert_eq!(check(TEXT), [""; 0]);
        assert_eq!(check(&TEXT.replace("lib::a", "lib::b")).len(), 1);
        assert_eq!(check(&TEXT.replace("other words", "some words")).len(), 1);
        assert_eq!(
            check(&TEXT.replace("two", "one")).len(),
            1,
            "the name is taken"
        );
        assert_eq!(
            check(&TEXT.replace("tests = [\"thane/lib::a\"]", "")).len(),
            1,
            "nothing speaks for it"
        );
    }
}
