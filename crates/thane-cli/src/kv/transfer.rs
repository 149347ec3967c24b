//! `thane kv move`: moves keys between the store and the consistent keys.
//!
//! Each key is written only if the destination does not have it, and deleted only if it has not
//! changed since it was read. An interrupted move therefore loses nothing, and can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use thane_api::client::{Client, RpcError};
use thane_api::doctor::WireForm as _;
use thane_api::doctor::diagnosis::Diagnosis;
use thane_api::key_space::{KeySpace, is_internal};
use thane_term::format::for_terminal;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_wire::rpc::{
    Diagnose, ExportKeys, ExportedKey, KeyValue, ReadConsistentKeys, ReadKeySpaces, ReplaceKeys,
    ReplacedKey,
};

use super::consistent::BATCH_MAX;
use super::space::Keys;
use super::the_prefix;
use crate::connection::{OrFailed as _, failed, with_connection};

thane_term::flags! {
    TO: str = "to",
    COPY: bool = "copy",
    FORCE: bool = "force",
}

pub(super) fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "kv move [flags] [PREFIX]",
        "Move keys to the other key space",
        "Moves all keys, or those with a prefix, between the store and the consistent keys. It \
         overwrites nothing. Counters, sets, maps, locks and keys that expire stay where they are. \
         Switch the agents first: while any of them still serves the old key space, the keys are \
         only copied.",
    ))
    .mixed()
    .flag(TO, "Destination: consistent or store.")
    .flag(
        COPY,
        "Copy the keys before this agent is switched. Stop writes first, because the copies do not \
         follow them.",
    )
    .flag(
        FORCE,
        "Delete the originals even if other agents may still serve them.",
    )
    .example("thane kv move -to=consistent")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let to = KeySpace::named(&parsed[TO])
        .ok_or(Failure::Usage("Specify -to=consistent or -to=store."))?;
    let from = to.other();
    let prefix = the_prefix(parsed)?;
    let mut keys = Keys::in_space(parsed, from)?;
    let unread = |error| failed("reading keys", &error);
    let spaces = keys.client.call(&ReadKeySpaces).map_err(unread)?;
    let client = &mut keys.client;
    let is_served_here = [&spaces.default, &spaces.consul].contains(&&from.name().to_owned());
    if is_served_here && !parsed[COPY] {
        return Err(Failure::with_hint(
            format!(
                "Nothing was moved, because this agent still serves {}. Copies would miss later \
                 writes and deletions.",
                from.noun()
            ),
            format!(
                "Set kv = \"{}\" on every agent first. Or stop all writes, and add -copy.",
                to.name()
            ),
        ));
    }
    let source = export(client, from, prefix)?;
    let destination = export(client, to, prefix)?;
    let locks = if from == KeySpace::Consistent {
        held(client, prefix).map_err(unread)?
    } else {
        BTreeSet::new()
    };

    let mut writes = Vec::new();
    let mut deletions = Vec::new();
    let mut rejected = 0;
    for (key, ExportedKey { entry, flags }) in
        source.into_iter().filter(|(key, _)| !is_internal(key))
    {
        let stays =
            |reason: &str| complain(&format!("{key:?} stays in {}: {reason}.\n", from.noun()));
        match (&entry.value, destination.get(&key)) {
            _ if locks.contains(&key) => stays("it is held as a lock"),
            _ if entry.ends > 0 => stays("it expires"),
            (value, Some(there)) if (value, flags) != (&there.entry.value, there.flags) => {
                stays("the destination already has a different value");
            }
            (KeyValue::Value(value), there) => {
                if let Err(error) = to.admit(&key, value, flags) {
                    stays(error.message());
                    rejected += 1;
                    continue;
                }
                let write = || ReplacedKey {
                    key: key.clone(),
                    value: Some(value.clone()),
                    flags,
                    expects: 0,
                };
                writes.extend(there.is_none().then(write));
                deletions.push(ReplacedKey {
                    key,
                    value: None,
                    flags: 0,
                    expects: entry.version,
                });
            }
            _ => stays("it is a counter, a set or a map"),
        }
    }

    let count = if deletions.len() == 1 {
        "1 key".to_owned()
    } else {
        format!("{} keys", deletions.len())
    };
    replace(client, to, writes)?;
    // Deleting keys that are still served would take them from templates and clients, and run their
    // handlers.
    let reason_to_refuse = match (parsed[COPY], parsed[FORCE]) {
        (true, _) => Some("-copy was given".to_owned()),
        (_, true) => None,
        _ => still_served(client, from),
    };
    if let Some(reason) = reason_to_refuse {
        output.line(&format!("Copied {count} to {}.", to.noun()))?;
        complain(&format!(
            "The originals were kept, because {reason}. Do not change these keys until every agent \
             has kv = \"{}\". Then run 'thane kv move' again.\n",
            to.name()
        ));
    } else {
        replace(client, from, deletions)?;
        output.line(&format!("Moved {count} to {}.", to.noun()))?;
    }
    if rejected == 0 {
        Ok(())
    } else {
        Err(Failure::Aside(format!(
            "The destination cannot hold {rejected} of the keys."
        )))
    }
}

