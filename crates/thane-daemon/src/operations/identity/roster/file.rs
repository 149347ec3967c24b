//! The roster's file in the data directory.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{anyhow, ensure};
use serde::{Deserialize, Serialize};
use thane::identity::{Admitted, format_key, parse_key};
use thane_config::document::folder::contents;

use super::Entry;

const NAME: &str = "admitted-members.json";
/// The file of earlier releases, which would overwrite the roster after a downgrade if it had the
/// same name.
const FORMER_NAME: &str = "recent-members.json";
const VERSION: u32 = 1;
const BYTES_MAX: u64 = 512 << 20;

#[derive(Serialize, Deserialize)]
struct File {
    version: u32,
    members: Members,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Members {
    List(Vec<(String, Saved)>),
    ByName(BTreeMap<String, Saved>),
}

#[derive(Serialize, Deserialize)]
struct Saved {
    key: String,
    token: String,
    seen_hour: u64,
}

pub(super) fn read(directory: &Path) -> anyhow::Result<Vec<Entry>> {
    for name in [NAME, FORMER_NAME] {
        match contents(&directory.join(name), BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            bytes => return decode(&bytes?),
        }
    }
    Ok(Vec::new())
}

pub(super) fn write(directory: &Path, entries: &[Entry]) -> io::Result<()> {
    thane::files::replace(&directory.join(NAME), &encode(entries)?)
}

fn encode(entries: &[Entry]) -> serde_json::Result<Vec<u8>> {
    let members = entries.iter().map(|Entry { member, seen_hour }| {
        let saved = Saved {
            key: format_key(&member.key),
            token: format_key(&member.token),
            seen_hour: *seen_hour,
        };
        (member.name.clone(), saved)
    });
    serde_json::to_vec(&File {
        version: VERSION,
        members: Members::List(members.collect()),
    })
}

fn decode(bytes: &[u8]) -> anyhow::Result<Vec<Entry>> {
    let File { version, members } = serde_json::from_slice(bytes)?;
    ensure!(
        version == VERSION,
        "the file has version {version}, and this release reads version {VERSION}"
    );
    let members = match members {
        Members::List(members) => members,
        Members::ByName(members) => members.into_iter().collect(),
    };
    let entries = members.into_iter().map(|(name, saved)| {
        let member = Admitted::new(name, parse_key(&saved.key)?, parse_key(&saved.token)?);
        Some(Entry {
            member,
            seen_hour: saved.seen_hour,
        })
    });
    entries
        .collect::<Option<_>>()
        .ok_or_else(|| anyhow!("a key is malformed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_versions_of_both_files_are_read() {
        let former = decode(include_bytes!("recent-members-1.json")).unwrap();
        assert!(former.iter().any(|entry| entry.member.name == "w2"));

        let [key, token] = ["01", "02"].map(|byte| byte.repeat(32));
        let text = format!(
            r#"{{"version":1,"members":[["a",{{"key":"{key}","token":"{token}","seen_hour":7}}]]}}"#
        );
        let entries = [Entry {
            member: Admitted::new("a".to_owned(), [1; 32], [2; 32]),
            seen_hour: 7,
        }];
        assert_eq!(decode(text.as_bytes()).unwrap(), entries);
        assert_eq!(encode(&entries).unwrap(), text.as_bytes());
        assert!(decode(text.replace(":1,", ":2,").as_bytes()).is_err());
    }
}
