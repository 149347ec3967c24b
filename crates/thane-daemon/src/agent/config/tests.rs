use std::fs;

use tempfile::tempdir;

use super::*;

fn parsed(arguments: &[String]) -> Parsed {
    add_flags(FlagSet::new("agent", "", ""))
        .parse(arguments)
        .unwrap()
}

/// Writes `files` to a temporary directory, and reads the settings from the paths in `order`.
fn layered<T: AsRef<[u8]>>(
    files: &[(&str, T)],
    order: &[&str],
    flags: &[&str],
) -> Result<Layer, String> {
    everything(files, order, flags).map(|(layer, _definitions)| layer)
}

/// Like `layered`, but also returns the service and check definitions.
fn everything<T: AsRef<[u8]>>(
    files: &[(&str, T)],
    order: &[&str],
    flags: &[&str],
) -> Result<(Layer, Definitions), String> {
    let directory = tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let mut arguments: Vec<String> = flags.iter().copied().map(String::from).collect();
    for (number, name) in order.iter().enumerate() {
        // The two flags are interchangeable.
        let flag = if number % 2 == 0 {
            "config-file"
        } else {
            "config-dir"
        };
        arguments.push(format!("-{flag}={}", directory.path().join(name).display()));
    }
    let root = format!("{}/", directory.path().join("").display()).replace("//", "/");
    read(&parsed(&arguments)).map_err(|reason| reason.to_string().replace(&root, ""))
}

