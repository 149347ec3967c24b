//! Revoking a token and a member. The commands need a real socket, so this signs their records.

use super::run::{MEMBER, Run};
use crate::cluster::{Stop, persist};
use anyhow::{Context as _, Result, ensure};
use http::StatusCode;
use std::time::SystemTime;
use thane::{
    access::{NewToken, Record, Snapshot},
    identity::parse_key,
};
use thane_wire::rpc::{ListIdentities, ListOperatorRecords, SubmitOperatorRecords};
use xtask_workload::{
    agents::Agent,
    client::Client,
    history::{Consistency, Entrance},
    name,
};

/// Creates a token and revokes it. Every agent must first accept it, and then refuse it.
pub(super) async fn token(run: &Run, through: usize) -> Result<()> {
    let agent = &run.agents[through];
    let key = run.cluster.operator_key()?;
    let token = NewToken::generate("contractor", ["admin"])?;

    run.tell("thane acl token create");
    let known = fetch(agent).await?;
    submit(
        agent,
        &[key.create_token(&known, &token, SystemTime::now())?],
    )
    .await?;
    wait_for_status(run, &token.secret, StatusCode::OK).await?;

    run.tell("thane acl token revoke");
    let known = fetch(agent).await?;
    submit(
        agent,
        &key.revoke_token(&known, &token.name, SystemTime::now())?,
    )
    .await?;
    wait_for_status(run, &token.secret, StatusCode::FORBIDDEN).await
}

async fn wait_for_status(run: &Run, secret: &str, expected: StatusCode) -> Result<()> {
    for agent in &run.agents {
        let attempt = || async {
            let mut http = agent.http_with(secret).await?;
            let status = http.get("/v1/thane/acl").await?.status;
            ensure!(
                status == expected,
                "{} returns {status}",
                name(agent.number)
            );
            Ok(())
        };
        persist("every agent knows the state of the token", attempt).await?;
    }
    Ok(())
}

/// Revokes the ordinary member, which must then be unable to write. Afterward, a new machine takes
/// its name.
pub(super) async fn member(run: &Run, through: usize) -> Result<()> {
    const FORBIDDEN_KEY: &str = "written-after-the-revocation";

    let agent = &run.agents[through];
    let revoked = name(MEMBER);
    let find = || async {
        let list = agent.link().await?.call(&ListIdentities::default()).await?;
        let member = list.members.iter().find(|member| member.name == revoked);
        member
            .and_then(|member| parse_key(&member.key))
            .context("the member has no key")
    };
    let member_key = persist("the member is listed", find).await?;
    run.tell(format!("thane identity revoke -keep-token {revoked}"));
    let key = run.cluster.operator_key()?;
    let known = fetch(agent).await?;
    let record = key.revoke_member(&known, &member_key, &revoked, SystemTime::now())?;
    submit(agent, std::slice::from_ref(&record)).await?;

    for other in &run.agents[..MEMBER] {
        let has_shut_out = || async {
            let known = fetch(other).await?;
            ensure!(known.records().contains(&record), "the record is missing");
            let alive = run.cluster.alive_at(other.number).await?;
            ensure!(!alive.contains(&revoked), "it is listed as alive");
            Ok(())
        };
        persist("every agent shuts out the revoked member", has_shut_out).await?;
    }
    let _claim = run.processes[MEMBER].lock().await;
    let mut client = Client::new(&run.agents[MEMBER], Entrance::Consul);
    let written = client.write(FORBIDDEN_KEY, Some(1), None).await;
    ensure!(written.is_err(), "a revoked member has written a key");
    let read = || async {
        let mut client = Client::new(agent, Entrance::Consul);
        client.read(FORBIDDEN_KEY, Consistency::Default).await
    };
    let entry = persist("a read succeeds", read).await?;
    ensure!(entry.is_none(), "a revoked member's write has taken effect");

    run.tell(format!("a new machine starts as {revoked}"));
    run.cluster.stop(MEMBER, Stop::Terminate).await?;
    run.cluster.wipe(MEMBER)?;
    run.cluster.start(MEMBER).await
}

/// An agent's operator records, which fit on one page in this cluster.
async fn fetch(agent: &Agent) -> Result<Snapshot> {
    let attempt = || async {
        agent
            .link()
            .await?
            .call(&ListOperatorRecords { from: 0 })
            .await
    };
    let page = persist("the operator records can be read", attempt).await?;
    let keys: Result<_, _> = page.keys.iter().map(|key| key.parse()).collect();
    let records: Result<_, _> = page.records.iter().map(|it| Record::decode(it)).collect();
    Ok(Snapshot::new(keys?, records?))
}

async fn submit(agent: &Agent, records: &[Record]) -> Result<()> {
    let records = records.iter().map(|it| it.as_bytes().to_vec()).collect();
    let request = SubmitOperatorRecords { records };
    let attempt = || async {
        let submission = agent.link().await?.call(&request).await?;
        ensure!(submission.is_durable, "the records are not on disk");
        Ok(())
    };
    persist("the records are submitted", attempt).await
}
