//! Cluster-wide key management: requesting keyring changes from all members, and applying other
//! members' requests.
//!
//! Source: Serf `keymanager.go`, `internal_query.go` (handleInstallKey and the related handlers).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thane_wire::serf::{KeyRequest, KeyResponse, Query, QueryResponse, SerfMessage};
use thane_wire::{CollectExt, Key, KeyError};

use crate::api::notice::{Level, Subsystem};
use crate::api::output::{CommandError, Outcome, Output};
use crate::api::query::{KeyCommand, KeyReport, QueryEnd, QueryParams};
use crate::context::Context;
use crate::node::serf::Serf;
use crate::node::serf::queries::{Question, ReplyTo};
use crate::node::serf::questions::{QUERY_PROTOCOL_MIN, Subject};
use crate::node::{Node, OpId};
use crate::util::encoded;

/// Minimum size of a base64-encoded key in a list, in bytes. (Serf: `internal_query.go`,
/// minEncodedKeyLength.)
const KEY_TEXT_BYTES_MIN: usize = 25;
/// Maximum number of keyring changes waiting to be persisted.
pub(in crate::node) const PERSISTING_MAX: usize = 64;

/// The report's message for a member that did not respond to a check.
const SILENT: &str = "no response, so the change could lock it out; nothing was changed";
/// The report's message for a member whose key list was truncated.
const NOT_SHOWN: &str =
    "its key list is truncated and does not show this key; remove keys that are no longer used";

/// A query to all members about their keyrings.
#[derive(Debug)]
pub(in crate::node) struct KeyRound {
    op: OpId,
    command: KeyCommand,
    relay_factor: u8,
    /// Whether this round only inspects the keyrings before a key is made primary or removed.
    is_check: bool,
    /// The members that were live when the query was sent.
    asked: BTreeSet<Arc<str>>,
    report: KeyReport,
    /// The keyring of each member that responded to a check.
    rings: BTreeMap<Arc<str>, Ring>,
}

/// A member's response about its keyring.
#[derive(Debug)]
enum Ring {
    /// The base64-encoded keys, possibly truncated, and the primary key.
    Listed {
        keys: Vec<String>,
        primary: String,
        is_cut: bool,
    },
    /// The reason the member could not report its keys.
    Unreported(String),
}

/// Where to reply for each change that has been applied and is waiting to be persisted, by the
/// token that the driver passes back.
pub(in crate::node) type PersistingTable = BTreeMap<u64, ReplyTo>;

impl KeyRound {
    /// Counts one member's response.
    pub(in crate::node) fn count(&mut self, from: &Arc<str>, payload: &[u8]) {
        self.report.responses += 1;
        let Ok(SerfMessage::KeyResponse(response)) = SerfMessage::decode(payload) else {
            self.report.errors += 1;
            let remark = "cannot decode the member's response; check its version with 'thane \
                          members -detailed'";
            self.report.messages.insert(from.to_string(), remark.into());
            if self.is_check {
                self.rings
                    .insert(from.clone(), Ring::Unreported(remark.into()));
            }
            return;
        };
        if !response.result {
            self.report.errors += 1;
        }
        if !response.result || !response.message.is_empty() {
            self.report
                .messages
                .insert(from.to_string(), response.message.to_owned());
        }
        for key in response.keys.iter().flatten() {
            *self.report.keys.entry((*key).to_owned()).or_default() += 1;
        }
        // Differs from Serf: the empty string that other commands send is not counted as a primary
        // key.
        if !response.primary_key.is_empty() {
            *self
                .report
                .primary_keys
                .entry(response.primary_key.to_owned())
                .or_default() += 1;
        }
        if self.is_check {
            self.rings
                .insert(from.clone(), Ring::from_response(&response));
        }
    }

    /// Returns a report of the members that the change would lock out, or might lock out because
    /// they did not respond. Returns `None` if there are none. `live` is the set of currently live
    /// members.
    ///
    /// Differs from Serf: it makes the change anyway, leaving those members unreachable.
    fn lockout_report(&self, live: BTreeSet<Arc<str>>) -> Option<KeyReport> {
        let complaints = self
            .rings
            .iter()
            .filter_map(|(name, ring)| Some((name.to_string(), ring.complaint(&self.command)?)))
            .collect_map();
        // A member that has failed in the meantime counts as silent, since it may be back at any
        // moment.
        let mut silent = live;
        silent.extend(self.asked.iter().cloned());
        silent.retain(|name| !self.rings.contains_key(name));
        if complaints.is_empty() && silent.is_empty() {
            return None;
        }
        let errors = complaints.len();
        let mut messages = complaints;
        messages.extend(
            silent
                .iter()
                .map(|name| (name.to_string(), SILENT.to_owned())),
        );
        Some(KeyReport {
            nodes: self.report.nodes.max(self.rings.len() + silent.len()),
            responses: self.rings.len(),
            errors,
            messages,
            ..KeyReport::default()
        })
    }
}

