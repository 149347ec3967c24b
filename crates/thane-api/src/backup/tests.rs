use std::io::Write as _;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use thane::consistent::{Pair, Position};

use super::*;

/// Written from [`sample`] by the first release with backups. Every later release must read it.
fn format_1() -> Vec<u8> {
    std::fs::read(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/vectors/backup/format-1.backup"
    ))
    .unwrap()
}

fn sample() -> Backup {
    let revision = 1_798_000_000_000_000;
    let pair = Pair {
        key: "vault/core/keyring".into(),
        value: "precious".into(),
        flags: u64::MAX,
        created: revision - 2,
        modified: revision - 1,
        lock_index: 3,
        holder: None,
    };
    let key = |key: &str, value, expires| StoreKey {
        key: key.into(),
        value,
        expires,
        writes: Bytes::new(),
    };
    let message = Message {
        publisher: "b".into(),
        number: 7,
        time: 1_798_000_000_000,
        payload: "v2".into(),
    };
    let settings = [("order".to_owned(), "causal".to_owned())].into();
    Backup {
        members: Vec::new(),
        manifest: Manifest {
            format: 1,
            created: "2026-12-23T04:26:40Z".to_owned(),
            member: "a".to_owned(),
            cell: Some("eu".to_owned()),
            release: "0.1.0".to_owned(),
            stale: false,
            logs: Vec::new(),
        },
        consistent: Some(KeysBackup {
            position: Position { epoch: 9, revision },
            pairs: vec![pair],
        }),
        store: Some(vec![
            key(
                "binary",
                Value::Register(vec![0xff, 0].into()),
                Some(1_798_000_060_000),
            ),
            key("counter", Value::Counter(-2), None),
            key(
                "map",
                Value::Map([("field".to_owned(), "value".into())].into()),
                None,
            ),
            key("set", Value::Set(["element".to_owned()].into()), None),
        ]),
        topics: Some(vec![
            TopicHistory {
                name: "deploys".to_owned(),
                settings,
                messages: vec![message],
            },
            TopicHistory {
                name: "empty".to_owned(),
                settings: Words::new(),
                messages: Vec::new(),
            },
        ]),
        shared: None,
        catalog: None,
        queries: None,
        operator: None,
        histories: Histories::default(),
    }
}

fn sample_with_catalog() -> Backup {
    let node = StoreKey {
        key: "catalog/db/node".into(),
        value: Value::Register("opaque".into()),
        expires: None,
        writes: Bytes::new(),
    };
    Backup {
        manifest: Manifest {
            format: 2,
            ..sample().manifest
        },
        catalog: Some(vec![node]),
        ..sample()
    }
}

fn sample_with_queries() -> Backup {
    let query = StoreKey {
        key: "query/1".into(),
        value: Value::Register("opaque".into()),
        expires: None,
        writes: Bytes::new(),
    };
    Backup {
        manifest: Manifest {
            format: 3,
            ..sample().manifest
        },
        queries: Some(vec![query]),
        ..sample_with_catalog()
    }
}

fn written(backup: Backup) -> Vec<u8> {
    let mut file = backup.into_file().unwrap();
    let parts =
        std::iter::from_fn(|| Some(file.next_part(100).unwrap()).filter(|part| !part.is_empty()));
    parts.flatten().collect()
}

fn refusal(file: &[u8]) -> String {
    let error = Backup::read(file).unwrap_err();
    assert_eq!(Summary::read(file), Err(error.clone()));
    error.to_string()
}

#[test]
fn a_backup_is_read_as_it_was_written() {
    let without_data = Backup {
        manifest: sample().manifest,
        ..Backup::default()
    };
    for backup in [
        sample(),
        Backup {
            operator: Some(Vec::new()),
            members: vec![thane::identity::Admitted::new(
                "laptop".to_owned(),
                [1; 32],
                [2; 32],
            )],
            ..sample()
        },
        sample_with_catalog(),
        sample_with_queries(),
        Backup {
            store: Some(Vec::new()),
            ..without_data.clone()
        },
        without_data,
    ] {
        assert_eq!(Backup::read(&written(backup.clone())[..]), Ok(backup));
    }
}

#[test]
fn a_file_of_the_first_format_is_still_read() {
    let intact = &format_1()[..];
    assert_eq!(Backup::read(intact), Ok(sample()));
    let summary = Summary::read(intact).unwrap();
    assert_eq!(
        (
            summary.consistent.unwrap().bytes,
            summary.store.unwrap().keys
        ),
        (26, 4)
    );
    assert_eq!(
        summary
            .topics
            .unwrap()
            .iter()
            .map(|topic| topic.messages)
            .collect::<Vec<_>>(),
        [1, 0]
    );
}

#[test]
fn the_catalog_section_cannot_contain_other_system_records() {
    let mut backup = sample_with_catalog();
    backup.catalog.as_mut().unwrap()[0].key = "removed/a/a/node".into();
    assert!(
        Backup::read(&written(backup)[..])
            .unwrap_err()
            .to_string()
            .contains("outside its section")
    );
}

