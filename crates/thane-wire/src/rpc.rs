//! The RPC protocol between an agent and the CLI or any other client.
//!
//! Each direction of a connection is a plain sequence of msgpack values. A request is a header with
//! a command and a sequence number, followed by a body for most commands. A response is a header
//! with the same sequence number and an error, followed by a body for some commands. Only the
//! command determines whether a body follows; see [`Command::has_body`] and
//! [`Command::has_response_body`]. After `stream`, `monitor` or `query`, the agent sends records,
//! each as a response header with that request's sequence number followed by a [`Record`].
//!
//! | | client | agent |
//! | --- | --- | --- |
//! | request | [`Request::encode`] | [`RequestDecoder`] |
//! | response | [`ResponseDecoder`] | [`Response::encode`] |
//! | record | [`ResponseDecoder`] | [`Record::encode`] |
//!
//! Each Thane-only command also has a type that implements [`RpcCommand`], which names its response
//! type.
//!
//! A client that starts with [`encode_typed_handshake`] can get the [kind](crate::ErrorKind) of
//! each error from [`ResponseDecoder::error_of`].
//!
//! The types on both sides own their strings. `Option` distinguishes nil from empty where Serf
//! clients or agents send both.
//!
//! ```
//! use thane_wire::rpc::{Command, Incoming, Request, RequestDecoder, Response, ResponseBody, ResponseDecoder};
//!
//! // A client sends a request...
//! let mut client = ResponseDecoder::new();
//! let request = Request::Join { existing: Some(vec!["10.0.0.1".to_owned()]), replay: false };
//! let mut bytes = Vec::new();
//! request.encode(7, &mut bytes);
//! client.expect(7, request.command());
//!
//! // ...the agent decodes it and responds...
//! let mut agent = RequestDecoder::new();
//! agent.push(&bytes);
//! assert_eq!(agent.next_request()?, Some((7, request)));
//! let response = Response { seq: 7, error: String::new(), body: Some(ResponseBody::Join { contacted: 1 }) };
//! let mut bytes = Vec::new();
//! response.encode(&mut bytes);
//!
//! // ...and the client decodes the response.
//! client.push(&bytes);
//! assert_eq!(client.next_incoming()?, Some(Incoming::Response(response)));
//! # Ok::<(), thane_wire::DecodeError>(())
//! ```

mod backup;
mod cells;
mod command;
mod consistent;
mod decoder;
mod explain;
mod fields;
mod history;
mod identity;
mod kv;
mod leave;
mod member_keys;
mod migration;
mod named;
mod operator;
mod order;
mod page;
mod ready;
mod record;
mod reload;
mod request;
mod response;
mod services;
mod thane;
mod topics;
mod typed_errors;

pub use backup::*;
pub use cells::*;
pub use command::Command;
pub use consistent::*;
pub use decoder::{Incoming, RequestDecoder, ResponseDecoder, ValueDecoder};
pub use explain::*;
pub use fields::LIST_ENTRIES_MAX;
pub use history::*;
pub use identity::*;
pub use kv::*;
pub use leave::*;
pub use member_keys::*;
pub use migration::*;
pub use operator::*;
pub use order::*;
pub use page::*;
pub use ready::*;
pub use record::{
    EventName, MemberEvent, QueryEvent, QueryRecord, QueryRecordKind, Record, UserEvent,
};
pub use reload::*;
pub use request::{Query, Request, RequestHeader};
pub use response::{
    KeyReply, Member, MemberList, MemberStatus, Response, ResponseBody, ResponseHeader, Stats,
};
pub use services::*;
#[doc(hidden)]
pub use thane::Declares;
pub use thane::{Forwarding, RpcCommand, Service, ThaneRequest, TimeoutClass};
pub use topics::*;
pub use typed_errors::{
    LoginOffer, add_client_address, encode_handshake_for_address, encode_typed_error,
    encode_typed_handshake, mark_filtered, mark_stale,
};

/// The only version of this protocol.
pub const VERSION: i32 = 1;

/// The agent's fixed error messages. Any other message comes from the underlying failure.
pub mod error_text {
    /// The agent does not know the command. It then closes the connection.
    pub const UNSUPPORTED_COMMAND: &str = "Unsupported command";
    /// A handshake with a version other than [`super::VERSION`].
    pub const UNSUPPORTED_VERSION: &str = "Unsupported IPC version";
    /// A second successful handshake.
    pub const DUPLICATE_HANDSHAKE: &str = "Handshake already performed";
    /// Any command before the handshake. The agent then closes the connection.
    pub const HANDSHAKE_REQUIRED: &str = "Handshake required";
    /// A second `monitor`.
    pub const MONITOR_EXISTS: &str = "Monitor already exists";
    /// A `stream` whose type is not a valid list of event filters.
    pub const INVALID_FILTER: &str = "Invalid event filter";
    /// A `stream` with a sequence number that is already in use by a stream.
    pub const STREAM_EXISTS: &str = "Stream with given sequence exists";
    /// A `respond` to a query that is unknown or has ended.
    pub const INVALID_QUERY_ID: &str = "No pending queries matching ID";
    /// A command before `auth`, if the agent requires authentication. No body follows, regardless
    /// of the command.
    pub const AUTH_REQUIRED: &str = "Authentication required";
    /// An `auth` with the wrong token.
    pub const INVALID_AUTH_TOKEN: &str = "Invalid authentication token";
}
