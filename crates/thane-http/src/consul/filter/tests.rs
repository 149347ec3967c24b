use proptest::prelude::*;
use serde_json::json;

use super::fields::{CATALOG_SERVICE, CHECK, INSTANCE, SERVICE};
use super::*;

fn instance() -> Value {
    json!({
        "Node": {"Node": "a", "Address": "10.0.0.1", "Meta": null},
        "Service": {
            "ID": "web-1", "Service": "web", "Tags": ["v1", "traefik.enable=true"], "Port": 80,
            "Meta": {"v": "1", "external-source": "nomad", "empty": ""}, "EnableTagOverride": false,
            "TaggedAddresses": {"wan": {"Address": "1.2.3.4", "Port": 8080}},
        },
        "Checks": [{"CheckID": "serfHealth", "Status": "passing"}, {"CheckID": "c", "Status": "warning"}],
    })
}

#[test]
fn conditions_are_read_as_consul_reads_them() {
    let cases = [
        ("Service.Service == web", true),
        ("Service.Service==\"web\"", true),
        ("Service.Service != `web`", false),
        ("Node.Address == 10.0.0.1 and Service.ID == web-1", true),
        ("Service.Meta.v == 1", true),
        ("Service.Meta[\"external-source\"] == nomad", true),
        ("Service.Meta.external-source != nomad", false),
        // A missing entry is empty, and is not equal to any value.
        ("Service.Meta.none == \"\"", false),
        ("Service.Meta.none != x", true),
        (
            "Service.Meta.none is empty and Service.Meta.empty is empty",
            true,
        ),
        (
            "Service.Meta.none is not empty or Service.Meta.none matches \".*\"",
            false,
        ),
        ("Node.Meta is empty and Node.Meta.rack not contains r", true),
        // An omitted field has its type's default value.
        (
            "Service.Kind == \"\" and Service.Kind is empty and Service.Weights.Passing == 0",
            true,
        ),
        (
            "v1 in Service.Tags and Service.Tags contains \"traefik.enable=true\"",
            true,
        ),
        ("v in Service.Tags", false),
        (
            "v2 not in Service.Tags and Service.Tags not contains v2",
            true,
        ),
        ("we in Service.Service and v in Service.Meta", true),
        (
            "Service.Port == 80 and Service.TaggedAddresses.wan.Port == 8080",
            true,
        ),
        (
            "Service.TaggedAddresses[\"wan\"].Address == \"1.2.3.4\"",
            true,
        ),
        ("Service.EnableTagOverride == false", true),
        (
            r"Service.Service matches `^\w{3,20}$` and Service.Service not matches `^\w{4,200}$`",
            true,
        ),
        (
            r"Service.Service matches `^\Qweb\E$` and Service.Service not matches `^web{,1}$`",
            true,
        ),
        (
            "Service.Service matches `^w\\w+$` and Service.Service not matches \"^\\\\d\"",
            true,
        ),
        // One matching element is enough, even for a negated operator.
        ("Checks.Status == warning", true),
        ("Checks.Status != passing", true),
        ("not Checks.Status != passing", false),
        ("Checks.Status == critical", false),
        ("Checks is not empty", true),
        // `and` binds more tightly than `or`, and `not` more tightly than both.
        (
            "Service.Port == 80 or Service.Port == 1 and Service.Port == 2",
            true,
        ),
        (
            "(Service.Port == 80 or Service.Port == 1) and Service.Port == 2",
            false,
        ),
        ("not Service.Port == 1 and not not Service.Port == 80", true),
        ("  (  Service.Port == 80  )  ", true),
    ];
    for (text, fits) in cases {
        let filter =
            Filter::parse(text, &INSTANCE).unwrap_or_else(|error| panic!("{text}: {}", error.text));
        assert_eq!(filter.fits(&instance()), fits, "{text}");
    }
}

#[test]
fn an_invalid_filter_reports_the_position_and_the_problem() {
    let long = format!("ID == {}", "x".repeat(8 * 1024));
    let deep = "(".repeat(100) + "ID == x";
    let patterns = ["ID matches x"; 17].join(" or ");
    let cases = [
        (
            "Foo == 1",
            "character 1: unknown field \"Foo\"; valid fields are ID, Service, Kind",
        ),
        (
            "ID == é and Weights.Foo == 1",
            "character 13: unknown field \"Foo\"; valid fields are Passing, Warning",
        ),
        ("ID.x == 1", "unknown field \"x\""),
        ("Port == eighty", "character 9: Port is a whole number"),
        (
            "EnableTagOverride == 2",
            "EnableTagOverride is true or false",
        ),
        ("Tags == v1", "write \"Tags contains …\""),
        ("Port is empty", "Port is never empty"),
        ("1 in Port", "Port does not contain strings"),
        ("Tags matches x", "Tags is not a string"),
        ("ID matches \"(\"", "unclosed group"),
        ("ID matches `(x{1000}){1000}`", "invalid pattern"),
        ("ID = web", "character 4: compare with =="),
        ("ID web", "character 4: expected ==, !=, in"),
        ("ID ==", "character 6: expected a value"),
        ("ID == \"web", "missing closing quote"),
        ("ID == \"\\d\"", "a backslash must be followed by"),
        ("(ID == web", "expected )"),
        ("ID == web web", "expected \"and\", \"or\" or the end"),
        ("\"ID\" == web", "expected an unquoted field name"),
        ("Meta[x] == 1", "expected a name in quotes"),
        (&long, "maximum of 8192 bytes"),
        (&deep, "nested at most 64 levels deep"),
        (&patterns, "at most 16 patterns"),
    ];
    for (text, says) in cases {
        let error = Filter::parse(text, &SERVICE).expect_err(text);
        assert_eq!(error.status, 400);
        assert!(error.text.contains(says), "{text}: {}", error.text);
    }
}