/// Explains why other agents may still serve a key space, if they may.
fn still_served(client: &mut Client, space: KeySpace) -> Option<String> {
    let diagnosis = match client.call(&Diagnose) {
        Ok(diagnosis) => Diagnosis::from_wire(diagnosis),
        Err(error) => {
            return Some(format!(
                "the other agents' settings cannot be read ({error})"
            ));
        }
    };
    match (
        diagnosis.agents_serving(space).join(", "),
        diagnosis.unchecked_agents(),
    ) {
        (agents, _) if !agents.is_empty() => Some(format!(
            "these agents still serve {}: {}",
            space.noun(),
            for_terminal(&agents)
        )),
        (_, 0) => None,
        (_, count) => Some(format!(
            "{count} of the agents did not report a kv setting (-force ignores them)"
        )),
    }
}

/// Reads all keys with a prefix at one moment.
fn export(
    client: &mut Client,
    space: KeySpace,
    prefix: &str,
) -> Result<BTreeMap<String, ExportedKey>, Failure> {
    let mut all = BTreeMap::new();
    loop {
        let after = all.keys().next_back().cloned().unwrap_or_default();
        let request = ExportKeys {
            space: space.name().to_owned(),
            prefix: prefix.to_owned(),
            after,
            is_stale: false,
        };
        let page = client.call(&request).or_failed("reading keys")?;
        if page.is_stale {
            return Err(Failure::with_hint(
                "The agent is cut off from other members, so it may be missing keys. Nothing was \
                 moved.",
                "Run 'thane doctor' to see why.",
            ));
        }
        all.extend(
            page.keys
                .into_iter()
                .map(|key| (key.entry.key.clone(), key)),
        );
        if page.is_last {
            return Ok(all);
        }
    }
}

/// Lists the consistent keys that a session holds, which an export does not show.
fn held(client: &mut Client, prefix: &str) -> Result<BTreeSet<String>, RpcError> {
    let mut read = ReadConsistentKeys {
        prefix: prefix.to_owned(),
        is_stale: true,
        ..ReadConsistentKeys::default()
    };
    let mut held = BTreeSet::new();
    loop {
        let page = client.call(&read)?;
        let Some(last) = page.last() else {
            return Ok(held);
        };
        read.after.clone_from(&last.key);
        held.extend(
            page.into_iter()
                .filter(|key| !key.session.is_empty())
                .map(|key| key.key),
        );
    }
}

/// Applies the changes in batches.
fn replace(client: &mut Client, space: KeySpace, changes: Vec<ReplacedKey>) -> CommandResult {
    let size = |change: &ReplacedKey| change.key.len() + change.value.as_ref().map_or(0, Vec::len);
    let mut changes = changes.into_iter().peekable();
    while let Some(first) = changes.next() {
        let mut bytes = size(&first);
        let mut keys = vec![first];
        while let Some(next) =
            changes.next_if(|next| keys.len() < BATCH_MAX.0 && bytes + size(next) <= BATCH_MAX.1)
        {
            bytes += size(&next);
            keys.push(next);
        }
        client
            .call(&ReplaceKeys {
                is_local: true,
                space: space.name().to_owned(),
                keys,
            })
            .map_err(|error| {
                Failure::with_hint(
                    format!("Error moving keys: {error}"),
                    "No key was lost. Run the command again to move the rest.",
                )
            })?;
    }
    Ok(())
}
