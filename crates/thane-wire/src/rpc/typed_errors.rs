//! Error kinds and staleness in the RPC's response headers.
//!
//! A client opts in by adding `"TypedErrors": true` to its handshake, which Serf agents ignore. The
//! header of each failed response then has the field `ErrorKind`, and `ErrorCode` if there is a
//! code. A response from a stale replica has `StaleMs`. The response to the handshake has a
//! [`LoginOffer`] if ACLs are enforced, and the client's address if the handshake also has
//! `"ClientAddr": true`. Other clients get Serf's header.

use std::time::Duration;

use super::{Command, RequestHeader, VERSION};
use crate::msgpack::{Reader, Writer, fields};
use crate::{Error, ErrorCode, ErrorKind};

const OPTION: &str = "TypedErrors";
const KIND: &str = "ErrorKind";
const CODE: &str = "ErrorCode";
const STALE: &str = "StaleMs";
const FILTERED: &str = "Filtered";
const CHALLENGE: &str = "Challenge";
const CLIENT_ADDRESS: &str = "ClientAddr";
const HOST_TOKEN_FILE: &str = "HostTokenFile";
/// The first byte of Serf's header, a map with two fields.
const PLAIN_HEADER: u8 = 0x82;
/// The bits of a header's first byte that count its fields.
const SMALL_MAP_LENGTH: u8 = 0x0f;

/// Appends a handshake that asks the agent to classify its errors.
pub fn encode_typed_handshake(seq: u64, out: &mut Vec<u8>) {
    encode_handshake(seq, &[OPTION], out);
}

/// Like [`encode_typed_handshake`], and also asks from which address the agent sees the client.
pub fn encode_handshake_for_address(seq: u64, out: &mut Vec<u8>) {
    encode_handshake(seq, &[CLIENT_ADDRESS, OPTION], out);
}

fn encode_handshake(seq: u64, options: &[&str], out: &mut Vec<u8>) {
    RequestHeader {
        command: Command::Handshake,
        seq,
    }
    .encode(out);
    let mut w = Writer::rpc(out);
    w.map(options.len() + 1);
    for option in options {
        w.str(option).bool(true);
    }
    w.str("Version").int(VERSION.into());
}

/// Appends the header of a failed response, with the kind and the code of its error.
pub fn encode_typed_error(seq: u64, error: &Error, out: &mut Vec<u8>) {
    let mut w = Writer::rpc(out);
    w.map(3 + usize::from(error.code().is_some()))
        .str("Error")
        .str(error.message());
    if let Some(code) = error.code() {
        w.str(CODE).str(code.name());
    }
    w.str(KIND).str(error.kind().name()).str("Seq").uint(seq);
}

/// Adds the age of a stale replica to an encoded response that has Serf's header.
pub fn mark_stale(response: &mut Vec<u8>, age: Duration) {
    if response.first() == Some(&PLAIN_HEADER) {
        let mut start = Vec::new();
        Writer::rpc(&mut start)
            .map(3)
            .str(STALE)
            .uint(age.as_millis() as u64);
        response.splice(..1, start);
    }
}

/// Notes in an encoded response that the caller's token hides a part of the result.
pub fn mark_filtered(response: &mut Vec<u8>) {
    let Some(fields) = response.first().map(|marker| marker & SMALL_MAP_LENGTH) else {
        return;
    };
    let mut start = Vec::new();
    Writer::rpc(&mut start)
        .map(usize::from(fields) + 1)
        .str(FILTERED)
        .bool(true);
    response.splice(..1, start);
}

/// Adds the address from which the agent sees a client connect to the encoded response to its
/// handshake.
pub fn add_client_address(response: &mut Vec<u8>, address: &str) {
    let Some(fields) = response.first().map(|marker| marker & SMALL_MAP_LENGTH) else {
        return;
    };
    let mut start = Vec::new();
    Writer::rpc(&mut start)
        .map(usize::from(fields) + 1)
        .str(CLIENT_ADDRESS)
        .str(address);
    response.splice(..1, start);
}

/// The ways to authenticate without an ACL token.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoginOffer {
    /// The bytes to sign with an operator key. They are valid for this connection only.
    pub challenge: Vec<u8>,
    /// The path of the file on the agent's host that contains the host token.
    pub host_token_file: String,
}

impl LoginOffer {
    /// Appends the response to a handshake.
    pub fn encode(&self, seq: u64, out: &mut Vec<u8>) {
        let mut w = Writer::rpc(out);
        w.map(4)
            .str(CHALLENGE)
            .bytes(&self.challenge)
            .str("Error")
            .str("");
        w.str(HOST_TOKEN_FILE)
            .str(&self.host_token_file)
            .str("Seq")
            .uint(seq);
    }
}

/// What a client asks for in its handshake, beyond Serf's protocol.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Options {
    pub(super) typed_errors: bool,
    pub(super) client_address: bool,
}

impl Options {
    /// Reads the body of a handshake. If an option is malformed, all count as absent.
    pub(super) fn of(handshake: &[u8]) -> Self {
        let mut options = Self::default();
        let read = fields!(Reader::new(handshake), "handshake", |r, key| {
            "Version" => r.skip()?,
            CLIENT_ADDRESS => options.client_address = r.bool(key)?,
            OPTION => options.typed_errors = r.bool(key)?,
        });
        if read.is_ok() {
            options
        } else {
            Self::default()
        }
    }
}

