//! The keys with which members sign their messages to topics.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thane::access::{Kind, Level};
use thane::topics::{MemberKey, PublicKey};
use thane::{Error, Node};
use thane_wire::rpc::{self, DistrustMemberKey, MemberKeys, RenewMemberKey, TrustMemberKey};

use crate::base64_key;
use crate::operations::{Context, Operation, View};

impl Operation for MemberKeys {
    type Output = Vec<rpc::MemberKey>;
    const IS_FOR_HOST: bool = true;
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        list(cx.node()).await
    }
}

impl Operation for TrustMemberKey {
    type Output = Vec<rpc::MemberKey>;
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let node = cx.node();
        let Self { member, key } = self;
        let key = if key.is_empty() {
            None
        } else {
            Some(read(&key)?)
        };
        node.trust_member_key(&member, key).await?;
        of_member(node, &member).await
    }
}

impl Operation for DistrustMemberKey {
    type Output = Vec<rpc::MemberKey>;
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let node = cx.node();
        let Self { member, key } = self;
        node.distrust_member_key(&member, read(&key)?).await?;
        of_member(node, &member).await
    }
}

impl Operation for RenewMemberKey {
    type Output = Vec<rpc::MemberKey>;
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let node = cx.node();
        node.renew_member_key().await?;
        of_member(node, node.name()).await
    }
}

async fn list(node: &Node) -> Result<Vec<rpc::MemberKey>, Error> {
    let keys = node.member_keys().await?;
    let key = |MemberKey {
                   member,
                   key,
                   made,
                   trust,
               }| rpc::MemberKey {
        member,
        key: STANDARD.encode(key),
        made,
        trust: trust.to_string(),
    };
    Ok(keys.into_iter().map(key).collect())
}

async fn of_member(node: &Node, member: &str) -> Result<Vec<rpc::MemberKey>, Error> {
    let mut keys = list(node).await?;
    keys.retain(|key| key.member == member);
    Ok(keys)
}

fn read(key: &str) -> Result<PublicKey, Error> {
    base64_key::decode(key)
        .ok()
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or_else(|| {
            Error::invalid(format!(
                "{key:?} is not a valid signing key: use one listed by 'thane topics keys'"
            ))
        })
}
