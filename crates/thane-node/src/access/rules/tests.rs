use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// Evaluates the rules of several policies exactly as the manual describes it, without merging or
/// sorting them.
fn reference(policies: &[Vec<Rule>], kind: Kind, name: &str, level: Level) -> bool {
    let of_kind = || policies.iter().flatten().filter(|rule| rule.kind == kind);
    let mut deciding: Vec<_> = of_kind()
        .filter(|rule| rule.scope == Scope::Exact && rule.name == name)
        .collect();
    if deciding.is_empty() {
        deciding = of_kind()
            .filter(|rule| rule.scope == Scope::Prefix && name.starts_with(&rule.name))
            .collect();
        let longest = deciding.iter().map(|rule| rule.name.len()).max();
        deciding.retain(|rule| Some(rule.name.len()) == longest);
    }
    let has = |grant| deciding.iter().any(|rule| rule.grant == grant);
    !has(Grant::Deny) && (has(Grant::Write) || level == Level::Read && has(Grant::Read))
}

/// Every name that rules over `[ab]{0,3}` can tell apart.
fn all_names() -> Vec<String> {
    let mut names = vec![String::new()];
    for index in 0.. {
        if names[index].len() == 4 {
            break;
        }
        names.extend(["a", "b", "c"].map(|letter| format!("{}{letter}", names[index])));
    }
    names
}

fn kinds() -> impl Strategy<Value = Kind> {
    select(vec![Kind::Key, Kind::Service, Kind::Operator])
}

fn policies() -> impl Strategy<Value = Vec<Vec<Rule>>> {
    let rule = (
        kinds(),
        select(vec![Scope::Exact, Scope::Prefix]),
        "[ab]{0,3}",
        select(Grant::ALL.to_vec()),
    )
        .prop_map(|(kind, scope, name, grant)| Rule::new(kind, scope, &name, grant));
    vec(vec(rule, 0..10), 0..4)
}

fn merged<'a>(policies: impl Iterator<Item = &'a Vec<Rule>>) -> Rules {
    let mut merged = Rules::default();
    for policy in policies {
        merged.merge(&policy.iter().cloned().collect());
    }
    merged
}

proptest! {
    #[test]
    fn evaluation_agrees_with_the_reference(policies in policies(), kind in kinds(), prefix in "[abc]{0,3}") {
        let rules = merged(policies.iter());
        let names = all_names();
        for level in [Level::Read, Level::Write] {
            let is_allowed = |name: &String| reference(&policies, kind, name, level);
            for name in &names {
                prop_assert_eq!(rules.allows(kind, name, level), is_allowed(name), "{} on {:?}", level, name);
            }
            let mut below = names.iter().filter(|name| name.starts_with(&prefix));
            prop_assert_eq!(rules.allows_prefix(kind, &prefix, level), below.all(is_allowed));
            prop_assert_eq!(rules.allows_any(kind, level), names.iter().any(is_allowed));
        }
    }

    #[test]
    fn the_digest_depends_on_the_rules_and_not_on_their_order(one in policies(), other in policies()) {
        let rules = merged(one.iter());
        let different = merged(other.iter());
        prop_assert_eq!(rules.digest(), merged(one.iter().rev()).digest());
        prop_assert_eq!(rules.digest() == different.digest(), rules == different);
        prop_assert_eq!(Rules::decode(&rules.encode()).unwrap(), rules);
    }
}

#[test]
fn a_change_resets_the_digest() {
    let rules = Rules::default();
    assert_ne!(
        rules.digest(),
        rules
            .with(Kind::Acl, Scope::Prefix, "", Grant::Read)
            .digest()
    );
}

#[test]
fn another_spelling_does_not_evade_a_rule_for_a_service() {
    let rules = Rules::default()
        .with(Kind::Service, Scope::Prefix, "", Grant::Write)
        .with(Kind::Service, Scope::Exact, "db", Grant::Deny)
        .with(Kind::Service, Scope::Exact, "Db", Grant::Write)
        .with(Kind::Service, Scope::Prefix, "pay-", Grant::Read)
        .with(Kind::Service, Scope::Exact, "pay-test", Grant::Write)
        .with(Kind::Key, Scope::Prefix, "", Grant::Write)
        .with(Kind::Key, Scope::Exact, "db", Grant::Deny);
    for (name, is_allowed) in [
        ("DB", false),
        ("Db", true),
        ("DB2", true),
        ("PAY-1", false),
        ("PAY-test", true),
    ] {
        assert_eq!(
            rules.allows(Kind::Service, name, Level::Write),
            is_allowed,
            "{name}"
        );
    }
    assert!(rules.allows(Kind::Key, "DB", Level::Write));
    let only_web = Rules::default().with(Kind::Service, Scope::Exact, "web", Grant::Write);
    assert!(!only_web.allows(Kind::Service, "WEB", Level::Write));
}

#[test]
fn prepared_queries_do_not_grant_member_queries() {
    let rules = Rules::default().with(Kind::Query, Scope::Prefix, "", Grant::Write);
    assert!(!rules.allows_any(Kind::MemberQuery, Level::Read));
}

#[test]
fn only_the_admin_policy_writes_or_reads_keys() {
    for name in BUILT_IN_POLICIES {
        let rules = Rules::built_in(name).unwrap();
        assert!(
            rules.allows_prefix(Kind::Service, "", Level::Read),
            "{name}"
        );
        assert_eq!(rules.allows_any(Kind::Key, Level::Read), name == "admin");
        for kind in Kind::ALL {
            assert_eq!(
                rules.allows(kind, "x", Level::Write),
                name == "admin",
                "{name} on {kind}"
            );
        }
    }
}

#[test]
fn the_first_encoding_still_decodes() {
    let rules = Rules::default()
        .with(Kind::Key, Scope::Prefix, "a/", Grant::Write)
        .with(Kind::Node, Scope::Exact, "n", Grant::Deny);
    let golden = b"\x01\x01\xc3\x02\xa2a/\x03\xc2\x03\xa1n";
    assert_eq!(rules.encode(), golden);
    let with_later_kind = [&golden[..], b"\x63\xc3\x09\xa0"].concat();
    assert_eq!(Rules::decode(&with_later_kind).unwrap(), rules);
    for malformed in [
        &b""[..],
        b"\x02",
        b"\x01\x01\xc3\x09\xa0",
        &golden[..golden.len() - 1],
    ] {
        assert!(Rules::decode(malformed).is_err(), "{malformed:?}");
    }
}
