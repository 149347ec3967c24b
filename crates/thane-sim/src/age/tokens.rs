//! The operator of an aging cluster, who issues and revokes tokens, and signs checkpoints as the
//! command line does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use thane_core::operator::bodies::{RevocationBody, TokenBody};
use thane_core::operator::checkpoint::{Plan, RETENTION, Scope};
use thane_core::operator::command::{OperatorAnswer, OperatorCommand};
use thane_core::operator::{NUMBER, Record, SigningKey, View, kind};
use thane_core::sync::lock;
use thane_wire::wire;

use super::{Aging, Violation};
use crate::HostId;

/// How long a visitor's token is valid, in milliseconds.
const LIFETIME_MS: u64 = 8 * 3600 * 1000;
/// One visitor's token in this many is revoked.
const REVOKED: usize = 10;

/// The records of each host's latest process.
#[derive(Debug, Clone, Default)]
pub(super) struct Views(Arc<Mutex<BTreeMap<HostId, View>>>);

impl Views {
    pub(super) fn set(&self, host: HostId, view: View) {
        lock(&self.0).insert(host, view);
    }

    fn of(&self, host: HostId) -> Option<View> {
        lock(&self.0).get(&host).cloned()
    }
}

#[derive(Debug)]
pub(super) struct Tokens {
    pub(super) key: SigningKey,
    views: Views,
    /// The ID of the only token that never expires, until it is revoked.
    lasting: Option<[u8; 32]>,
}

impl Default for Tokens {
    fn default() -> Self {
        let key = SigningKey::from_seed(&[1; 32]).expect("invariant: any 32 bytes are a seed");
        Self {
            key,
            views: Views::default(),
            lasting: None,
        }
    }
}

impl Tokens {
    pub(super) fn views(&self) -> Views {
        self.views.clone()
    }
}

impl Aging {
    fn command_records(
        &mut self,
        host: HostId,
        command: &OperatorCommand,
    ) -> Result<(), Violation> {
        let answer = self.world.command(host, |node, now| {
            node.command_layer(now, NUMBER, &command.encode())
        });
        match wire::decode(&self.accepted(host, answer)?) {
            Ok(OperatorAnswer::Merged { tally, .. }) if tally.rejected() > 0 => {
                Err(self.violation(format!("operator records were rejected: {tally:?}")))
            }
            _ => Ok(()),
        }
    }

    fn submit(&mut self, records: Result<Vec<Record>, thane_core::Error>) -> Result<(), Violation> {
        let first = self.residents[0];
        Record::pages(&self.accepted(first, Some(records))?).try_for_each(|page| {
            self.command_records(
                first,
                &OperatorCommand::Merge {
                    records: page.to_vec(),
                },
            )
        })
    }

    fn sign(&mut self, kind: &str, id: &[u8; 32], body: &[u8]) -> Result<(), Violation> {
        let record = self
            .tokens
            .key
            .sign(kind, id, self.world.wall_clock(self.residents[0]), body);
        self.submit(record.map(|record| vec![record]))
    }

    fn create(&mut self, host: HostId, expires: Option<u64>) -> Result<[u8; 32], Violation> {
        let id = std::array::from_fn(|_| self.rng.below(256) as u8);
        let body = TokenBody {
            name: self.world.name(host).to_owned(),
            policies: vec!["worker".into()],
            expires,
        };
        self.sign(kind::TOKEN, &id, &wire::encode(&body))
            .map(|()| id)
    }

    fn revoke(&mut self, host: HostId, id: &[u8; 32], expires: u64) -> Result<(), Violation> {
        let body = RevocationBody {
            name: self.world.name(host).to_owned(),
        };
        self.sign(kind::REVOKED_TOKEN, id, &wire::encode(&(body, expires)))
    }

    pub(super) fn issue_token(&mut self, host: HostId) -> Result<(), Violation> {
        let expires = self.world.wall_clock(self.residents[0]) + LIFETIME_MS;
        let id = self.create(host, Some(expires))?;
        if self.rng.below(REVOKED) == 0 {
            self.revoke(host, &id, expires)
        } else {
            Ok(())
        }
    }

    pub(super) fn issue_lasting_token(&mut self, host: HostId) -> Result<(), Violation> {
        self.tokens.lasting = Some(self.create(host, None)?);
        Ok(())
    }

    pub(super) fn revoke_lasting_token(&mut self, host: HostId) -> Result<(), Violation> {
        self.tokens
            .lasting
            .take()
            .map_or(Ok(()), |id| self.revoke(host, &id, u64::MAX))
    }

    pub(super) fn sign_checkpoint_if_due(&mut self) -> Result<(), Violation> {
        let first = self.residents[0];
        let Some((keys, records)) = self
            .tokens
            .views
            .of(first)
            .map(|view| view.keys_and_records())
        else {
            return Ok(());
        };
        let cutoff = self
            .world
            .wall_clock(first)
            .saturating_sub(RETENTION.as_millis() as u64);
        let plan = Plan::new(&keys, &records, Scope::Tokens, cutoff);
        if plan.is_due() {
            self.submit(plan.sign(&self.tokens.key))
        } else {
            Ok(())
        }
    }

    /// Checks that a member has the same records as the first resident, and no revoked token among
    /// them.
    pub(super) fn token_problem(&self, host: HostId) -> Option<String> {
        let records = |host| {
            self.tokens
                .views
                .of(host)
                .map(|view| view.keys_and_records().1)
        };
        let name = self.world.name(host);
        let theirs = records(host)?;
        let lasting = theirs
            .iter()
            .filter(|record| {
                record.kind() == kind::TOKEN
                    && wire::decode(record.body())
                        .is_ok_and(|TokenBody { expires, .. }| expires.is_none())
            })
            .map(|record| &record.id()[..]);
        if !lasting.eq(self.tokens.lasting.iter().map(|id| &id[..])) {
            return Some(format!(
                "{name} has a revoked token, or has lost a valid one"
            ));
        }
        (Some(&theirs) != records(self.residents[0]).as_ref())
            .then(|| format!("{name} has different operator records"))
    }
}
