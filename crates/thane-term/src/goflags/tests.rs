use super::*;

crate::flags! {
    NAME: str = "name",
    FORMAT: str = "format",
    COALESCE: bool = "coalesce",
    REPLAY: bool = "replay",
    TAG: [String] = "tag",
    COUNT: i64 = "count",
    TIMEOUT: GoDuration = "timeout",
    BIND: str = "bind",
    PORT: i64 = "port",
    SYSLOG: bool = "syslog",
    QUIET: bool = "quiet",
}

fn flags() -> FlagSet {
    FlagSet::new("test [flags] ARGS", "", "Tests.")
        .flag(NAME, "A name.")
        .flag_or(FORMAT, "text", "A format.")
        .flag_or(COALESCE, true, "A switch that is on.")
        .flag(REPLAY, "A switch that is off.")
        .flag(TAG, "A tag.")
        .flag_or(COUNT, 3, "A number.")
        .flag(TIMEOUT, "A span of time.")
        .example("thane test -name=x")
}

fn parse(arguments: &[&str]) -> Result<Parsed, FlagError> {
    let arguments: Vec<String> = arguments.iter().copied().map(String::from).collect();
    flags().parse(&arguments)
}

#[test]
fn defaults_hold_until_a_flag_is_given() {
    let parsed = parse(&[]).unwrap();
    assert_eq!((&parsed[NAME], &parsed[FORMAT]), ("", "text"));
    assert_eq!((parsed[COALESCE], parsed[REPLAY]), (true, false));
    assert_eq!((parsed[TAG].len(), parsed[COUNT]), (0, 3));
    assert!(!parsed.is_set(FORMAT) && parse(&["-format=text"]).unwrap().is_set(FORMAT));
}

#[test]
fn a_flag_that_the_command_lacks_is_never_given() {
    let parsed = parse(&["-count=3"]).unwrap();
    assert_eq!(
        (&parsed[BIND], parsed[PORT], parsed[SYSLOG]),
        ("", 0, false)
    );
    assert_eq!((parsed.given(PORT), parsed.given(COUNT)), (None, Some(&3)));
    assert_eq!(parsed.first_set(&[&BIND, &FORMAT, &COUNT]), Some("count"));
}

#[test]
fn flags_may_follow_arguments_only_where_allowed() {
    let arguments: Vec<String> = ["a", "-name", "x", "b", "--", "-count"]
        .map(String::from)
        .to_vec();
    let mixed = flags().mixed().parse(&arguments).unwrap();
    assert_eq!(
        (&mixed[NAME], mixed.args()),
        ("x", &["a", "b", "-count"].map(String::from)[..])
    );
    let strict = flags().parse(&arguments).unwrap();
    assert!(strict.args() == arguments && !strict.is_set(NAME));
    assert!(strict.without_args().is_empty() && !mixed.without_args().is_empty());
}

#[test]
fn every_spelling_of_a_flag_is_understood() {
    for arguments in [
        &["-name", "x"][..],
        &["-name=x"],
        &["--name", "x"],
        &["--name=x"],
        &["-name=y", "-name=x"],
    ] {
        assert_eq!(&parse(arguments).unwrap()[NAME], "x", "{arguments:?}");
    }
    assert_eq!(&parse(&["-name", "-replay"]).unwrap()[NAME], "-replay");
    assert_eq!(&parse(&["-name="]).unwrap()[NAME], "");
    assert_eq!(&parse(&["-name=a=b"]).unwrap()[NAME], "a=b");
}

#[test]
fn reading_stops_where_go_stops() {
    for (arguments, rest) in [
        (
            &["deploy", "-coalesce=false"][..],
            &["deploy", "-coalesce=false"][..],
        ),
        (&["-replay", "deploy", "-replay"], &["deploy", "-replay"]),
        (&["-", "-replay"], &["-", "-replay"]),
        (&["--", "-replay"], &["-replay"]),
        (&["", "-replay"], &["", "-replay"]),
        (&["-replay", "false"], &["false"]),
    ] {
        let parsed = parse(arguments).unwrap();
        assert_eq!(parsed.args(), rest, "{arguments:?}");
        assert!(parsed[COALESCE], "{arguments:?}");
    }
}

#[test]
fn switches_take_gos_spellings_after_an_equals_sign() {
    for yes in ["1", "t", "T", "true", "TRUE", "True"] {
        assert!(
            parse(&[&format!("-replay={yes}")]).unwrap()[REPLAY],
            "{yes}"
        );
    }
    for no in ["0", "f", "F", "false", "FALSE", "False"] {
        assert!(
            !parse(&[&format!("-coalesce={no}")]).unwrap()[COALESCE],
            "{no}"
        );
    }
}

#[test]
fn numbers_have_gos_prefixes_and_underscores() {
    for (text, number) in [
        ("0", 0),
        ("-0", 0),
        ("255", 255),
        ("-1", -1),
        ("+7", 7),
        ("0xff", 255),
        ("0XFF", 255),
        ("0o17", 15),
        ("017", 15),
        ("0b101", 5),
        ("1_000", 1000),
        ("0x_ff", 255),
        ("0_7", 7),
        ("9223372036854775807", i64::MAX),
        ("-9223372036854775808", i64::MIN),
    ] {
        assert_eq!(parse(&["-count", text]).unwrap()[COUNT], number, "{text}");
    }
}

#[test]
fn lists_grow_and_keep_their_order() {
    let parsed = parse(&["-tag", "b=1", "-tag=a=2", "-tag", "b=3"]).unwrap();
    assert_eq!(parsed[TAG], ["b=1", "a=2", "b=3"]);
}