impl Ring {
    fn from_response(response: &KeyResponse<'_>) -> Self {
        if !response.result {
            return Self::Unreported(response.message.to_owned());
        }
        let keys: Vec<_> = response
            .keys
            .iter()
            .flatten()
            .map(|key| (*key).to_owned())
            .collect();
        // Older Serf releases do not name the primary key, but every release lists it first.
        let primary = match response.primary_key {
            "" => keys.first().cloned().unwrap_or_default(),
            primary => primary.to_owned(),
        };
        Self::Listed {
            keys,
            primary,
            is_cut: response.message.starts_with("truncated"),
        }
    }

    /// Returns the reason the change is unsafe for this member, if any.
    fn complaint(&self, command: &KeyCommand) -> Option<String> {
        let (keys, primary, is_cut) = match self {
            Self::Unreported(reason) => return Some(reason.clone()),
            Self::Listed {
                keys,
                primary,
                is_cut,
            } => (keys, primary, *is_cut),
        };
        match command {
            // Other members could no longer decrypt anything this member sends.
            KeyCommand::Remove(key) => {
                (*primary == key.to_base64()).then(|| KeyError::RemovesPrimary.to_string())
            }
            // Without the key, the member could not decrypt what other members send.
            KeyCommand::Use(key) if !keys.contains(&key.to_base64()) => {
                // The key may be in the truncated part of the list, but a guess must not lock a
                // member out.
                Some(if is_cut {
                    NOT_SHOWN.to_owned()
                } else {
                    KeyError::NotInRing.to_string()
                })
            }
            KeyCommand::Use(_) | KeyCommand::Install(_) | KeyCommand::List => None,
        }
    }
}

impl Node {
    // ---- sending requests ----

    pub(in crate::node) fn start_keys(
        &mut self,
        command: &KeyCommand,
        relay_factor: u8,
    ) -> Result<OpId, CommandError> {
        if self.cx.config.protocol < QUERY_PROTOCOL_MIN {
            return Err(CommandError::NotSupported);
        }
        let op = self.new_keys_op();
        let is_check = matches!(command, KeyCommand::Use(_) | KeyCommand::Remove(_));
        self.ask_keys(op, command, relay_factor, is_check)
            .inspect_err(|_not_asked| _ = self.ops.remove(&op))?;
        Ok(op)
    }

    fn ask_keys(
        &mut self,
        op: OpId,
        command: &KeyCommand,
        relay_factor: u8,
        is_check: bool,
    ) -> Result<(), CommandError> {
        let (name, key): (&str, &[u8]) = match command {
            _ if is_check => ("_serf_list-keys", &[]),
            KeyCommand::Install(key) => ("_serf_install-key", key.as_bytes()),
            KeyCommand::Use(key) => ("_serf_use-key", key.as_bytes()),
            KeyCommand::Remove(key) => ("_serf_remove-key", key.as_bytes()),
            KeyCommand::List => ("_serf_list-keys", &[]),
        };
        let payload = encoded(|out| SerfMessage::KeyRequest(KeyRequest { key }).encode(out));
        let params = QueryParams {
            relay_factor,
            end: QueryEnd::WhenAnswered,
            ..QueryParams::default()
        };
        let report = KeyReport {
            nodes: self.cx.table.live(),
            ..KeyReport::default()
        };
        let round = KeyRound {
            op,
            command: command.clone(),
            relay_factor,
            is_check,
            asked: if is_check {
                self.cx.live_names()
            } else {
                BTreeSet::new()
            },
            report,
            rings: BTreeMap::new(),
        };
        self.ask(
            &Question {
                name,
                payload: Some(&payload),
                params,
            },
            Subject::Keys(round),
        )
    }

    pub(in crate::node) fn key_round_finished(&mut self, round: KeyRound) {
        if round.is_check {
            match round.lockout_report(self.cx.live_names()) {
                None => {
                    let KeyRound {
                        op,
                        command,
                        relay_factor,
                        mut report,
                        ..
                    } = round;
                    if let Err(error) = self.ask_keys(op, &command, relay_factor, false) {
                        // The check passed but the change was never sent, so report a failure.
                        report = KeyReport {
                            nodes: report.nodes,
                            errors: 1,
                            ..KeyReport::default()
                        };
                        report
                            .messages
                            .insert(self.cx.own_name().to_string(), error.to_string());
                        self.finish(op, Outcome::Keys(report));
                    }
                }
                Some(refused) => self.finish(round.op, Outcome::Keys(refused)),
            }
            return;
        }
        self.finish(round.op, Outcome::Keys(round.report));
    }

