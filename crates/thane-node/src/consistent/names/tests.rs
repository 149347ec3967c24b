use bytes::Bytes;
use proptest::prelude::*;
use thane_core::consistent::Pair;

use super::*;
use crate::access::{self, FLAGS_PREFIX, Grant, Kind, Need, Rules};

fn pairs(keys: &[String]) -> Pairs {
    let mut pairs = Pairs::default();
    for key in keys {
        pairs.insert(Pair {
            key: key.as_str().into(),
            value: Bytes::new(),
            flags: 0,
            created: 1,
            modified: 1,
            lock_index: 0,
            holder: None,
        });
    }
    pairs
}

fn rules() -> impl Strategy<Value = Rules> {
    let scope = prop_oneof![Just(access::Scope::Exact), Just(access::Scope::Prefix)];
    let grant = prop_oneof![Just(Grant::Read), Just(Grant::Deny)];
    prop::collection::vec((scope, "[aä/]{0,3}", grant), 0..6).prop_map(|rules| {
        let add = |all: Rules, (scope, name, grant): (_, String, _)| {
            all.with(Kind::Key, scope, &name, grant)
        };
        rules.into_iter().fold(Rules::default(), add)
    })
}

fn keys() -> impl Strategy<Value = Vec<String>> {
    let key = ("[aä/\u{10ffff}]{1,4}", 0..6).prop_map(|(key, kind)| match kind {
        0 => format!("{FLAGS_PREFIX}{key}"),
        _ => key,
    });
    prop::collection::vec(key, 0..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn pages_list_exactly_the_names_of_the_readable_keys(
        (keys, rules) in (keys(), rules()),
        (prefix, separator) in ("[aä/.]{0,2}", "[a/]{0,2}"),
        bytes_max in 1..20_u64,
    ) {
        let pairs = pairs(&keys).with_prefix(&prefix);
        let query = NamesQuery {
            prefix: prefix.as_str().into(),
            separator: separator.as_str().into(),
            bounds: rules.readable_bounds(&prefix),
        };
        let is_readable = |key: &str| Need::read(Kind::Key, key).is_met_by(&rules);
        let readable: Vec<_> = pairs.iter().filter(|it| is_readable(&it.key)).collect();
        let name = |pair: &&Pair| query.directory(&pair.key).unwrap_or(&pair.key).into();
        let mut expected: Vec<Arc<str>> = readable.iter().map(name).collect();
        expected.dedup();

        let (mut listed, mut next) = query.page(&pairs, "", bytes_max);
        while let Some(from) = next {
            let (page, following) = query.page(&pairs, &from, bytes_max);
            listed.names.extend(page.names);
            next = following;
        }
        prop_assert_eq!(listed.names, expected);
        prop_assert_eq!(listed.has_hidden, readable.len() < pairs.len());

        let parts = rules.readable_parts(&prefix);
        for pair in readable {
            prop_assert!(parts.iter().any(|part| part.has_key(&pair.key)), "{:?}", pair.key);
        }
    }
}

proptest! {
    #[test]
    fn differences_turn_any_listing_into_the_current_one(
        before in prop::collection::vec("[a-e./]{1,6}", 400),
        added in prop::collection::vec("[ -~]{1,6}", 0..4),
        (deleted, separator, salt) in (0..400_usize, "/?", any::<u64>()),
    ) {
        let query = NamesQuery::new("", &separator, &Principal::internal());
        let known = query.list(&pairs(&before)).names;
        let current = pairs(&[&before[deleted..], &added[..]].concat());
        let runs = differences::runs_of(&known, salt);
        let (mut names, replaced) = query.differences(&current, &runs, salt).unwrap();
        prop_assert!(replaced.len() <= deleted + added.len());
        differences::complete(&mut names, &replaced, &known);
        prop_assert_eq!(names, query.list(&current));
    }
}

#[test]
fn a_listing_loads_only_the_prefixes_and_keys_that_its_rules_allow() {
    let rules = Rules::default()
        .with(Kind::Key, access::Scope::Prefix, "app/a/", Grant::Read)
        .with(Kind::Key, access::Scope::Prefix, "app/a/b/", Grant::Write)
        .with(Kind::Key, access::Scope::Exact, "app/key", Grant::Read)
        .with(Kind::Key, access::Scope::Prefix, "app/z/", Grant::Deny);
    let parts = [Part::Key("app/key".into()), Part::Prefix("app/a/".into())];
    assert_eq!(rules.readable_parts("app/"), parts);
    assert_eq!(
        rules.readable_parts("app/a/x"),
        [Part::Prefix("app/a/x".into())]
    );
    assert_eq!(rules.readable_parts("vault/"), []);
}