#[test]
fn the_first_records_of_prepared_queries_are_still_read() {
    let section =
        b"\xf0\xc6\0\0\0\x01\x0a\xf0\xc6\0\0\0\x18\x0b\xa7query/1\x81\xa5Value\xa6opaque\xc0";
    let backup = read_unverified(&[&records::header(0), &section[..]].concat()).unwrap();
    assert_eq!(backup.queries, sample_with_queries().queries);
}

#[test]
fn the_first_records_with_history_are_still_read() {
    let start = b"\xf0\xc6\0\0\0\x01\x03\xf0\xc6\0\0\0\x04\x0e\xc4\x01h";
    let key = b"\xf0\xc6\0\0\0\x11\x04\xa1k\x81\xa7Counter\x05\xc0\xc4\x01w";
    let backup = read_unverified(&[&records::header(0), &start[..], key].concat()).unwrap();
    assert_eq!(backup.histories.store, Some("h".into()));
    let saved = StoreKey {
        key: "k".into(),
        value: Value::Counter(5),
        expires: None,
        writes: "w".into(),
    };
    assert_eq!(backup.store, Some(vec![saved]));
}

#[test]
fn the_first_records_of_shared_keys_are_still_read() {
    let start = b"\xf0\xc6\0\0\0\x01\x12\xf0\xc6\0\0\0\x04\x14\xc4\x01h";
    let key = b"\xf0\xc6\0\0\0\x11\x13\xa1k\x81\xa7Counter\x05\xc0\xc4\x01w";
    let mut backup = read_unverified(&[&records::header(0), &start[..], key].concat()).unwrap();
    assert_eq!(backup.histories.shared, Some("h".into()));
    let key = &mut backup.shared.as_mut().unwrap()[0];
    assert_eq!((&*key.key, &key.value), ("k", &Value::Counter(5)));

    key.key = "cells/eu".into();
    backup.manifest = sample().manifest;
    let error = Backup::read(&written(backup)[..]).unwrap_err();
    assert!(error.to_string().contains("outside its section"));
}

#[test]
fn the_first_operator_records_are_still_read() {
    let record = [
        &b"\x01\xa6policy\xc4\x01p\x07\xc4\x01\xc0\xc4\x20"[..],
        &[1; 32],
        &[2; 64],
    ]
    .concat();
    let section = [
        &b"\xf0\xc6\0\0\0\x01\x0c\xf0\xc6\0\0\0\x74\x0d\xc4\x71"[..],
        &record,
    ]
    .concat();
    let backup = read_unverified(&[records::header(0), section].concat()).unwrap();
    assert_eq!(
        backup.operator,
        Some(vec![thane::access::Record::decode(&record).unwrap()])
    );
}

#[test]
fn the_section_of_queries_cannot_contain_other_system_records() {
    let mut backup = sample_with_queries();
    backup.queries.as_mut().unwrap()[0].key = "catalog/a/node".into();
    assert!(
        Backup::read(&written(backup)[..])
            .unwrap_err()
            .to_string()
            .contains("outside its section")
    );
}

#[test]
fn a_truncated_or_extended_file_is_rejected() {
    let intact = &format_1()[..];
    for length in 0..intact.len() {
        assert!(Backup::read(&intact[..length]).is_err(), "{length} bytes");
    }
    refusal(&[intact, b"more"].concat());
    refusal(&intact.repeat(2));
}

#[test]
fn a_flipped_bit_never_changes_what_is_read() {
    let intact = &format_1()[..];
    for at in 0..intact.len() {
        let mut file = intact.to_vec();
        file[at] ^= 1 << (at % 8);
        // Gzip has a few bits that do not affect the contents, such as the timestamp in its header.
        assert!(
            Backup::read(&file[..])
                .ok()
                .is_none_or(|backup| backup == sample()),
            "byte {at}"
        );
    }
}

#[test]
fn a_change_inside_valid_compression_is_found_by_the_checksums() {
    let intact = &format_1()[..];
    let mut tar = Vec::new();
    GzDecoder::new(intact).read_to_end(&mut tar).unwrap();
    for text in [&b"precious"[..], b"2026-12-23"] {
        let mut changed = tar.clone();
        changed[tar
            .windows(text.len())
            .position(|window| window == text)
            .unwrap()] ^= 1;
        let mut file = GzEncoder::new(Vec::new(), Compression::fast());
        file.write_all(&changed).unwrap();
        assert!(refusal(&file.finish().unwrap()).contains("checksums do not match"));
    }
}

#[test]
fn other_kinds_of_files_are_recognized() {
    let mut of_consul = Vec::new();
    let meta = br#"{"Version":1,"ID":"2-9-1798","Index":9,"Term":2,"Peers":"kQ==","Size":0}"#;
    archive::Writer::new(meta, 0, Box::new(std::iter::empty()))
        .read_to_end(&mut of_consul)
        .unwrap();
    let later = written(Backup {
        manifest: Manifest {
            format: FORMAT + 1,
            ..sample().manifest
        },
        ..sample()
    });
    for (file, advice) in [
        (&b""[..], "empty"),
        (br#"{"key":"a","value":"1"}"#, "thane kv import"),
        (&of_consul, "consul kv export"),
        (&later, "format 6"),
    ] {
        assert!(refusal(file).contains(advice), "{}", refusal(file));
    }
}