    // ---- responding ----
}

/// Extracts the key from a request. As in Serf, the first byte is skipped without being checked.
fn requested_key<'a>(query: &Query<'a>) -> Option<&'a [u8]> {
    match SerfMessage::decode(query.payload?) {
        Ok(SerfMessage::KeyRequest(request)) => Some(request.key),
        _ => None,
    }
}

/// Encodes the key list, truncating it until the whole response fits the limit. (Serf:
/// `internal_query.go`, keyListResponseWithCorrectSize.)
fn fit_key_list(
    keys: &[String],
    primary: &str,
    query: &Query<'_>,
    own_name: &str,
    limit: usize,
) -> Option<Vec<u8>> {
    let encode = |shown: usize| {
        let message = if shown == keys.len() {
            String::new()
        } else {
            format!(
                "truncated key list response, showing first {shown} of {} keys",
                keys.len()
            )
        };
        let response = KeyResponse {
            result: true,
            message: &message,
            keys: Some(keys[..shown].iter().map(String::as_str).collect()),
            primary_key: primary,
        };
        encoded(|out| SerfMessage::KeyResponse(response).encode(out))
    };
    let fits = |payload: &[u8]| {
        let whole = QueryResponse {
            ltime: query.ltime,
            id: query.id,
            from: own_name,
            flags: 0,
            payload: Some(payload),
        };
        let message = encoded(|out| SerfMessage::QueryResponse(whole).encode(out));
        message.len() <= limit
    };
    let all = encode(keys.len());
    if fits(&all) {
        return Some(all);
    }
    let most = (limit / KEY_TEXT_BYTES_MIN).min(keys.len().saturating_sub(1));
    (1..=most).rev().map(encode).find(|payload| fits(payload))
}

impl Serf {
    /// Handles a query that changes or lists the keyring.
    pub(in crate::node) fn answer_keys(&mut self, cx: &mut Context, query: &Query<'_>, what: &str) {
        cx.notice(Level::Info, Subsystem::Serf, "key_query", None, || {
            format!("Received {what} query")
        });
        let is_encrypted = !cx.codec.config().keyring.is_empty();
        if what == "list-keys" {
            self.answer_key_list(cx, query, is_encrypted);
            return;
        }
        let response = match requested_key(query) {
            None => Err(String::new()),
            Some(_) if !is_encrypted => Err("No keyring to modify (encryption not enabled)".into()),
            Some(key) => Self::change_keyring(cx, what, key).map_err(|error| error.to_string()),
        };
        match response {
            Ok(()) if cx.config.persist_keyring => self.persist_keyring(cx, query),
            Ok(()) => self.answer_key_change(cx, &ReplyTo::new(query), Ok(())),
            Err(text) => self.answer_key_change(cx, &ReplyTo::new(query), Err(&text)),
        }
    }

    fn change_keyring(cx: &mut Context, what: &str, key: &[u8]) -> Result<(), KeyError> {
        let key = Key::new(key);
        let ring = cx.codec.keyring_mut();
        match what {
            "install-key" => ring.install(key?),
            // A key with an invalid length can never have been installed.
            "use-key" => ring.use_key(&key.map_err(|_length| KeyError::NotInRing)?)?,
            _ => {
                if let Ok(key) = key {
                    ring.remove(&key)?;
                }
            }
        }
        // Without a keyring file, a restart reverts to the old keys, as if the member had been down
        // during a rotation.
        let durability = if cx.config.persist_keyring {
            ""
        } else {
            "; there is no keyring file, so a restart reverts to the old keys"
        };
        cx.notice(
            Level::Info,
            Subsystem::Serf,
            "keyring_changed",
            None,
            || format!("the keyring was changed at a member's request: {what}{durability}"),
        );
        Ok(())
    }

    /// Persists a change that has been applied. The response is deferred until the keyring is on
    /// disk.
    fn persist_keyring(&mut self, cx: &mut Context, query: &Query<'_>) {
        if self.persisting.len() >= PERSISTING_MAX {
            let text = "too many keyring changes are waiting to be written";
            self.answer_key_change(cx, &ReplyTo::new(query), Err(text));
            return;
        }
        let token = self.next_persist;
        self.next_persist += 1;
        self.persisting.insert(token, ReplyTo::new(query));
        let keyring = cx.codec.config().keyring.clone();
        cx.outputs
            .push_back(Output::PersistKeyring { token, keyring });
    }

