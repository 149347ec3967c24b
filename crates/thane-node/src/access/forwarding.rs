//! Requests that a member forwards to another cell on behalf of a client. The member that receives
//! the request in that cell (its contact) enforces the rules.
//!
//! Each such service has two service numbers: a plain number and a newer one. A request sent to the
//! newer number starts with a header that identifies the client's principal, and never contains the
//! client's secret:
//!
//! | bytes | contents |
//! | --- | --- |
//! | 1 | the version, 1 |
//! | 1 | 0 for root, 1 for anonymous, 2 for a token, 3 for DNS |
//! | 32 | the token's ID, only for a token |
//! | 1 + n | the length and the name of the forwarding member |
//!
//! Only members that enforce ACLs call or serve the newer number. They treat requests sent to the
//! plain number as anonymous.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::authorizer::Credential;
use super::principal::Identity;
use super::{Authorizer, Client, Interface, Kind, Level, Need, Origin, Principal, TokenId};
use crate::Error;
use crate::cells::{Answers, CallError, Cells, Execution, Serving, service};

const VERSION: u8 = 1;

/// A service that cells call on behalf of their clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientService {
    plain: u8,
    with_principal: u8,
    execution: Execution,
}

impl ClientService {
    /// Agent RPC commands.
    pub const RPC: Self = Self {
        plain: service::RPC,
        with_principal: service::RPC_WITH_PRINCIPAL,
        execution: Execution::AT_MOST_ONCE,
    };
    /// Consul HTTP API requests.
    pub const HTTP: Self = Self {
        plain: service::HTTP,
        with_principal: service::HTTP_WITH_PRINCIPAL,
        execution: Execution::AT_MOST_ONCE,
    };

    /// Sets whether a request [may be executed more than once](Cells::call_repeatable).
    #[must_use]
    pub const fn repeatable(self, is_repeatable: bool) -> Self {
        Self {
            execution: Execution {
                is_repeatable,
                ..self.execution
            },
            ..self
        }
    }

    /// Sets whether a request is about consistent keys, sessions or locks. If
    /// [identities](crate::identity) are required, such a request is never sent to a member with
    /// the role `member`.
    #[must_use]
    pub const fn for_locks(self, needs_locks_role: bool) -> Self {
        Self {
            execution: Execution {
                needs_locks_role,
                ..self.execution
            },
            ..self
        }
    }
}

/// Whether a request is encoded for the first attempt to reach a cell, or for the fallback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    /// The usual request.
    First,
    /// The request is repeated without its principal, for a cell that does not enforce ACLs. It
    /// must carry a mark. A contact that does enforce ACLs refuses it,
    /// because a response for an anonymous client could look complete.
    Fallback,
}

impl Attempt {
    /// The error with which a contact that enforces ACLs refuses a fallback.
    pub const FALLBACK_REFUSED: &str =
        "the cell was unreachable for a moment, and the request was not executed; try again";
}

impl Cells {
    /// Like [`Cells::call`], on behalf of a client.
    ///
    /// # Errors
    /// Like [`Cells::call`]. If the client's permissions are restricted, a cell that does not
    /// enforce ACLs counts as unreachable.
    pub async fn call_as(
        &self,
        principal: &Principal,
        cell: &str,
        service: ClientService,
        encode: impl Fn(Attempt) -> Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let call = |number, body| self.execute(service.execution, cell, number, body, timeout);
        let body = encode(Attempt::First);
        if !principal.is_under_acl() {
            return call(service.plain, body).await;
        }
        let request = [
            &encode_header(principal.credential(), self.node.name())[..],
            &body,
        ]
        .concat();
        match call(service.with_principal, request.into()).await {
            Err(CallError::Unreached(_)) if may_do_everything(principal) => {
                call(service.plain, encode(Attempt::Fallback)).await
            }
            Err(CallError::Unreached(reason)) => Err(CallError::Unreached(format!(
                "{reason}; a token only works in cells whose contacts enforce ACLs"
            ))),
            result => result,
        }
    }

    /// Like [`Cells::ask`], on behalf of a client.
    pub fn ask_as(
        &self,
        principal: &Principal,
        cells: impl IntoIterator<Item = impl Into<String>>,
        service: ClientService,
        encode: impl Fn(Attempt) -> Bytes + Send + Sync + 'static,
        timeout: Duration,
    ) -> Answers<Bytes> {
        let encode = Arc::new(encode);
        self.for_each(cells, |cells, cell| {
            let principal = principal.clone();
            let encode = Arc::clone(&encode);
            async move {
                cells
                    .call_as(&principal, &cell, service, &*encode, timeout)
                    .await
            }
        })
    }

