//! Keeps a restore from expelling members, and from keeping revoked ones.
//!
//! A closed join token lists the keys of its members. A rebuilt cluster does not know that the
//! token was closed, so it admits the same machines with new keys, which the record in the backup
//! would then ban. A revocation names a key too, so it misses a machine that has rejoined with a
//! new key.

use thane::access::{Record, Snapshot, kind};
use thane::identity::{Admitted, Bans, Grant, PublicKey, Role, Standing, format_key, parse_key};
use thane::{CollectExt, Error, Node};
use thane_api::documents::identity::{UNSIGNED, VALID};
use thane_wire::rpc::{ListIdentities, MemberIdentity, MemberStatus};

use crate::operations::Caller;

impl Caller {
    /// Fails if these records would shut out a member that the operator has not revoked, or the
    /// restoring agent.
    pub(super) async fn ensure_members_stay(
        &mut self,
        node: &Node,
        known: &Snapshot,
        saved: &[Record],
    ) -> Result<(), Error> {
        let of_kind = |kind| saved.iter().filter(move |record| record.kind() == kind);
        let is_revoked =
            |key: PublicKey| of_kind(kind::REVOKED_MEMBER).any(|record| record.id()[..] == key);
        if node
            .identities()
            .is_some_and(|identities| is_revoked(identities.credential().key()))
        {
            return Err(Error::conflict(format!(
                "the backup revokes {}; restore it through another agent",
                node.name()
            )));
        }
        ensure_revoked_stay_out(node, known, saved).await?;
        ensure_names_stay_free(node, known, saved).await?;
        let mut problems = Vec::new();
        let bans = Bans::of(saved);
        let closings = of_kind(kind::CLOSED_TOKEN).filter(|closing| takes_effect(known, closing));
        for token in closings
            .filter_map(|closing| closing.id().first_chunk())
            .collect_set()
        {
            let id = format_key(token);
            let request = ListIdentities {
                token: id.clone(),
                ..ListIdentities::default()
            };
            let list = self.call_if_enabled(request).await?;
            let is_expelled = |member: &&MemberIdentity| match parse_key(&member.key) {
                Some(key) => {
                    let admitted = Admitted::new(member.name.clone(), key, *token);
                    member.identity == VALID && bans.exclude(&admitted) && !is_revoked(key)
                }
                None => member.identity == UNSIGNED && member.status != MemberStatus::Left,
            };
            let members = list.iter().flat_map(|list| &list.members);
            let names: Vec<_> = members
                .filter(is_expelled)
                .map(|member| member.name.as_str())
                .collect();
            if !names.is_empty() {
                problems.push(format!(
                    "closing the join token {id} would shut out {}",
                    names.join(", ")
                ));
            } else if list.is_none_or(|list| list.is_stale) || node.cells().list().len() > 1 {
                problems.push(format!(
                    "the join token {id} may have members that this agent cannot see"
                ));
            }
        }
        if problems.is_empty() {
            return Ok(());
        }
        Err(Error::conflict(format!(
            "the backup closes join tokens that this cluster uses: {}. To keep the members, run \
             'thane identity close-token' for each of these tokens, check the members that it \
             lists, and repeat the restore",
            problems.join("; ")
        )))
    }
}

/// Fails if a member has the name of a revoked member, a different key, and a token from before the
/// revocation.
async fn ensure_revoked_stay_out(
    node: &Node,
    known: &Snapshot,
    saved: &[Record],
) -> Result<(), Error> {
    let Some(identities) = node.identities() else {
        return Ok(());
    };
    let is_revocation = |record: &&Record| record.kind() == kind::REVOKED_MEMBER;
    let present = known
        .records()
        .iter()
        .filter(is_revocation)
        .map(Record::id)
        .collect_set();
    let new: Vec<_> = saved
        .iter()
        .filter(is_revocation)
        .filter(|it| !present.contains(it.id()))
        .collect();
    let mut names = Vec::new();
    for member in identities.report().await?.members {
        let Standing::Valid { key, token, .. } = member.standing else {
            continue;
        };
        let token = saved
            .iter()
            .find(|it| it.kind() == kind::JOIN_TOKEN && it.id()[..] == token);
        let means_member = |revocation: &&Record| {
            revocation.body()[..] == *member.name.as_bytes()
                && token.is_some_and(|it| it.serial() <= revocation.serial())
        };
        if new.iter().any(means_member) && !new.iter().any(|it| it.id()[..] == key) {
            names.push(member.name.to_string());
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    Err(Error::conflict(format!(
        "the backup has revoked these members, but they have rejoined with new keys and an old \
         join token: {}. Run 'thane identity revoke' for each of them, or restart it with a new \
         token if it is trusted, and repeat the restore",
        names.join(", ")
    )))
}

/// Fails if a voter's token in the backup reserves the name of a member whose own token excludes
/// the voters' names.
async fn ensure_names_stay_free(
    node: &Node,
    known: &Snapshot,
    saved: &[Record],
) -> Result<(), Error> {
    let Some(identities) = node.identities() else {
        return Ok(());
    };
    let voters: Vec<_> = saved
        .iter()
        .filter_map(Grant::of)
        .filter(|it| it.role() == Role::Voter)
        .collect();
    for member in identities.report().await?.members {
        let (name, Standing::Valid { token, .. }) = (member.name, member.standing) else {
            continue;
        };
        let mut own = known
            .records()
            .iter()
            .filter(|it| it.id()[..] == token)
            .filter_map(Grant::of);
        if voters
            .iter()
            .any(|it| it.names().eq_ignore_ascii_case(&name))
            && own.any(|it| it.excludes_voters())
        {
            return Err(Error::conflict(format!(
                "the backup reserves the name {name} for a voter, which would shut out the member \
                 {name}; restart it with the voter's file or under another name, and repeat the \
                 restore"
            )));
        }
    }
    Ok(())
}

/// Returns whether a closing is for a token that has been used here, and is later than any closing
/// that the cluster has.
fn takes_effect(known: &Snapshot, closing: &Record) -> bool {
    let find = |kind| {
        known
            .records()
            .iter()
            .find(|it| it.kind() == kind && closing.id().starts_with(it.id()))
    };
    let prevails =
        |own: &Record| own == closing || known.trusts(own) && own.serial() > closing.serial();
    find(kind::JOIN_TOKEN).is_some() && !find(kind::CLOSED_TOKEN).is_some_and(prevails)
}