#[test]
fn spans_of_time_have_units() {
    let nanos = |arguments: &[&str]| parse(arguments).unwrap()[TIMEOUT];
    assert_eq!(nanos(&[]), GoDuration::ZERO);
    assert_eq!(
        nanos(&["-timeout=1m30s"]),
        GoDuration::from_nanos(90_000_000_000)
    );
    assert_eq!(
        nanos(&["-timeout", "-1s"]),
        GoDuration::from_nanos(-1_000_000_000)
    );
}

#[test]
fn errors_have_gos_words() {
    for (arguments, message) in [
        (&["-bogus"][..], "flag provided but not defined: -bogus"),
        (&["--bogus=1"], "flag provided but not defined: -bogus"),
        (&["-name"], "flag needs an argument: -name"),
        (
            &["-coalesce=maybe", "x"],
            "invalid boolean value \"maybe\" for -coalesce: parse error",
        ),
        (
            &["-coalesce="],
            "invalid boolean value \"\" for -coalesce: parse error",
        ),
        (
            &["-count=x"],
            "invalid value \"x\" for flag -count: parse error",
        ),
        (
            &["-count="],
            "invalid value \"\" for flag -count: parse error",
        ),
        (
            &["-count=1__0"],
            "invalid value \"1__0\" for flag -count: parse error",
        ),
        (
            &["-count=_1"],
            "invalid value \"_1\" for flag -count: parse error",
        ),
        (
            &["-count=1_"],
            "invalid value \"1_\" for flag -count: parse error",
        ),
        (
            &["-count=0x"],
            "invalid value \"0x\" for flag -count: parse error",
        ),
        (
            &["-count=08"],
            "invalid value \"08\" for flag -count: parse error",
        ),
        (
            &["-count=9223372036854775808"],
            "invalid value \"9223372036854775808\" for flag -count: value out of range",
        ),
        (
            &["-count=99999999999999999999"],
            "invalid value \"99999999999999999999\" for flag -count: value out of range",
        ),
        (
            &["-timeout=5"],
            "invalid value \"5\" for flag -timeout: parse error",
        ),
        (
            &["-timeout", "soon"],
            "invalid value \"soon\" for flag -timeout: parse error",
        ),
        (&["-=x"], "bad flag syntax: -=x"),
        (&["---name=x"], "bad flag syntax: ---name=x"),
        (&["--=x"], "bad flag syntax: --=x"),
    ] {
        assert_eq!(
            parse(arguments).unwrap_err().to_string(),
            message,
            "{arguments:?}"
        );
    }
}

#[test]
fn help_is_a_flag_of_every_command() {
    for arguments in [&["-h"][..], &["-help"], &["--help"], &["-replay", "-h"]] {
        assert_eq!(parse(arguments), Err(FlagError::Help), "{arguments:?}");
    }
    assert_eq!(parse(&["x", "-h"]).unwrap().args(), ["x", "-h"]);
}

#[test]
fn help_names_each_flag_once_with_its_default() {
    let expected = "\
Usage: thane test [flags] ARGS

  Tests.

Flags:

  -name=TEXT         A name.
  -format=TEXT       A format. (default text)
  -coalesce          A switch that is on. (default true)
  -replay            A switch that is off.
  -tag=TEXT ...      A tag.
  -count=NUMBER      A number. (default 3)
  -timeout=DURATION  A span of time.

Examples:

  thane test -name=x
";
    assert_eq!(flags().help(Width::DEFAULT), expected);
}

#[test]
fn help_lists_sections_under_their_headings() {
    let flags = FlagSet::new("test [flags]", "", "Tests.")
        .section("Network")
        .flag(BIND, "An address.")
        .flag(PORT, "A port.")
        .section("Logs")
        .flag(SYSLOG, "A switch.");
    let expected = "\
Usage: thane test [flags]

  Tests.

Network:

  -bind=TEXT    An address.
  -port=NUMBER  A port.

Logs:

  -syslog       A switch.
";
    assert_eq!(flags.help(Width::DEFAULT), expected);
}

#[test]
fn a_non_utf8_argument_keeps_its_bytes() {
    use std::os::unix::ffi::OsStringExt as _;

    let raw = [
        "-replay".into(),
        "-name=x".into(),
        "n".into(),
        OsString::from_vec(vec![b'a', 0xff]),
    ];
    let lossy: Vec<String> = raw
        .iter()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    let parsed = flags().parse(&lossy[1..]).unwrap();
    assert_eq!(
        (parsed.args()[1].as_str(), parsed.arg_bytes(1)),
        ("a\u{fffd}", "a\u{fffd}".as_bytes())
    );
    let parsed = parsed.with_raw(&raw[1..]);
    assert_eq!(
        (parsed.arg_bytes(0), parsed.arg_bytes(1)),
        (&b"n"[..], &b"a\xff"[..])
    );
}

#[test]
fn a_command_starts_at_the_second_argument_or_after_a_separator() {
    let flags = FlagSet::new("lock [flags] NAME COMMAND", "", "")
        .with_command()
        .flag(QUIET, "");
    for (line, is_quiet, expected) in [
        ("job run -quiet", false, "job run -quiet"),
        ("job -- run -quiet", false, "job run -quiet"),
        ("-quiet job -- run -- x", true, "job run -- x"),
        ("job -quiet -- run", true, "job run"),
        ("job run -- x", false, "job run -- x"),
        ("job -- -- x", false, "job -- x"),
        ("-- -job run", false, "-job run"),
        ("-- -job -- run", false, "-job run"),
        ("job --", false, "job"),
    ] {
        let parsed = flags
            .parse(&line.split(' ').map(String::from).collect::<Vec<_>>())
            .unwrap();
        assert_eq!(
            (parsed[QUIET], &*parsed.args().join(" ")),
            (is_quiet, expected),
            "{line}"
        );
    }
}