    /// Like [`Cells::serve_in_parts`], for requests on behalf of clients. `execute` receives the
    /// client's principal, or the reason to refuse it.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn serve_clients<F>(
        &self,
        authorizer: &Authorizer,
        service: ClientService,
        execute: impl Fn(Result<Principal, Error>, Bytes) -> F + Send + Sync + 'static,
    ) -> Serving
    where
        F: Future<Output = Result<Vec<Bytes>, String>> + Send + 'static,
    {
        let execute = Arc::new(execute);
        let authorizer = authorizer.clone();
        let with_principal = authorizer.is_enforcing().then(|| {
            let execute = Arc::clone(&execute);
            let authorizer = authorizer.clone();
            self.serve_with_role(service.with_principal, move |request, role| {
                let executed = decode_header(&request).map(|(credential, member, rest)| {
                    let origin = Origin {
                        interface: Interface::Cell,
                        client: Client::Member(member.into()),
                    };
                    execute(
                        authorizer
                            .admit(credential, authorizer.settings(), &origin)
                            .map(|principal| principal.forwarded_by(role)),
                        request.slice_ref(rest),
                    )
                });
                async {
                    executed
                        .ok_or("cannot decode the principal of the request; upgrade this cell")?
                        .await
                }
            })
        });
        self.serve_with_role(service.plain, move |request, role| {
            // Capture the other service's guard, so that dropping the returned guard stops both
            // services.
            let _ = &with_principal;
            execute(
                unidentified(&authorizer).map(|principal| principal.forwarded_by(role)),
                request,
            )
        })
    }
}

/// Returns the anonymous principal for a request sent to the plain service number, which has no
/// header to identify the client. If ACLs are not enforced, every cell that has the gossip key gets
/// full access.
fn unidentified(authorizer: &Authorizer) -> Result<Principal, Error> {
    let settings = authorizer.settings();
    let origin = Origin {
        interface: Interface::Cell,
        client: Client::Unknown,
    };
    if authorizer.is_enforcing() {
        authorizer.admit(Credential::Anonymous, settings, &origin)
    } else {
        Ok(Principal::new(
            authorizer.clone(),
            settings,
            Identity::Anonymous,
            None,
            origin,
        ))
    }
}

/// Whether the client may do everything, so that it is safe to forward its requests to a cell that
/// checks no rules.
fn may_do_everything(principal: &Principal) -> bool {
    Kind::ALL
        .iter()
        .all(|kind| principal.meets(&Need::prefix(*kind, "", Level::Write)))
}

fn encode_header(credential: Credential, member: &str) -> Vec<u8> {
    let mut header = vec![VERSION];
    match credential {
        Credential::Root => header.push(0),
        Credential::Anonymous => header.push(1),
        Credential::Token(TokenId(id)) => header.extend([2].iter().chain(&id)),
        Credential::Dns => header.push(3),
    }
    // The name is only for the audit log.
    let (length, member) = u8::try_from(member.len()).map_or((0, ""), |length| (length, member));
    header.push(length);
    header.extend(member.bytes());
    header
}

/// Returns the credential, the forwarding member and the rest of the request.
fn decode_header(request: &[u8]) -> Option<(Credential, &str, &[u8])> {
    let (credential, rest) = match request {
        [VERSION, 0, rest @ ..] => (Credential::Root, rest),
        [VERSION, 1, rest @ ..] => (Credential::Anonymous, rest),
        [VERSION, 2, rest @ ..] => rest
            .split_first_chunk()
            .map(|(id, rest)| (Credential::Token(TokenId(*id)), rest))?,
        [VERSION, 3, rest @ ..] => (Credential::Dns, rest),
        _ => return None,
    };
    let (length, rest) = rest.split_first()?;
    let (member, rest) = rest.split_at_checked(usize::from(*length))?;
    Some((credential, str::from_utf8(member).ok()?, rest))
}

/// A fuzz target: a header that decodes must encode to the same bytes.
///
/// # Panics
/// If it does not.
#[doc(hidden)]
pub fn fuzz_header(request: &[u8]) {
    if let Some((credential, member, rest)) = decode_header(request) {
        assert_eq!(
            [&encode_header(credential, member)[..], rest].concat(),
            request
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_has_fixed_bytes_and_no_part_of_it_decodes() {
        let token = [&[1, 2][..], &[7; 32], b"\x02db"].concat();
        for (credential, bytes) in [
            (Credential::Root, &b"\x01\x00\x02db"[..]),
            (Credential::Anonymous, b"\x01\x01\x02db"),
            (Credential::Token(TokenId([7; 32])), &token),
            (Credential::Dns, b"\x01\x03\x02db"),
        ] {
            assert_eq!(encode_header(credential, "db"), bytes);
            assert_eq!(
                decode_header(&[bytes, b"body"].concat()),
                Some((credential, "db", &b"body"[..]))
            );
            assert!((0..bytes.len()).all(|length| decode_header(&bytes[..length]).is_none()));
        }
        for invalid in [&b"\x02\x00\x00"[..], b"\x01\x04\x00", b"\x01\x00\x01\xff"] {
            assert_eq!(decode_header(invalid), None);
        }
    }
}