#[test]
fn lists_and_objects_keep_only_matching_elements() {
    let params = Params::parse("filter=Status+%21%3D+%22passing%22");
    let filter = Filter::read(&params, &CHECK).unwrap();
    let mut list = json!([{"Status": "passing"}, {"Status": "critical"}]);
    let mut by_id = json!({"a": {"Status": "passing"}, "b": {"Status": "critical"}});
    filter.keep(&mut list);
    filter.keep(&mut by_id);
    assert_eq!(
        (list, by_id),
        (
            json!([{"Status": "critical"}]),
            json!({"b": {"Status": "critical"}})
        )
    );

    let none = Filter::read(&Params::parse("filter="), &CHECK).unwrap();
    assert!(none.fits(&json!({"Status": "passing"})));
}

/// A condition with its result for each value of `Meta.a`, `ServicePort` and `ServiceTags`.
#[derive(Debug, Clone)]
enum Plain {
    MetaIs(String),
    PortIsNot(i64),
    HasTag(String),
    Not(Box<Plain>),
    And(Box<Plain>, Box<Plain>),
    Or(Box<Plain>, Box<Plain>),
}

type Given = (Option<String>, i64, Vec<String>);

impl Plain {
    fn text(&self) -> String {
        match self {
            Self::MetaIs(value) => format!("ServiceMeta[\"a b\"] == {}", json!(value)),
            Self::PortIsNot(port) => format!("ServicePort != {port}"),
            Self::HasTag(tag) => format!("{} in ServiceTags", json!(tag)),
            Self::Not(it) => format!("not ({})", it.text()),
            // Add parentheses only where necessary, so that operator precedence is tested too.
            Self::And(a, b) => format!("{} and {}", a.bound(), b.bound()),
            Self::Or(a, b) => format!("{} or {}", a.text(), b.text()),
        }
    }

    fn bound(&self) -> String {
        if matches!(self, Self::Or(..)) {
            format!("({})", self.text())
        } else {
            self.text()
        }
    }

    fn fits(&self, given: &Given) -> bool {
        match self {
            Self::MetaIs(value) => given.0.as_ref() == Some(value),
            Self::PortIsNot(port) => given.1 != *port,
            Self::HasTag(tag) => given.2.contains(tag),
            Self::Not(it) => !it.fits(given),
            Self::And(a, b) => a.fits(given) && b.fits(given),
            Self::Or(a, b) => a.fits(given) || b.fits(given),
        }
    }
}

fn plain() -> impl Strategy<Value = Plain> {
    let leaf = prop_oneof![
        "[ab\"\\\\]{0,1}".prop_map(Plain::MetaIs),
        (-1..2_i64).prop_map(Plain::PortIsNot),
        "[ab]".prop_map(Plain::HasTag),
    ];
    leaf.prop_recursive(5, 32, 2, |inner| {
        let two = || {
            (
                inner.clone().prop_map(Box::new),
                inner.clone().prop_map(Box::new),
            )
        };
        prop_oneof![
            inner
                .clone()
                .prop_map(|condition| Plain::Not(Box::new(condition))),
            two().prop_map(|(a, b)| Plain::And(a, b)),
            two().prop_map(|(a, b)| Plain::Or(a, b)),
        ]
    })
}

proptest! {
    #[test]
    fn a_filter_agrees_with_a_plain_evaluation(
        plain in plain(),
        given in (
            proptest::option::of("[ab\"\\\\]{0,1}"),
            -1..2_i64,
            proptest::collection::vec("[ab]", 0..3),
        ),
    ) {
        let meta = given.0.as_ref().map_or(json!({}), |value| json!({"a b": value}));
        let element = json!({"ServiceMeta": meta, "ServicePort": given.1, "ServiceTags": given.2});
        let filter = Filter::parse(&plain.text(), &CATALOG_SERVICE).unwrap();
        prop_assert_eq!(filter.fits(&element), plain.fits(&given), "{}", plain.text());
    }

    #[test]
    fn no_text_makes_the_parser_panic(
        text in "\\PC*",
        words in proptest::collection::vec(
            proptest::sample::select(vec![
                "ID", "Meta", "Tags", "[", "]", "(", ")", "==", "!=", "not", "in", "is", "empty", "and", "or",
                "contains", "matches", "\"a\"", "`", "\"", ".b", "é",
            ]),
            0..12,
        ),
    ) {
        for text in [text, words.join(" "), words.concat()] {
            if let Ok(filter) = Filter::parse(&text, &SERVICE) {
                filter.fits(&json!({"ID": "a"}));
            }
        }
    }
}
