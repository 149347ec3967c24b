//! The identities of the members. Changes are signed records, which [`super::operator`] accepts.

mod json;

use thane::access::{Kind, Need};
use thane::identity::{
    self, Identities, IdentityReport, Standing, format_key, is_identity_record, parse_key,
};
use thane::{Error, Freshness, Node, Status};
use thane_wire::rpc::{
    IdentityList, JoinTokenEntry, ListIdentities, ListIdentityRecords, MemberIdentity, OperatorRecordPage,
    RevokedMember,
};

pub(crate) use self::json::{IdentityDocument, MemberEntry};
use super::doctor::failed_members_elsewhere;
use super::operator::{access, page};
use super::{Agent, Context, Operation, View};

/// Two values of a member's `identity`: its credential is valid, or its signature has not arrived yet.
pub(crate) const VALID: &str = "valid";
const UNSIGNED: &str = "unsigned";

pub(super) fn identities(node: &Node) -> Result<Identities, Error> {
    node.identities().ok_or_else(|| {
        Error::disabled("this agent has no identity: start it with -identity=optional or required")
    })
}

impl Operation for ListIdentities {
    type Output = IdentityList;
    const VIEW: View = View::Identities;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Operator, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<IdentityList, Error> {
        let node = cx.node();
        let is_stale = matches!(access(node)?.freshness(), Freshness::Stale { .. });
        let report = identities(node)?.report().await?;
        let is_wanted = |entry: &MemberIdentity| {
            (self.member.is_empty()
                || self.member == entry.name
                || self.member.eq_ignore_ascii_case(&entry.key))
                && (self.token.is_empty()
                    || self.token.eq_ignore_ascii_case(&entry.token)
                    || entry.identity == UNSIGNED)
        };
        let mut members: Vec<_> = report.members.iter().map(entry).collect();
        members.extend(unlisted_members(node, &report, &self.token).await);
        members.retain(is_wanted);
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let token = |token: &identity::TokenInfo| JoinTokenEntry {
            id: format_key(&token.id),
            names: token.grant.as_ref().map(|grant| grant.names().to_owned()).unwrap_or_default(),
            role: token.grant.as_ref().map(|grant| grant.role().to_string()).unwrap_or_default(),
            is_closed: token.is_closed,
        };
        let revoked = |revoked: &identity::Revocation| RevokedMember {
            name: revoked.name.clone(),
            key: format_key(&revoked.key),
        };
        Ok(IdentityList {
            agent: node.name().to_owned(),
            mode: report.mode.to_string(),
            cell: node.cells().own().map(|cell| cell.name.clone()).unwrap_or_default(),
            members,
            tokens: report.tokens.iter().map(token).collect(),
            revoked: report.revoked.iter().map(revoked).collect(),
            is_stale,
        })
    }
}

/// Returns the failed members that joined with this token and that only other agents know. If the token were closed
/// without listing them, they could not rejoin.
async fn unlisted_members(node: &Node, report: &IdentityReport, token: &str) -> Vec<MemberIdentity> {
    let known = parse_key(token).and_then(|id| report.tokens.iter().find(|known| known.id == id));
    let Some(identity::TokenInfo { id, grant: Some(grant), is_closed: false, .. }) = known else {
        return Vec::new();
    };
    let failed = failed_members_elsewhere(node, *id).await.into_iter().filter(|(name, key)| {
        grant.covers(name)
            && report.members.iter().all(|member| *member.name != **name)
            && report.revoked.iter().all(|revoked| revoked.key != *key)
    });
    let entries = failed.map(|(name, key)| MemberIdentity {
        name,
        status: Status::Failed.to_string(),
        identity: VALID.to_owned(),
        role: grant.role().to_string(),
        key: format_key(&key),
        token: format_key(id),
    });
    entries.collect()
}

fn entry(member: &identity::MemberIdentity) -> MemberIdentity {
    let (identity, keys, role) = match &member.standing {
        Standing::Valid { key, token, role } => (VALID, Some((key, token)), role.as_str()),
        Standing::Refused { key, token, .. } => ("refused", Some((key, token)), ""),
        Standing::Missing => ("missing", None, ""),
        _ => (UNSIGNED, None, ""),
    };
    let (key, token) = keys.map(|(key, token)| (format_key(key), format_key(token))).unwrap_or_default();
    MemberIdentity {
        name: member.name.to_string(),
        status: member.status.to_string(),
        identity: identity.to_owned(),
        role: role.to_owned(),
        key,
        token,
    }
}

impl Operation for ListIdentityRecords {
    type Output = OperatorRecordPage;
    const VIEW: View = View::Identities;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Operator, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<OperatorRecordPage, Error> {
        Ok(page(&access(cx.node())?, self.from, is_identity_record))
    }
}
