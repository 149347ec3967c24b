//! Golden encodings from the first version of each format. They exist on voters' disks, so later
//! releases must read them.

use super::*;

/// One command of each kind, encoded by the first version.
const COMMANDS: [&str; 7] = [
    "01cf0000010000000000",
    "02c410abababababababababababababababab99a16ea16dcd2710cd3a980191aa736572664865616c7468000000",
    "03c410abababababababababababababababab",
    "04c410abababababababababababababababab",
    "05c410abababababababababababababababab07",
    "06a16b07",
    "079a01a16bc40176030002a16bc4017600c410abababababababababababababababab03a16bc4017600c410abababababababababababababababab04a16bc005a16b06a16b07a16b08a16b0008a16b010908a16b02c410abababababababababababababababab",
];
const SNAPSHOT: &str = "01cf000400000000000591cf0000010000000000cf00040000000000000091c410abababababababababababababababab99a16ea16dcd2710cd3a980191aa736572664865616c7468cf0004000000000004cf0004000000000004cf0000018bcfe5680091a46c6f7374cf0004000000000003cd3a989297a468656c64c4017605cf0004000000000005cf00040000000000050193c410ababababababababababababababababcf0004000000000005cf0000018bcfe5680097a170c4046672656500cf0004000000000005cf000400000000000500c0";

fn id() -> SessionId {
    SessionId::from_bytes([0xab; 16])
}

fn commands() -> [Command; 7] {
    let key: Arc<str> = "k".into();
    let value = Bytes::from_static(b"v");
    let session = Session {
        name: "n".into(),
        member: "m".into(),
        lease_ms: 10_000,
        lock_delay_ms: 15_000,
        on_end: OnEnd::Delete,
        checks: vec!["serfHealth".into()],
        ..Session::default()
    };
    let steps = vec![
        Step::Put {
            key: key.clone(),
            value: value.clone(),
            flags: 3,
            expects: Some(0),
        },
        Step::Acquire {
            key: key.clone(),
            value: value.clone(),
            flags: 0,
            session: id(),
        },
        Step::Release {
            key: key.clone(),
            value,
            flags: 0,
            session: id(),
        },
        Step::Delete {
            key: key.clone(),
            expects: None,
        },
        Step::DeleteTree(key.clone()),
        Step::Get(key.clone()),
        Step::GetTree(key.clone()),
        Step::Check {
            key: key.clone(),
            is: Check::Missing,
        },
        Step::Check {
            key: key.clone(),
            is: Check::Modified(9),
        },
        Step::Check {
            key: key.clone(),
            is: Check::HeldBy(id()),
        },
    ];
    [
        Command::Lead { epoch: 1 << 40 },
        Command::Open { id: id(), session },
        Command::Renew(id()),
        Command::End(id()),
        Command::Expire {
            session: id(),
            renewed: 7,
        },
        Command::EndDelay { key, since: 7 },
        Command::Transact(steps),
    ]
}

/// A store that uses every feature.
fn store() -> ConsistentStore {
    let mut store = ConsistentStore::default();
    let [lead, open, ..] = commands();
    let acquire = |key: &str| Step::Acquire {
        key: key.into(),
        value: "v".into(),
        flags: 5,
        session: id(),
    };
    let put = Step::Put {
        key: "p".into(),
        value: "free".into(),
        flags: 0,
        expects: None,
    };
    let all = [
        lead,
        open.clone(),
        Command::Transact(vec![acquire("lost")]),
        Command::End(id()),
        open,
        Command::Transact(vec![acquire("held"), put]),
    ];
    for (revision, command) in (1 << 50..).zip(&all) {
        store.apply(revision, 1_700_000_000_000, command);
    }
    store
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect::<Vec<_>>()
        .concat()
}

fn bytes(hex: &str) -> Bytes {
    let digits: Vec<_> = hex.chars().filter_map(|digit| digit.to_digit(16)).collect();
    digits
        .as_chunks::<2>()
        .0
        .iter()
        .map(|[high, low]| (high << 4 | low) as u8)
        .collect()
}

#[test]
fn commands_of_the_first_version_are_read() {
    assert_eq!(commands().map(|command| hex(&command.encode())), COMMANDS);
    assert_eq!(
        COMMANDS.map(|encoded| Command::decode(&bytes(encoded))),
        commands().map(Ok)
    );
}

#[test]
fn a_snapshot_of_the_first_version_is_read() {
    assert_eq!(
        ConsistentStore::decode(&bytes(SNAPSHOT)),
        Ok(store()),
        "now {}",
        hex(&store().encode())
    );
    let later = [&[VERSION + 1], &bytes(SNAPSHOT)[1..]].concat();
    assert_eq!(
        ConsistentStore::decode(&later),
        Err(SnapshotError::Version(VERSION + 1))
    );
}

#[test]
fn a_snapshot_decodes_in_parts_of_any_size_but_not_without_its_end() {
    let whole = bytes(SNAPSHOT);
    let decode = |bytes: &[u8], size| {
        let mut decoder = SnapshotDecoder::default();
        bytes.chunks(size).for_each(|part| decoder.push(part));
        decoder.finish()
    };
    for size in 1..whole.len() {
        assert_eq!(decode(&whole, size), ConsistentStore::decode(&whole));
        assert!(decode(&whole[..size], 7).is_err());
    }
}
