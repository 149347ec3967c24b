//! Fetches another member's findings over the gossip port, so that the client's token stays at the
//! agent that it chose.

use std::sync::Arc;
use std::time::Duration;

use thane::Error;
use thane::access::{Kind, Level};
use thane::calls::{CallError, DIAGNOSIS_SERVICE};
use thane::task::boxed;
use thane_api::doctor::Severity;
use thane_wire::rpc::{ExamineMember, MemberFindings};
use thane_wire::wire;

use super::AskForKeys;
use crate::history;
use crate::operations::{Backend, Context, Operation, View};

/// A diagnosis may wait 30 s for the gossip keys of paused members.
const TIMEOUT: Duration = Duration::from_secs(40);

impl Operation for ExamineMember {
    type Output = MemberFindings;
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<MemberFindings, Error> {
        if self.member == cx.node().name() {
            return Ok(Box::pin(findings(cx.backend, self.width)).await);
        }
        match cx
            .node()
            .call_service(
                &self.member,
                DIAGNOSIS_SERVICE,
                wire::encode(&self.width),
                TIMEOUT,
            )
            .await
        {
            Ok(response) => {
                wire::decode(&response).map_err(|error| Error::internal(error.to_string()))
            }
            Err(error) => Err(call_failed(error, &self.member, "doctor")),
        }
    }
}

/// Explains why `thane COMMAND -member` has failed.
pub(crate) fn call_failed(error: CallError, member: &str, command: &str) -> Error {
    match error {
        CallError::NoService(_) => Error::disabled(format!(
            "{member} runs no agent, or requires a token although its gossip is unencrypted; run \
             'thane {command}' on its host"
        )),
        CallError::NotSent(_) => Error::not_found(format!(
            "{member:?} is not a live Thane member of this cell; check its name and status with \
             'thane members'. For a member of another cell, run the command on its host"
        )),
        error => error.into(),
    }
}

/// Sends this agent's findings and history to the members that ask, until the node stops.
pub(crate) async fn respond_to_examinations(backend: Arc<Backend>) {
    let node = &backend.agent.node;
    // Any host could otherwise become a member, and bypass the token.
    if backend.authorizer().has_tokens()
        && node.identities().is_none()
        && !node.stats().await.encrypted
    {
        return;
    }
    tokio::spawn(boxed(history::remote::serve(
        node.clone(),
        Arc::clone(&backend.agent.journal),
    )));
    let mut calls = node.answer_calls(DIAGNOSIS_SERVICE);
    while let Some(call) = calls.next().await {
        if let Ok(width) = wire::decode(&call.body) {
            call.answer(wire::encode(&Box::pin(findings(&backend, width)).await));
        }
    }
}

async fn findings(backend: &Backend, width: u64) -> MemberFindings {
    let examination = backend.examine(AskForKeys::Now).await;
    let report = examination.report();
    let is_healthy = report.count(Severity::Error) + report.count(Severity::Warning) == 0;
    MemberFindings {
        text: report.as_text(width.clamp(20, 1000) as usize),
        json: thane_term::format::json(&report.document()).unwrap_or_default(),
        problems: if is_healthy {
            String::new()
        } else {
            report.summary()
        },
    }
}