    pub(in crate::node) fn keyring_persisted(
        &mut self,
        cx: &mut Context,
        token: u64,
        result: Result<(), crate::Error>,
    ) {
        if let Some(reply_to) = self.persisting.remove(&token) {
            let result = result.map_err(|error| format!("Failed to write keyring file: {error}"));
            self.answer_key_change(
                cx,
                &reply_to,
                result.as_ref().copied().map_err(String::as_str),
            );
        }
    }

    fn answer_key_change(
        &mut self,
        cx: &mut Context,
        reply_to: &ReplyTo,
        result: Result<(), &str>,
    ) {
        let message = result.err().unwrap_or_default();
        let response = KeyResponse {
            result: result.is_ok(),
            message,
            ..KeyResponse::default()
        };
        let payload = encoded(|out| SerfMessage::KeyResponse(response).encode(out));
        self.queries.reply(cx, reply_to, 0, Some(&payload));
    }

    fn answer_key_list(&mut self, cx: &mut Context, query: &Query<'_>, is_encrypted: bool) {
        if !is_encrypted {
            let text = "Keyring is empty (encryption not enabled)";
            self.answer_key_change(cx, &ReplyTo::new(query), Err(text));
            return;
        }
        let keys: Vec<_> = cx
            .codec
            .config()
            .keyring
            .keys()
            .iter()
            .map(Key::to_base64)
            .collect();
        let primary = keys.first().map_or("", String::as_str);
        let limit = cx.config.query_response_size_limit;
        match fit_key_list(&keys, primary, query, &cx.own_name(), limit) {
            Some(payload) => self
                .queries
                .reply(cx, &ReplyTo::new(query), 0, Some(&payload)),
            None => cx.notice(
                Level::Error,
                Subsystem::Serf,
                "key_list_too_large",
                None,
                || {
                    format!(
                        "the key list was not sent: not even one key fits in a response of {limit} \
                         bytes"
                    )
                },
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Recorded from a real Serf agent whose keyring held multiple copies of one key.
    #[test]
    fn lists_of_keys_are_cut_as_recorded() {
        let all: Value = serde_json::from_str(include_str!(
            "../../../tests/vectors/serf/key_list_truncation.json"
        ))
        .unwrap();
        let key = all["key"].as_str().unwrap();
        let cases = all["cases"].as_array().unwrap();
        for case in cases {
            let number = |field: &str| case[field].as_u64().unwrap();
            let keys = vec![key.to_owned(); number("keys_in") as usize];
            let primary = if case["has_primary"] == true { key } else { "" };
            let own_name = "n".repeat(number("node_name_len") as usize);
            let query = asked(number("query_ltime"), number("query_id") as u32);
            let limit = number("limit") as usize;
            let payload = fit_key_list(&keys, primary, &query, &own_name, limit).unwrap();
            let Ok(SerfMessage::KeyResponse(list)) = SerfMessage::decode(&payload) else {
                panic!("{case}")
            };
            assert!(list.result, "{case}");
            assert_eq!(list.primary_key, primary, "{case}");
            assert_eq!(list.message, case["message"].as_str().unwrap(), "{case}");
            assert_eq!(
                list.keys.as_ref().map_or(0, Vec::len) as u64,
                number("keys_out"),
                "{case}"
            );
            let whole = QueryResponse {
                ltime: query.ltime,
                id: query.id,
                from: &own_name,
                flags: 0,
                payload: Some(&payload),
            };
            let mut message = Vec::new();
            SerfMessage::QueryResponse(whole).encode(&mut message);
            assert_eq!(message.len() as u64, number("encoded_len"), "{case}");
        }
        assert_eq!(cases.len(), 156);
        eprintln!(
            "compat: lists of keys that do not fit | cases={0} same={0} listed=0",
            cases.len()
        );
    }

    #[test]
    fn a_list_of_which_not_even_one_key_fits_is_not_sent() {
        let keys = vec!["KfCPZAKdgHUOdb202afZfE8EbdZqj4+ReTbfJUkfKsg=".to_owned(); 3];
        assert_eq!(
            fit_key_list(&keys, &keys[0], &asked(5, 1), "node", 150),
            None
        );
    }

    fn asked(ltime: u64, id: u32) -> Query<'static> {
        Query {
            ltime,
            id,
            addr: &[127, 0, 0, 1],
            port: 7946,
            source_node: "a",
            filters: None,
            flags: 0,
            relay_factor: 0,
            timeout_ns: 0,
            name: "_serf_list-keys",
            payload: None,
        }
    }
}
