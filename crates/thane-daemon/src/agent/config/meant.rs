//! Suggestions for unknown keys, which may be a flag name, a different spelling, a key from a
//! similar tool, or a typo.

use thane_term::goflags::nearest;

use super::keys::{Flag, Form, KEYS, Key, ORDER_VOTERS, VOTERS};

/// Flags that name configuration files, and therefore cannot appear in one.
const FLAGS_ONLY: [&str; 2] = ["configfile", "configdir"];

/// Finds a key by its name, flag or alias, ignoring case and punctuation: `rpcAddr`, `rpc-addr` and
/// `RPC_ADDR` all match.
pub(super) fn key_called(name: &str) -> Option<&'static Key> {
    let name = plain(name);
    let is = |spelling: &str| plain(spelling) == name;
    KEYS.iter()
        .find(|key| is(key.name))
        .or_else(|| KEYS.iter().find(|key| spellings(key).any(is)))
}

/// Suggests a fix for a name that is not a key in `group`.
pub(super) fn remedy(name: &str, group: &str) -> String {
    if let Some(key) = key_called(name) {
        return suggestion(key, group);
    }
    let typed = plain(name);
    if FLAGS_ONLY.contains(&typed.as_str()) {
        return format!(
            "{name} is a flag, not a key: a configuration file cannot include other files"
        );
    }
    let spelt: Vec<_> = KEYS
        .iter()
        .flat_map(|key| {
            spellings(key)
                .chain([key.name])
                .map(move |spelling| (plain(spelling), key))
        })
        .collect();
    let near = nearest(
        &typed,
        spelt.iter().map(|(spelling, _key)| spelling.as_str()),
    );
    match near.and_then(|near| spelt.iter().find(|(spelling, _key)| spelling == near)) {
        Some((_spelling, key)) => suggestion(key, group),
        None => format!("unknown key {name}"),
    }
}

fn suggestion(key: &Key, group: &str) -> String {
    let (own_group, name) = key.name.split_once('.').unwrap_or(("", key.name));
    let opposite = match key.flag {
        Some(flag) if flag.form == Form::Opposite => ", which has the opposite meaning",
        _ => "",
    };
    match (group, own_group) {
        (group, own) if group == own => format!("did you mean {name}{opposite}?"),
        (_, "") => format!("did you mean {name}? It belongs before '{group}', not inside it"),
        (_, own) => format!("did you mean {name} in '{own}'?"),
    }
}

/// Suggests a fix for an unknown flag that matches a key or one of its aliases.
pub(in crate::agent) fn flag_remedy(name: &str) -> Option<String> {
    let key = match key_called(name)? {
        key if key.name == ORDER_VOTERS.name => key_called(VOTERS.name)?,
        key => key,
    };
    Some(match key.flag {
        Some(Flag {
            name: flag,
            form: Form::Opposite,
            ..
        }) => {
            format!("did you mean -{flag}, which has the opposite meaning?")
        }
        Some(flag) => format!("did you mean -{}?", flag.name),
        None => {
            format!(
                "set {} in a configuration file (-config-file) instead.",
                key.name
            )
        }
    })
}

/// Returns a key's aliases: its flag, its name within its group, and its names in other tools.
fn spellings(key: &'static Key) -> impl Iterator<Item = &'static str> {
    let in_group = key.name.split_once('.').map(|(_group, name)| name);
    key.flag
        .map(|flag| flag.name)
        .into_iter()
        .chain(key.also.iter().copied())
        .chain(in_group)
}

/// Normalizes a name to lowercase letters and digits, so that all of its spellings compare equal.
fn plain(name: &str) -> String {
    name.chars()
        .filter(char::is_ascii_alphanumeric)
        .map(|letter| letter.to_ascii_lowercase())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_and_every_spelling_leads_to_its_key() {
        for key in KEYS {
            let name = key
                .name
                .split_once('.')
                .map_or(key.name, |(_group, name)| name);
            for spelling in spellings(key).chain([key.name]) {
                for written in [
                    spelling.to_owned(),
                    spelling.replace('-', "_"),
                    spelling.to_uppercase(),
                ] {
                    let said = remedy(&written, "");
                    assert!(
                        said.starts_with(&format!("did you mean {name}")),
                        "{written}: {said}"
                    );
                }
            }
        }
    }

    #[test]
    fn words_of_others_and_slips_are_understood() {
        for (written, group, said) in [
            ("join", "", "did you mean start_join?"),
            ("encrypt", "", "did you mean encrypt_key?"),
            ("bind_addr", "", "did you mean bind?"),
            ("retryMax", "", "did you mean retry_max_attempts?"),
            (
                "disable_compression",
                "",
                "did you mean enable_compression, which has the opposite meaning?",
            ),
            ("mdns_iface", "", "did you mean interface in 'mdns'?"),
            (
                "encrypt_key",
                "mdns",
                "did you mean encrypt_key? It belongs before 'mdns', not inside it",
            ),
            ("nod_name", "", "did you mean node_name?"),
            ("encrpyt", "", "did you mean encrypt_key?"),
            (
                "config_dir",
                "",
                "config_dir is a flag, not a key: a configuration file cannot include other files",
            ),
            ("unheard_of", "", "unknown key unheard_of"),
        ] {
            assert_eq!(remedy(written, group), said, "{written}");
        }
    }

    #[test]
    fn keys_that_are_used_as_flags_lead_to_the_flag() {
        for (name, said) in [
            ("encrypt-key", Some("did you mean -encrypt?")),
            ("node_name", Some("did you mean -node?")),
            ("order-voters", Some("did you mean -voters?")),
            (
                "enable-compression",
                Some("did you mean -disable-compression, which has the opposite meaning?"),
            ),
            (
                "rpc-auth",
                Some("set rpc_auth in a configuration file (-config-file) instead."),
            ),
            ("unheard-of", None),
        ] {
            let found = flag_remedy(name);
            assert!(
                found
                    .as_deref()
                    .unwrap_or("none")
                    .contains(said.unwrap_or("none")),
                "{name}: {found:?}"
            );
        }
    }
}