#[test]
fn flags_override_files_and_later_files_override_earlier_files() {
    let config = layered(
        &[
            ("a.json", r#"{"node_name": "a", "tags": {"k": "a", "only": "a"}, "start_join": ["1"], "profile": "wan"}"#),
            ("b.json", r#"{"node_name": "b", "tags": {"k": "b"}, "start_join": ["2"], "replay_on_join": true}"#),
        ],
        &["a.json", "b.json"],
        &["-tag=k=flag", "-join=3", "-replay=false", "-profile=", "-protocol=-1"],
    )
    .unwrap();
    assert_eq!(config.text(keys::NODE_NAME), Some("b"));
    assert_eq!(
        config.map(keys::TAGS),
        [("k".into(), "flag".into()), ("only".into(), "a".into())].into()
    );
    assert_eq!(config.list(keys::START_JOIN), ["1", "2", "3"]);
    assert!(
        config.bool(keys::REPLAY_ON_JOIN),
        "a later source cannot turn a boolean off"
    );
    assert_eq!(
        (config.text(keys::PROFILE), config.int(keys::PROTOCOL)),
        (Some("wan"), 0)
    );
}

#[test]
fn directories_are_read_by_name_in_the_order_of_bytes_and_not_deeper() {
    let files = [
        ("d/a.json", r#"{"node_name": "a"}"#),
        ("d/B.json", r#"{"node_name": "B", "tags": {"upper": "1"}}"#),
        ("d/b.json", r#"{"node_name": "b"}"#),
        ("d/c.conf", r#"{"node_name": "c"}"#),
        ("d/.hidden.json", r#"{"tags": {"hidden": "read"}}"#),
        ("d/sub/x.json", r#"{"node_name": "sub"}"#),
        ("d/x.json/no.json", r#"{"node_name": "directory"}"#),
        ("d/bb.toml", "tags.toml = \"yes\"\n"),
        ("z.json", r#"{"node_name": "z"}"#),
    ];
    let config = layered(&files, &["d", "z.json"], &[]).unwrap();
    assert_eq!(config.text(keys::NODE_NAME), Some("z"));
    assert_eq!(
        config.map(keys::TAGS).into_keys().collect::<Vec<_>>(),
        ["hidden", "toml", "upper"]
    );
    let config = layered(&files, &["z.json", "d"], &[]).unwrap();
    assert_eq!(config.text(keys::NODE_NAME), Some("b"));
}

#[test]
fn a_setting_that_loses_to_another_file_is_reported() {
    let files = [
        (
            "local.toml",
            "http_addr = \"a:1\"\nbind = \"b\"\nretry_join = [\"c\"]\nlog_level = \"ERR\"",
        ),
        (
            "member.toml",
            "http_addr = \"a:2\"\nbind = \"b\"\nretry_join = [\"d\"]\njoin_token = \"t\"",
        ),
        ("zz.toml", "log_level = \"WARN\""),
    ];
    let config = layered(&files, &files.map(|(name, _)| name), &["-log-level=INFO"]).unwrap();
    let [first, second] = &config.overrides[..] else {
        panic!("{:?}", config.overrides)
    };
    assert!(
        first.is_by_generated_file && first.describe().what.starts_with("http_addr in "),
        "{first:?}"
    );
    assert!(
        !second.is_by_generated_file && second.describe().remedy.contains("zz-local.toml"),
        "{second:?}"
    );
}

#[test]
fn an_empty_list_of_voters_that_has_no_effect_is_reported() {
    let files = [("a.toml", "voters = ['a']"), ("b.toml", "voters = []")];
    let config = layered(&files, &["a.toml", "b.toml"], &[]).unwrap();
    let is_reported = |it: &String| it.starts_with("Warning: voters stays set");
    assert!(
        config.warnings.iter().any(is_reported),
        "{:?}",
        config.warnings
    );
}

#[test]
fn a_false_that_has_no_effect_is_reported() {
    let files = [
        ("a.toml", "acl = true\nreplay_on_join = false"),
        ("b.toml", "acl = false"),
    ];
    let config = layered(&files, &["a.toml", "b.toml"], &["-replay=false"]).unwrap();
    let [warning] = &config.warnings[..] else {
        panic!("{:?}", config.warnings)
    };
    assert!(config.bool(keys::ACL));
    assert!(
        warning.starts_with("Warning: acl stays on") && warning.ends_with("a.toml"),
        "{warning}"
    );
}

#[test]
fn toml_has_the_same_keys_and_types() {
    let toml = "node_name = \"t\"\n\
                protocol = 4\n\
                retry_interval = \"1m\"\n\
                start_join = [\"a\", \"b\"]\n\
                enable_compression = false\n\
                [tags]\n\
                role = \"web\"\n\
                [mdns]\n\
                disable_ipv6 = true\n";
    let json = r#"{"node_name": "t", "protocol": 4, "retry_interval": "1m", "start_join": ["a", "b"],
                   "enable_compression": false, "tags": {"role": "web"}, "mdns": {"disable_ipv6": true}}"#;
    let from_toml = layered(&[("c.toml", toml)], &["c.toml"], &[]).unwrap();
    assert_eq!(
        from_toml,
        layered(&[("c.json", json)], &["c.json"], &[]).unwrap()
    );
    assert!(!from_toml.bool(keys::ENABLE_COMPRESSION) && from_toml.bool(keys::MDNS_DISABLE_IPV6));
}

#[test]
fn problems_are_reported_with_their_position_and_a_fix() {
    for (file, text, message) in [
        (
            "c.json",
            "",
            "Error decoding 'c.json': EOF; the file is empty, but must contain at least {}",
        ),
        (
            "c.json",
            "{\"node_name\":\n }",
            "Error decoding 'c.json': invalid character '}' looking for beginning of value; at \
             c.json:2:2: the value is missing\n     }\n     ^",
        ),
        (
            "c.json",
            "{\n  \"nod_name\": \"x\",\n  \"protocol\": \"4\"\n}",
            "Error decoding 'c.json': 2 error(s) decoding:\n\n\
             * '' has invalid keys: nod_name\n\
             * 'protocol' expected type 'int', got unconvertible type 'string', value: '4'\n\n\
             c.json:2:3: did you mean node_name?\n\
             c.json:3:15: expected a number without quotes",
        ),
        (
            "c.json",
            "{\"retry_interval\": \"5\"}",
            "Error decoding 'c.json': time: missing unit in duration \"5\"; at c.json:1:20: write \
             a number with its unit, such as 30s, 1m30s or 24h",
        ),
        (
            "c.toml",
            "# comment\nnode_name = 5\n",
            "Error decoding 'c.toml': 1 error(s) decoding:\n\n\
             * 'node_name' expected type 'string', got unconvertible type 'int64', value: '5'\n\n\
             c.toml:2:13: expected a quoted string",
        ),
    ] {
        assert_eq!(
            layered(&[(file, text)], &[file], &[]),
            Err(message.to_owned()),
            "{text}"
        );
    }
    let large = format!("{{\"node_name\": \"{}\"}}", "x".repeat(1024 * 1024));
    let refused = layered(&[("c.json", &large)], &["c.json"], &[]).unwrap_err();
    assert!(
        refused.contains("the file is larger than 1048576 bytes"),
        "{refused}"
    );
}

#[test]
fn invalid_flags_are_reported_before_files_are_read() {
    for (flag, message) in [
        ("-tag=x", "Error: Invalid tag: 'x'; write KEY=VALUE"),
        (
            "-retry-interval=5",
            "Error: time: missing unit in duration \"5\"; write -retry-interval with a unit, such \
             as 30s or 1m30s",
        ),
    ] {
        assert_eq!(
            layered::<&str>(&[], &["missing.json"], &[flag]),
            Err(message.to_owned())
        );
    }
    assert_eq!(
        layered::<&str>(&[], &["missing.json"], &[]),
        Err(
            "Error reading 'missing.json': open missing.json: no such file or directory".to_owned()
        )
    );
}

#[test]
fn the_last_source_decides_compression() {
    let file = [("c.json", r#"{"enable_compression": false}"#)];
    for (flags, expected) in [
        (&[][..], false),
        (&["-disable-compression=false"], true),
        (&["-disable-compression"], false),
    ] {
        assert_eq!(
            layered(&file, &["c.json"], flags)
                .unwrap()
                .bool(keys::ENABLE_COMPRESSION),
            expected,
            "{flags:?}"
        );
    }
    assert!(
        layered::<&str>(&[], &[], &[])
            .unwrap()
            .bool(keys::ENABLE_COMPRESSION)
    );
}

const SETTINGS: &str = "{\"node_name\": \"Küche\",\r\n \"tags\": {\"role\": \"web\"}}\r\n";

#[test]
fn files_are_read_as_editors_save_them() {
    let plain = layered(&[("c.json", SETTINGS)], &["c.json"], &[]).unwrap();
    assert_eq!(plain.text(keys::NODE_NAME), Some("Küche"));
    let marked = format!("\u{feff}{SETTINGS}");
    let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for file in [marked.as_bytes(), &little, &big] {
        assert_eq!(
            layered(&[("c.json", file)], &["c.json"], &[]).as_ref(),
            Ok(&plain)
        );
    }
    let toml = "\u{feff}node_name = \"Küche\"\r\n[tags]\r\nrole = \"web\"\r\n";
    let utf16: Vec<u8> = toml.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [toml.as_bytes(), &utf16] {
        assert_eq!(
            layered(&[("C.TOML", file)], &["C.TOML"], &[]).as_ref(),
            Ok(&plain)
        );
    }
    let refused = layered(
        &[("c.json", b"{\"node_name\":\n\"K\xfcche\"}")],
        &["c.json"],
        &[],
    )
    .unwrap_err();
    assert!(
        refused.contains("not UTF-8") && refused.contains("line 2, column 3"),
        "{refused}"
    );
}

#[test]
fn of_a_directory_capitals_are_read_and_leftovers_are_not() {
    let broken = "{ half written";
    let files = [
        ("d/AGENT.JSON", r#"{"node_name": "capital"}"#),
        ("d/.#agent.json", broken),
        ("d/._agent.json", broken),
        ("d/agent.json~", broken),
        ("d/.agent.json.swp", broken),
        ("d/#agent.json#", broken),
        ("d/agent.json.bak", broken),
        ("d/agent.json.orig", broken),
        ("d/agent.json.dpkg-old", broken),
    ];
    assert_eq!(
        layered(&files, &["d"], &[]).unwrap().text(keys::NODE_NAME),
        Some("capital")
    );
    let nothing = layered(&[("d/agent.conf", "{}")], &["d"], &[]).unwrap();
    assert!(
        nothing.warnings[0].contains("contains no *.json, *.hcl or *.toml files"),
        "{nothing:?}"
    );
}

/// Each of these mistakes could otherwise leave the agent running without encryption.
#[test]
fn requested_encryption_is_either_enabled_or_an_error() {
    const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
    for (name, text, message) in [
        (
            "c.toml",
            "[tags]\nrole = \"a\"\nencrypt_key = \"KEY\"\n",
            "write encrypt_key above [tags]",
        ),
        (
            "c.toml",
            "[tags]\nencrypt = \"KEY\"\n",
            "write encrypt_key above [tags]",
        ),
        (
            "c.toml",
            "[mdns]\nencrypt_key = \"KEY\"\n",
            "It belongs before 'mdns'",
        ),
        (
            "c.json",
            r#"{"tags": {"encrypt_key": "KEY"}}"#,
            "write encrypt_key outside of",
        ),
        (
            "c.json",
            r#"{"node_name": "a"} {"encrypt_key": "KEY"}"#,
            "after top-level value",
        ),
        (
            "c.json",
            r#"{"encrypt_key": "KEY", "encrypt_key": ""}"#,
            "'encrypt_key' is set more than once",
        ),
        (
            "c.json",
            r#"{"encrypt": "KEY"}"#,
            "did you mean encrypt_key?",
        ),
        (
            "c.json",
            r#"{"encryptKey": "KEY"}"#,
            "did you mean encrypt_key?",
        ),
    ] {
        let refused = layered(&[(name, text.replace("KEY", KEY))], &[name], &[]).unwrap_err();
        assert!(
            refused.contains(message) && !refused.contains(KEY),
            "{text}: {refused}"
        );
    }
    for text in [
        r#"{"encrypt_key": ""}"#,
        r#"{"encrypt_key": null}"#,
        r#"{"encrypt_key": " \n"}"#,
        r#"{"keyring_file": ""}"#,
    ] {
        let alone = layered(&[("c.json", text)], &["c.json"], &[]).unwrap();
        assert!(
            alone.missing_key().unwrap().ends_with("/c.json:1:17") || text.contains("ring"),
            "{text}"
        );
        // Another source may supply the key.
        let keyed = layered(
            &[("c.json", text)],
            &["c.json"],
            &[&format!("-encrypt={KEY}")],
        )
        .unwrap();
        assert_eq!(
            (keyed.missing_key(), keyed.text(keys::ENCRYPT_KEY)),
            (None, Some(KEY))
        );
    }
    for flag in ["-encrypt=", "-encrypt= \n", "-keyring-file="] {
        assert!(
            layered::<&str>(&[], &[], &[flag])
                .unwrap()
                .missing_key()
                .is_some(),
            "{flag:?}"
        );
    }
    let tag = format!("-tag=encrypt_key={KEY}");
    let refused = layered::<&str>(&[], &[], &[&tag]).unwrap_err();
    assert_eq!(
        refused,
        "Error: -tag encrypt_key=... sets a tag, which is visible to all members; write -encrypt"
    );
    assert!(
        layered::<&str>(&[], &[], &["-tag=encrypt=yes"]).is_ok(),
        "an ordinary value is accepted as a tag"
    );
}

#[test]
fn suspicious_settings_are_reported_by_name() {
    let toml = "[tags]\nrole = \"a\"\nlog_level = \"debug\"\n";
    let found = layered(&[("c.toml", toml)], &["c.toml"], &[]).unwrap();
    assert_eq!(found.warnings.len(), 1);
    assert!(found.warnings[0].ends_with(
        "c.toml:3:1: log_level is a tag here, because it appears below [tags]; if you mean the \
         setting, write it above [tags]"
    ));
    let empty = layered(&[("c.toml", " \n")], &["c.toml"], &[]).unwrap();
    assert!(
        empty.warnings[0].ends_with("c.toml' is empty, so it has no effect"),
        "{empty:?}"
    );
    let refused = layered(&[("c.toml", "[tags]\nprotocol = 4\n")], &["c.toml"], &[]).unwrap_err();
    assert!(
        refused.contains("c.toml:2:1: write protocol above [tags]"),
        "{refused}"
    );
    let json =
        r#"{"node_name": "a", "node_name": "b", "tags": {"log_level": "x"}, "rpc_auth": ""}"#;
    let found = layered(&[("c.json", json)], &["c.json"], &[]).unwrap();
    assert_eq!(found.text(keys::NODE_NAME), Some("b"));
    let said = found.warnings.join("\n");
    assert!(
        said.contains("node_name is set again here")
            && said.contains("rpc_auth is empty")
            && !said.contains("log_level"),
        "{said}"
    );
}

#[test]
fn definition_files_do_not_affect_settings() {
    let files = [
        ("d/agent.toml", "node_name = \"a\"\n"),
        (
            "d/db.hcl",
            "service { name = \"db\" }\nretry_join = [\"elsewhere\"]\nnode_name = \"consul\"",
        ),
        ("d/more.toml", "[[checks]]\nname = \"disk\"\nttl = \"1m\"\n"),
        (
            "d/web.json",
            r#"{"service": {"name": "web"}, "encrypt": "MDEyMzQ1Njc4OWFiY2RlZg=="}"#,
        ),
    ];
    let (config, definitions) = everything(&files, &["d"], &[]).unwrap();
    assert_eq!(
        (config.text(keys::NODE_NAME), config.text(keys::ENCRYPT_KEY)),
        (Some("a"), None)
    );
    assert!(config.list(keys::RETRY_JOIN).is_empty());
    let names: Vec<_> = definitions
        .services
        .iter()
        .map(|it| &*it.definition.service.name)
        .collect();
    assert_eq!(
        (&*names, &*definitions.checks[0].definition.name),
        (&["db", "web"][..], "disk")
    );
    assert!(
        definitions.services[1].place.ends_with("d/web.json:1:13"),
        "{definitions:?}"
    );
    let [first, second] = &config.warnings[..] else {
        panic!("{config:?}")
    };
    assert!(
        first.ends_with("d/db.hcl:2:1: ignoring Consul agent settings: retry_join, node_name"),
        "{first}"
    );
    assert!(
        second.ends_with("ignoring Consul agent settings: encrypt"),
        "{second}"
    );
}

#[test]
fn an_invalid_definition_is_reported_with_file_line_and_key() {
    let good = ("d/a.json", r#"{"node_name": "a"}"#);
    for (file, expected) in [
        (
            ("d/b.hcl", "service {\n  name = \"b\"\n  prot = 1\n}"),
            "Error decoding 'd/b.hcl': d/b.hcl:3:3: service.prot: unknown key; did you mean port?",
        ),
        (
            ("d/b.hcl", "service {\n  name = b\n}"),
            "Error decoding 'd/b.hcl': strings must be in double quotes: \"b\"; at \
             d/b.hcl:2:10\n      name = b\n             ^",
        ),
    ] {
        assert_eq!(
            everything(&[good, file], &["d"], &[]),
            Err(expected.to_owned())
        );
    }
    // A key in a definition file must be rejected rather than silently ignored.
    let key = (
        "d/b.json",
        r#"{"service": {"name": "b"}, "encrypt_key": "MDEyMzQ1Njc4OWFiY2RlZg=="}"#,
    );
    let refused = everything(&[good, key], &["d"], &[]).unwrap_err();
    assert!(
        refused.contains("d/b.json:1:28: encrypt_key: ") && refused.contains("in a separate file"),
        "{refused}"
    );
}