/// The classification in a response header.
#[derive(Debug, Clone, Default)]
pub(super) struct Class {
    kind: Option<ErrorKind>,
    code: Option<ErrorCode>,
    pub(super) stale_age: Option<Duration>,
    pub(super) is_filtered: bool,
    pub(super) login: LoginOffer,
    pub(super) client_address: Option<String>,
}

impl Class {
    /// Reads the classification from a header. Names that this release does not know are treated as
    /// absent.
    pub(super) fn of(header: &[u8]) -> Self {
        let mut class = Self::default();
        if header.first() == Some(&PLAIN_HEADER) {
            return class;
        }
        let read = fields!(Reader::new(header), "response header", |r, key| {
            "Seq" => r.skip()?,
            "Error" => r.skip()?,
            KIND => class.kind = ErrorKind::from_name(r.str(key)?),
            CODE => class.code = ErrorCode::from_name(r.str(key)?),
            STALE => class.stale_age = Some(Duration::from_millis(r.u64(key)?)),
            FILTERED => class.is_filtered = r.bool(key)?,
            CHALLENGE => class.login.challenge = r.bytes(key)?.unwrap_or_default().to_vec(),
            CLIENT_ADDRESS => class.client_address = Some(r.str(key)?.to_owned()),
            HOST_TOKEN_FILE => r.str(key)?.clone_into(&mut class.login.host_token_file),
        });
        if read.is_ok() { class } else { Self::default() }
    }

    /// Builds the error for this message. If there is no kind, classifies it by its message.
    pub(super) fn error(&self, message: &str) -> Error {
        match (self.kind, self.code) {
            (Some(kind), Some(code)) => Error::coded(code, message).with_kind(kind),
            (Some(kind), None) => Error::new(kind, message),
            (None, _) => crate::serf_errors::agent_error(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        Incoming, Request, RequestDecoder, Response, ResponseDecoder, ResponseHeader,
    };
    use super::*;

    fn received(decoder: &mut ResponseDecoder, bytes: &[u8]) -> Option<Error> {
        decoder.expect(7, Command::Event);
        decoder.push(bytes);
        let Ok(Some(Incoming::Response(response))) = decoder.next_incoming() else {
            panic!("{bytes:?}")
        };
        decoder.error_of(&response)
    }

    #[test]
    fn only_a_handshake_with_the_option_asks_for_kinds() {
        let mut plain = Vec::new();
        let mut typed = Vec::new();
        Request::Handshake { version: VERSION }.encode(1, &mut plain);
        encode_typed_handshake(1, &mut typed);
        let mut addressed = Vec::new();
        encode_handshake_for_address(1, &mut addressed);
        for (bytes, wants_kinds, wants_address) in [
            (plain, false, false),
            (typed, true, false),
            (addressed, true, true),
        ] {
            let mut decoder = RequestDecoder::new();
            decoder.push(&bytes);
            assert_eq!(
                decoder.next_request(),
                Ok(Some((1, Request::Handshake { version: VERSION })))
            );
            assert_eq!(decoder.wants_typed_errors(), wants_kinds);
            assert_eq!(decoder.wants_client_address(), wants_address);
        }
    }

    #[test]
    fn a_kind_outranks_the_message_and_does_not_outlast_its_response() {
        let mut decoder = ResponseDecoder::new();
        let message = "there is no session";
        for error in [
            Error::invalid(message),
            Error::coded(ErrorCode::Stopped, message).with_kind(ErrorKind::InDoubt),
        ] {
            let mut bytes = Vec::new();
            encode_typed_error(7, &error, &mut bytes);
            assert_eq!(
                ResponseHeader::decode(&bytes),
                Ok(ResponseHeader {
                    seq: 7,
                    error: message.to_owned()
                })
            );
            assert_eq!(received(&mut decoder, &bytes), Some(error));
        }
        for (message, expected) in [
            (message, Some(Error::new(ErrorKind::Internal, message))),
            ("", None),
        ] {
            let mut bytes = Vec::new();
            Response::new(7, message).encode(&mut bytes);
            assert_eq!(received(&mut decoder, &bytes), expected);
        }
    }

    #[test]
    fn a_stale_response_has_its_age_and_the_next_response_does_not() {
        let mut decoder = ResponseDecoder::new();
        for age in [Some(Duration::from_secs(31)), None] {
            let mut bytes = Vec::new();
            Response::new(7, "").encode(&mut bytes);
            if let Some(age) = age {
                mark_stale(&mut bytes, age);
            }
            assert_eq!(
                (received(&mut decoder, &bytes), decoder.stale_age()),
                (None, age)
            );
        }
    }

    #[test]
    fn the_header_keeps_its_bytes() {
        let mut bytes = Vec::new();
        encode_typed_error(7, &Error::coded(ErrorCode::LockHeld, "no"), &mut bytes);
        assert_eq!(
            bytes,
            b"\x84\xa5Error\xa2no\xa9ErrorCode\xa9lock-held\xa9ErrorKind\xa8conflict\xa3Seq\x07"
        );
    }

    #[test]
    fn names_of_a_later_release_are_ignored() {
        let header = b"\x84\xa5Error\xa2no\xa9ErrorCode\xa3new\xa9ErrorKind\xa8conflict\xa3Seq\x07";
        assert_eq!(
            received(&mut ResponseDecoder::new(), header),
            Some(Error::conflict("no"))
        );
        let header = b"\x83\xa5Error\xa2no\xa9ErrorKind\xa3new\xa3Seq\x07";
        assert_eq!(
            received(&mut ResponseDecoder::new(), header),
            Some(Error::internal("no"))
        );
    }
}
