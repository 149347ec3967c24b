//! Caller authentication. A member with an [identity](crate::identity) has authenticated its
//! stream. Any other member proves its name with a signature, for which the topics layer holds the
//! keys.

use bytes::Bytes;
use thane_wire::Error;

use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::command::execute;
use crate::layers::topics;
use crate::layers::topics::authority::{Caller, Reply, Request};
use crate::layers::topics::command::{TopicAnswer, TopicCommand};
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;

/// The proof of a caller that TLS has authenticated. It is not empty, because voters consult only
/// the callers that have sent a proof before they start a new log.
const PROVEN_BY_TLS: Bytes = Bytes::from_static(&[0]);

/// Returns a proof of this member's identity for `member`, or empty bytes if none is available.
pub(super) fn prove_to(cx: &mut LayerContext<'_>, member: &str) -> Bytes {
    // A signature comes with this member's key, which every member would then copy and verify.
    if cx.requires_identities() {
        return PROVEN_BY_TLS;
    }
    match ask_topics(cx, Request::Prove(member.to_owned())) {
        Some(Reply::Proof(proof)) => proof,
        _ => Bytes::new(),
    }
}

/// Checks the caller's signature on a stream.
///
/// # Errors
/// Returns the reason for the rejection, which is sent to the caller.
pub(super) fn check_caller(
    cx: &mut LayerContext<'_>,
    stream: StreamId,
    by: &str,
    proof: &[u8],
) -> Result<(), Error> {
    let own = cx.own_name();
    let Some(id) = cx.cx.table.find(by) else {
        return Err(Error::denied(format!(
            "{own} does not know the member {by:?} yet"
        )));
    };
    if id == cx.cx.own {
        return Err(Error::denied(format!(
            "{by:?} is the name of the member that was called"
        )));
    }
    let is_authenticated = cx.authenticated_sender() == Some(by);
    if proof.is_empty() {
        // A member without topics has no key to prove its name with.
        let can_prove = cx.cx.table[id].abilities.has(Capabilities::SIGNED_CALLS);
        return if can_prove && !is_authenticated {
            Err(Error::denied(format!(
                "{own} received no proof that the caller is {by}"
            )))
        } else {
            Ok(())
        };
    }
    let check = Request::Check {
        by: by.to_owned(),
        proof: Bytes::copy_from_slice(proof),
    };
    match ask_topics(cx, check) {
        // The topics layer is queried even for an authenticated caller, because it tracks callers
        // and their keys.
        _ if is_authenticated => Ok(()),
        Some(Reply::Caller(Caller::Proven)) => Ok(()),
        // A member that was reinstalled has a new key. Accept the key unless the call comes from
        // another member's address.
        Some(Reply::Caller(Caller::Doubted)) if !is_elsewhere(cx, stream, id) => Ok(()),
        Some(Reply::Caller(Caller::Doubted)) => Err(Error::denied(format!(
            "{own} does not trust the key of {by}, and the call came from another member's \
             address; if {by} was reinstalled, run 'thane topics trust {by}' on {own}"
        ))),
        _ => Err(Error::denied(format!(
            "{own} received a call that falsely claims to be from {by}"
        ))),
    }
}

/// Returns the names of the voters, or an empty list if this member knows of none.
pub(super) fn voters(cx: &mut LayerContext<'_>) -> Vec<String> {
    match ask_topics(cx, Request::Routes(Vec::new())) {
        Some(Reply::Routes {
            card: Some(card), ..
        }) => card.voters,
        _ => Vec::new(),
    }
}

/// Sends a request to the topics layer, which holds the members' keys.
fn ask_topics(cx: &mut LayerContext<'_>, request: Request) -> Option<Reply> {
    let command = TopicCommand::Authority(request);
    match cx.call(topics::NUMBER, |layer, cx| execute(layer, cx, command))? {
        Ok(TopicAnswer::Authority(reply)) => Some(reply),
        _ => None,
    }
}

/// Returns whether a stream comes from another member's address instead of the caller's. An unknown
/// address is acceptable, since a caller behind NAT can come from anywhere.
fn is_elsewhere(cx: &LayerContext<'_>, stream: StreamId, id: MemberId) -> bool {
    let peer = cx
        .cx
        .streams
        .get(&stream)
        .map(|open| open.peer.ip().to_canonical());
    let Some(from) = peer else { return true };
    let is_at = |entry: &Entry| entry.addr().ip() == from || entry.reached_at().ip() == from;
    // A process on the same machine may call from any of its addresses.
    !from.is_loopback()
        && !is_at(&cx.cx.table[id])
        && cx.cx.table.iter().any(|(_, entry)| is_at(entry))
}
