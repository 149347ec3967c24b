//! Lists members across all cells, and notices when that list may be incomplete.

use thane_api::client::{Client, Remote, RpcError};
use thane_api::documents::identity::VALID;
use thane_term::output::Failure;
use thane_wire::rpc::{
    IdentityList, ListIdentities, MemberIdentity, Request, ResponseBody, RpcCommand as _,
    ThaneRequest,
};

use crate::connection::OrFailed as _;

/// The responses of all cells to one request.
#[derive(Debug)]
pub(crate) struct Census {
    /// The agent's own cell comes first.
    lists: Vec<IdentityList>,
    /// An explanation for each cell that did not respond.
    pub(super) silent: Vec<String>,
}

impl Census {
    /// Adds the other cells, if there are any, to the agent's own response to `request`.
    pub(crate) fn take(client: &mut Client, own: IdentityList, request: ListIdentities) -> Self {
        let cell = own.cell.clone();
        let mut census = Self {
            lists: vec![own],
            silent: Vec::new(),
        };
        if cell.is_empty() {
            return census;
        }
        let request = Request::Thane(ThaneRequest::ListIdentities(request));
        let asked = client.ask_cells(&request, |other, response| {
            match response.and_then(decode) {
                _ if other == cell => {}
                Ok(list) => census.lists.push(list),
                Err(error) => census.silent.push(format!(
                    "the cell '{other}' did not list its members: {error}"
                )),
            }
        });
        census.silent.extend(
            asked
                .err()
                .map(|error| format!("the other cells did not list their members: {error}")),
        );
        census
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &MemberIdentity> {
        self.lists.iter().flat_map(|list| &list.members)
    }

    /// Lists the members that are not in the agent's own cell, each with its cell.
    pub(super) fn members_elsewhere(&self) -> impl Iterator<Item = (&MemberIdentity, &str)> {
        self.lists
            .iter()
            .skip(1)
            .flat_map(|list| list.members.iter().map(|member| (member, &*list.cell)))
    }

    /// Returns the reasons why [`Self::members`] could omit a valid member, or fail to show it as
    /// valid.
    pub(crate) fn gaps(&self) -> Vec<String> {
        let stale = self.lists.iter().filter(|list| list.is_stale);
        let stale = stale.map(|list| {
            format!(
                "the agent '{}' is cut off from the other members",
                list.agent
            )
        });
        let is_revoked = |key: &str| {
            self.lists
                .iter()
                .flat_map(|list| &list.revoked)
                .any(|revoked| revoked.key == key)
        };
        let undecided = self.members().filter(|member| {
            member.identity != VALID && !has_left(member) && !is_revoked(&member.key)
        });
        let undecided = undecided
            .map(|member| format!("the identity of '{}' cannot be verified yet", member.name));
        self.silent
            .iter()
            .cloned()
            .chain(stale)
            .chain(undecided)
            .collect()
    }
}

pub(crate) fn list(client: &mut Client, request: &ListIdentities) -> Result<IdentityList, Failure> {
    client.call(request).or_failed("listing identities")
}

pub(super) fn has_left(member: &MemberIdentity) -> bool {
    member.status == thane::Status::Left.to_string()
}

fn decode(remote: Remote) -> Result<IdentityList, RpcError> {
    match remote.response.body {
        Some(ResponseBody::Thane(body)) => Ok(ListIdentities::decode_answer(&body)?),
        _ => Err(RpcError::Unexpected),
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::rpc::RevokedMember;

    use super::*;

    #[test]
    fn a_member_that_may_turn_out_to_be_valid_is_a_gap() {
        let member = |(name, status, identity): (&str, &str, &str)| MemberIdentity {
            name: name.to_owned(),
            status: status.to_owned(),
            identity: identity.to_owned(),
            key: name.to_owned(),
            ..MemberIdentity::default()
        };
        let members = [
            ("valid", "failed", "valid"),
            ("revoked", "alive", "refused"),
            ("gone", "left", "unsigned"),
            ("new", "alive", "unsigned"),
            ("untrusted", "failed", "refused"),
        ];
        let own = IdentityList {
            members: members.map(member).into(),
            revoked: vec![RevokedMember {
                key: "revoked".to_owned(),
                ..RevokedMember::default()
            }],
            ..IdentityList::default()
        };
        let other = IdentityList {
            agent: "far".to_owned(),
            is_stale: true,
            ..IdentityList::default()
        };
        assert_eq!(
            Census {
                lists: vec![own, other],
                silent: Vec::new()
            }
            .gaps(),
            [
                "the agent 'far' is cut off from the other members",
                "the identity of 'new' cannot be verified yet",
                "the identity of 'untrusted' cannot be verified yet",
            ]
        );
    }
}
