//! The members according to the recorded outcomes, for parts that are not replayed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use thane::recording::{Happening, MemberChange, Passage};
use thane::{Cause, Change, Evidence, Member, State, Status, Time, Versions};
use thane_daemon::page::played::View;

/// Maximum number of changes kept per member, the same as in a node.
const EVIDENCE_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    members: BTreeMap<Arc<str>, Known>,
}

#[derive(Debug)]
struct Known {
    member: Member,
    evidence: Vec<Evidence>,
    is_unreachable: bool,
}

impl Ledger {
    /// Applies the outcomes of a passage.
    pub(super) fn read(&mut self, passage: &Passage) {
        for happening in &passage.happened {
            match happening {
                Happening::Member {
                    what: MemberChange::Reaped,
                    change,
                } => {
                    self.members.remove(&change.member.name);
                }
                Happening::Member { change, .. } => self.change(passage.at, change.clone()),
                Happening::Reachability {
                    is_reachable,
                    change,
                } => {
                    self.change(passage.at, change.clone());
                    if let Some(known) = self.members.get_mut(&change.member.name) {
                        known.is_unreachable = !is_reachable;
                    }
                }
                heard @ Happening::Heard { .. } => {
                    if let Some(change) = self.believed(passage.at, heard) {
                        self.change(passage.at, change);
                    }
                }
                _ => {}
            }
        }
    }

    fn change(&mut self, at: Time, Change { member, cause }: Change) {
        let piece = Evidence {
            at,
            state: member.state,
            incarnation: member.incarnation,
            cause,
            health: 0,
            rtt: None,
        };
        let known = self
            .members
            .entry(member.name.clone())
            .or_insert_with(|| Known {
                member: member.clone(),
                evidence: Vec::new(),
                is_unreachable: false,
            });
        known.is_unreachable &= !matches!(member.status, Status::Failed | Status::Left);
        known.member = member;
        if known.evidence.len() == EVIDENCE_MAX {
            known.evidence.remove(0);
        }
        known.evidence.push(piece);
    }

    /// Returns the change that a received claim would cause if the agent accepted it, or `None` if
    /// the member's address is unknown.
    fn believed(&self, at: Time, heard: &Happening) -> Option<Change> {
        let Happening::Heard {
            via,
            member,
            addr,
            state,
            incarnation,
            by,
        } = heard
        else {
            return None;
        };
        let via = *via;
        let incarnation = *incarnation;
        let state = *state;
        let by = by.clone().unwrap_or_else(|| "somebody".into());
        let (status, cause) = match state {
            State::Alive => (Status::Alive, Cause::Announced { incarnation, via }),
            State::Suspect => (
                Status::Alive,
                Cause::Accused {
                    by,
                    incarnation,
                    via,
                },
            ),
            State::Left => (Status::Left, Cause::SaidGoodbye { via }),
            State::Dead | State::Forgotten => (
                Status::Failed,
                Cause::DeclaredDead {
                    by,
                    incarnation,
                    via,
                },
            ),
        };
        let before = self.members.get(member).map(|known| known.member.addr);
        let member = Member {
            name: member.clone(),
            addr: addr.or(before)?,
            meta: Bytes::new(),
            status,
            state,
            state_since: at,
            incarnation,
            status_ltime: 0,
            versions: Versions::default(),
            route: None,
        };
        Some(Change { member, cause })
    }
}

impl View for Ledger {
    fn health(&self) -> u32 {
        0
    }

    fn evidence(&self, name: &str) -> Vec<Evidence> {
        self.members
            .get(name)
            .map_or_default(|known| known.evidence.clone())
    }

    fn members(&self) -> Vec<Member> {
        self.members
            .values()
            .map(|known| known.member.clone())
            .collect()
    }

    fn unreachable(&self) -> Vec<Arc<str>> {
        self.members
            .iter()
            .filter(|(_, known)| known.is_unreachable)
            .map(|(name, _)| name.clone())
            .collect()
    }
}
