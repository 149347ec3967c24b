//! The identities of the members. Changes are signed records, which [`super::operator`] accepts.

mod roster;

use thane::access::{Kind, Level};
use thane::identity::{
    self, Admitted, Bans, Identities, IdentityReport, Standing, format_key, is_identity_record,
    parse_key,
};
use thane::{CollectExt, Error, Freshness, Node, SortExt, Status};
use thane_api::documents::identity::{PUBLISHER, UNSIGNED, VALID};
use thane_wire::rpc::{
    IdentityList, JoinTokenEntry, ListIdentities, ListIdentityRecords, MemberIdentity,
    OperatorRecordPage, RevokedMember,
};

pub(crate) use self::roster::Roster;
use super::doctor::{SURVEYED_MAX, absent_elsewhere};
use super::operator::{access, page};
use super::{Agent, Context, Operation, View};

pub(super) fn identities(node: &Node) -> Result<Identities, Error> {
    node.identities().ok_or_else(|| {
        Error::disabled("this agent has no identity: start it with -identity=optional or required")
    })
}

impl Operation for ListIdentities {
    type Output = IdentityList;
    const VIEW: View = View::Identities;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<IdentityList, Error> {
        let node = cx.node();
        let mut is_stale = matches!(access(node)?.freshness(), Freshness::Stale { .. });
        let is_filtered = self != Self::default();
        is_stale |= cx.agent().roster.copy_from_some(node, SURVEYED_MAX).await == Some(false);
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
        add_unlisted(
            &mut members,
            cx.agent(),
            &report,
            is_filtered.then_some(&self.token),
        )
        .await?;
        members.retain(is_wanted);
        members.sort_indirect_by(|one, other| one.name.cmp(&other.name));
        let token = |token: &identity::TokenInfo| JoinTokenEntry {
            id: format_key(&token.id),
            names: token
                .grant
                .as_ref()
                .map_or_default(|grant| grant.names().to_owned()),
            role: token
                .grant
                .as_ref()
                .map_or_default(|grant| grant.role().to_string()),
            is_closed: token.is_closed,
        };
        let revoked = |revoked: &identity::Revocation| RevokedMember {
            name: revoked.name.clone(),
            key: format_key(&revoked.key),
        };
        Ok(IdentityList {
            agent: node.name().to_owned(),
            mode: report.mode.to_string(),
            cell: node.cells().own().map_or_default(|cell| cell.name.clone()),
            members,
            tokens: report.tokens.iter().map(token).collect(),
            revoked: report.revoked.iter().map(revoked).collect(),
            is_stale,
        })
    }
}

/// Adds the members that only the roster has. With a filter, also adds the former publishers, and
/// the absent members of this token that only other agents know. If the token were closed without
/// listing them, the members could not rejoin, and new members would skip the publishers' messages.
async fn add_unlisted(
    members: &mut Vec<MemberIdentity>,
    agent: &Agent,
    report: &IdentityReport,
    token: Option<&str>,
) -> Result<(), Error> {
    let node = &agent.node;
    let tokens = report
        .tokens
        .iter()
        .filter(|it| it.grant.is_some())
        .map(|it| it.id)
        .collect_set();
    let remembered = agent
        .roster
        .unlisted(report)
        .into_iter()
        .filter(|it| tokens.contains(&it.token));
    let mut unlisted: Vec<_> = remembered.map(|it| (it, Status::Left, VALID)).collect();
    let known = token
        .and_then(parse_key)
        .and_then(|id| report.tokens.iter().find(|known| known.id == id));
    if let Some(identity::TokenInfo {
        id,
        grant: Some(grant),
        ..
    }) = known
    {
        let absent = absent_elsewhere(node, *id).await;
        for (found, status, identity) in [
            (absent.failed_members, Status::Failed, VALID),
            (absent.left_members, Status::Left, VALID),
            (absent.publishers, Status::Left, PUBLISHER),
        ] {
            let covered = found.into_iter().filter(|(name, _)| grant.covers(name));
            unlisted.extend(
                covered.map(|(name, key)| (Admitted::new(name, key, *id), status, identity)),
            );
        }
    }
    let bans = Bans::of(access(node)?.snapshot().records());
    unlisted.retain(|(member, _, identity)| *identity != VALID || !bans.exclude(member));
    if token.is_some() {
        let publishers = identities(node)?.publishers().await?.into_iter();
        unlisted.extend(publishers.map(|publisher| (publisher, Status::Left, PUBLISHER)));
    }

    let identified = members.iter().filter(|member| !member.key.is_empty());
    let mut keys = report
        .revoked
        .iter()
        .map(|revoked| revoked.key)
        .collect_set();
    keys.extend(
        identified
            .clone()
            .filter(|it| it.identity == VALID)
            .filter_map(|it| parse_key(&it.key)),
    );
    let names = identified.map(|member| member.name.clone()).collect_set();
    for (
        Admitted {
            name, key, token, ..
        },
        status,
        identity,
    ) in unlisted
    {
        // Another agent may still list a key that its member has since replaced.
        if (identity == PUBLISHER || !names.contains(&name)) && keys.insert(key) {
            let grant = report
                .tokens
                .iter()
                .find(|it| it.id == token)
                .and_then(|it| it.grant.as_ref());
            members.push(MemberIdentity {
                name,
                status: status.to_string(),
                identity: identity.to_owned(),
                role: grant
                    .filter(|_| identity == VALID)
                    .map_or_default(|it| it.role().to_string()),
                key: format_key(&key),
                token: format_key(&token),
            });
        }
    }
    Ok(())
}

fn entry(member: &identity::MemberIdentity) -> MemberIdentity {
    let (identity, keys, role) = match &member.standing {
        Standing::Valid { key, token, role } => (VALID, Some((key, token)), role.as_str()),
        Standing::Refused { key, token, .. } => ("refused", Some((key, token)), ""),
        Standing::Missing => ("missing", None, ""),
        _ => (UNSIGNED, None, ""),
    };
    let (key, token) = keys.map_or_default(|(key, token)| (format_key(key), format_key(token)));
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
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<OperatorRecordPage, Error> {
        Ok(page(&access(cx.node())?, self.from, is_identity_record))
    }
}
