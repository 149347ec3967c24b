//! The table of Thane-only commands.

use std::collections::BTreeMap;

use super::backup::{
    BackupPart, ExportKeys, ExportPage, ImportConsistentKeys, RestoreBackup, RestoreStatus,
    SaveBackup, UploadBackup,
};
use super::cells::{
    AskCells, CellAnswers, CellEntry, ListCells, ReadSharedKeys, RemoveCell, SharedKeysStatus,
    WatchSharedKeys, WriteSharedKeys,
};
use super::consistent::{
    ChangeSession, ConsistentKey, ConsistentKeysStatus, ListSessions, LockTaken,
    ReadConsistentKeys, RenewSession, RenewedSession, SessionEntry, TakeLock, WatchConsistentKeys,
    WriteConsistentKeys,
};
use super::explain::{Diagnose, ExamineMember, Explain, Explanation, MemberFindings};
use super::history::{History, ReadHistory};
use super::identity::{IdentityList, ListIdentities, ListIdentityRecords};
use super::kv::{
    FindKeys, KeyEntry, KeySpaces, KeyUpdates, KeysStatus, ReadKeySpaces, ReadKeys, SelectKeys,
    WatchKeys, WriteKeys, Written,
};
use super::leave::ForceNextLeave;
use super::member_keys::{
    CheckKeyChange, DistrustMemberKey, MemberKey, MemberKeys, RenewMemberKey, TrustMemberKey,
};
use super::migration::{MigratedEntry, ReadMigrated, ReplaceKeys, WriteMigrated};
use super::operator::{
    ListOperatorRecords, OperatorCoverage, OperatorRecordPage, OperatorSubmission,
    ReadOperatorCoverage, ReadTokenClock, SubmitOperatorRecords,
};
use super::order::{AdoptLog, Adoption, ChangeOrder, OrderStatus, OrderVoter};
use super::page::PageAddress;
use super::ready::CheckReady;
use super::reload::{Reload, Reloaded};
use super::services::{
    CheckEntry, DeregisterService, HeldService, HoldService, ListChecks, ListServices, ListTagged,
    MaintainService, RegisterServices, ServiceEntry, ServicesChanged, WaitForServices,
};
use super::topics::{
    CreateTopic, DeleteTopic, ListTopics, Payloads, Publish, Published, ReadPayloads, ReadTopic,
    Topic, TopicPart,
};
use super::{Command, Request, RequestHeader, ResponseHeader, Stats};
use crate::msgpack::{Reader, Writer};
use crate::wire::{Wire, write_only};
use crate::{DecodeError, Error};

/// How long the agent may take to respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutClass {
    /// The agent responds from its local state.
    Short,
    /// The agent waits for other members, for a bounded time.
    Long,
    /// The agent waits for other members, for a time that depends on its configuration. A client
    /// sets no deadline.
    Endless,
}

/// Whether `ask-cells` may forward a request to an agent in another cell. No such request stops a
/// member, changes its membership, or keeps state in the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarding {
    /// The request must be sent to an agent in that cell.
    Never,
    /// Any member may forward it.
    Allowed,
    /// It is about consistent keys, sessions or locks, so the forwarding member needs the role
    /// `locks`.
    NeedsLocks,
}

impl Request {
    /// The rule for forwarding this request. Events and member lists reach other cells without
    /// being forwarded.
    pub fn forwarding(&self) -> Forwarding {
        match self {
            Self::Query(_) | Self::Stats => Forwarding::Allowed,
            Self::Thane(
                ThaneRequest::ExportKeys(ExportKeys { space, .. })
                | ThaneRequest::FindKeys(FindKeys { space, .. }),
            ) if space == "consistent" => Forwarding::NeedsLocks,
            Self::Thane(request) => ROWS
                .iter()
                .find(|row| row.name == request.name())
                .map_or(Forwarding::Never, |row| row.forwarding),
            _ => Forwarding::Never,
        }
    }
}

/// A Thane-only command, implemented by its request type.
pub trait RpcCommand: Wire {
    /// The command's name.
    const NAME: &'static str;
    /// How long a client should wait for the response.
    const PATIENCE: TimeoutClass;
    /// The response type. If it is `()`, no body follows the response header.
    type Answer: Wire + Default;
    /// The key of the response's only field, if the response type is not itself a map.
    const ANSWER_KEY: Option<&'static str>;

    /// Appends the header and the body of the request.
    fn encode(&self, seq: u64, out: &mut Vec<u8>) {
        RequestHeader {
            command: Command::Thane(Self::NAME),
            seq,
        }
        .encode(out);
        self.write(&mut Writer::rpc(out));
    }

    /// Appends the response body.
    fn encode_answer(answer: &Self::Answer, out: &mut Vec<u8>) {
        let mut w = Writer::rpc(out);
        match Self::ANSWER_KEY {
            Some(key) => write_only(&mut w, key, answer),
            None => answer.write(&mut w),
        }
    }

    /// Decodes the response body, which is empty for `()`.
    ///
    /// # Errors
    /// If the body is malformed.
    fn decode_answer(body: &[u8]) -> Result<Self::Answer, DecodeError> {
        let mut r = Reader::new(body);
        match Self::ANSWER_KEY {
            Some(key) => r.only(Self::NAME, key, Wire::read),
            None => Wire::read(&mut r, Self::NAME),
        }
    }
}

/// Handles a command, on the agent's side.
pub trait Service<C: RpcCommand> {
    /// Executes the command.
    fn call(&mut self, request: C) -> impl Future<Output = Result<C::Answer, Error>> + Send;
}

/// A fact that a server declares about each command, and needs before it has decoded a request.
#[doc(hidden)]
pub trait Declares<C: RpcCommand, T> {
    /// The fact about the command `C`.
    const VALUE: T;
}

/// A row of the command table. Zero-sized types have no body.
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) has_body: bool,
    pub(super) has_answer: bool,
    pub(super) is_public: bool,
    forwarding: Forwarding,
}

/// Accepts only the word `public`.
macro_rules! is_public {
    (public) => {
        true
    };
}

/// Defines the commands:
///
/// ```text
/// commands! {
///     "create-topic" CreateTopic -> ();
///     "list-topics"  ListTopics  -> Vec<Topic> as "Topics";    // the response is a map with this one field
///     "publish"      Publish     -> Published, Long;           // a `TimeoutClass` other than `Short`
///     "explain"      Explain     -> Explanation => Allowed;    // a `Forwarding` other than `Never`
///     "ready"        CheckReady  -> bool as "Ready" where public; // it needs no token
/// }
/// ```
///
/// A row has the command's name, request type and response type. Each type is either a
/// [`wire!`](crate::wire::wire) message or has an empty encoding. An agent must implement
/// [`Service`] for every request, or it will not compile.
macro_rules! commands {
    ($($name:literal $command:ident -> $answer:ty $(as $key:literal)? $(, $timeout:ident)? $(=> $forwarding:ident)? $(where $public:ident)?;)+) => {
        pub(super) const ROWS: &[Row] = &[$(Row {
            name: $name,
            has_body: size_of::<$command>() > 0,
            has_answer: size_of::<$answer>() > 0,
            is_public: [$(is_public!($public),)? false][0],
            forwarding: [$(Forwarding::$forwarding,)? Forwarding::Never][0],
        }),+];

        $(impl RpcCommand for $command {
            const NAME: &'static str = $name;
            const PATIENCE: TimeoutClass = [$(TimeoutClass::$timeout,)? TimeoutClass::Short][0];
            type Answer = $answer;
            const ANSWER_KEY: Option<&'static str> = [$(Some($key),)? None][0];
        })+

        $(impl From<$command> for Request {
            fn from(request: $command) -> Self {
                Self::Thane(ThaneRequest::$command(request))
            }
        })+

        /// The request of a Thane-only command.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum ThaneRequest {
            $(#[doc = concat!("`", $name, "`.")] $command($command)),+
        }

        impl ThaneRequest {
            /// The command's name.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$command(_) => $name),+ }
            }

            pub(super) fn write(&self, w: &mut Writer<'_>) {
                match self { $(Self::$command(request) => request.write(w)),+ }
            }

            /// Decodes the body of a command. Returns `None` if no command has this name.
            pub(super) fn decode(name: &str, body: &[u8]) -> Result<Option<Self>, DecodeError> {
                Ok(Some(match name {
                    $($name => Self::$command(Wire::read(&mut Reader::new(body), $name)?),)+
                    _ => return Ok(None),
                }))
            }

            /// Returns what `D` declares about the command with this name.
            #[doc(hidden)]
            pub fn declared<D: $(Declares<$command, T> +)+ Sized, T>(name: &str) -> Option<T> {
                match name {
                    $($name => Some(<D as Declares<$command, T>>::VALUE),)+
                    _ => None,
                }
            }

            /// Executes the command with `service`, and returns the encoded response.
            ///
            /// # Errors
            /// The service's error. Its encoding depends on the client's handshake, so it is left
            /// to the caller.
            pub async fn serve<S: $(Service<$command> +)+ Send>(self, seq: u64, service: &mut S) -> Result<Vec<u8>, Error> {
                Ok(match self { $(Self::$command(request) => response::<$command>(seq, Ok(service.call(request).await?))),+ })
            }
        }
    };
}

commands! {
    "explain"             Explain           -> Explanation => Allowed;
    "diagnose"            Diagnose          -> Stats, Endless => Allowed;
    "create-topic"        CreateTopic       -> (), Long => Allowed;
    "delete-topic"        DeleteTopic       -> () => Allowed;
    "list-topics"         ListTopics        -> Vec<Topic> as "Topics" => Allowed;
    "publish"             Publish           -> Published, Long => Allowed;
    "read-topic"          ReadTopic         -> TopicPart, Long;
    "member-keys"         MemberKeys        -> Vec<MemberKey> as "Keys";
    "trust-member-key"    TrustMemberKey    -> Vec<MemberKey> as "Keys";
    "distrust-member-key" DistrustMemberKey -> Vec<MemberKey> as "Keys";
    "renew-member-key"    RenewMemberKey    -> Vec<MemberKey> as "Keys";
    "order-status"        OrderStatus       -> Vec<OrderVoter> as "Voters" => Allowed;
    "change-order"        ChangeOrder       -> (), Endless;
    "kv-read"             ReadKeys          -> Vec<KeyEntry> as "Entries" => Allowed;
    "kv-write"            WriteKeys         -> Written, Long => Allowed;
    "kv-watch"            WatchKeys         -> KeyUpdates, Long;
    "kv-status"           KeysStatus        -> BTreeMap<String, String> => Allowed;
    "list-services"       ListServices      -> Vec<ServiceEntry> as "Services" => Allowed;
    "list-checks"         ListChecks        -> Vec<CheckEntry> as "Checks" => Allowed;
    "wait-for-services"   WaitForServices   -> ServicesChanged, Long;
    "register-services"   RegisterServices  -> Vec<String> as "IDs", Long;
    "deregister-service"  DeregisterService -> (), Long;
    "maintain-service"    MaintainService   -> (), Long;
    "consistent-read"     ReadConsistentKeys  -> Vec<ConsistentKey> as "Keys", Long => NeedsLocks;
    "consistent-write"    WriteConsistentKeys -> Vec<ConsistentKey> as "Keys", Long => NeedsLocks;
    "change-session"      ChangeSession     -> String as "ID", Long => NeedsLocks;
    "take-lock"           TakeLock          -> LockTaken, Long => NeedsLocks;
    "list-sessions"       ListSessions      -> Vec<SessionEntry> as "Sessions", Long => NeedsLocks;
    "page-address"        PageAddress       -> String as "URL";
    "reload"              Reload            -> Reloaded, Endless;
    "list-cells"          ListCells         -> Vec<CellEntry> as "Cells", Long;
    "ask-cells"           AskCells          -> CellAnswers, Long;
    "remove-cell"         RemoveCell        -> (), Long;
    "shared-read"         ReadSharedKeys    -> Vec<KeyEntry> as "Entries" => Allowed;
    "shared-write"        WriteSharedKeys   -> Written, Long;
    "shared-watch"        WatchSharedKeys   -> KeyUpdates, Long;
    "shared-status"       SharedKeysStatus  -> BTreeMap<String, String> => Allowed;
    "operator-records"    ListOperatorRecords -> OperatorRecordPage, Long;
    "operator-submit"     SubmitOperatorRecords -> OperatorSubmission, Long;
    "operator-coverage"   ReadOperatorCoverage -> OperatorCoverage, Long;
    "list-identities"     ListIdentities    -> IdentityList, Long => Allowed;
    "identity-records"    ListIdentityRecords -> OperatorRecordPage, Long;
    "export-keys"         ExportKeys        -> ExportPage, Long => Allowed;
    "consistent-import"   ImportConsistentKeys -> (), Long => NeedsLocks;
    "replace-keys"        ReplaceKeys       -> (), Long;
    "migration-read"      ReadMigrated      -> Vec<MigratedEntry> as "Entries", Long;
    "migration-write"     WriteMigrated     -> (), Endless;
    "backup-save"         SaveBackup        -> BackupPart, Endless;
    "backup-upload"       UploadBackup      -> (), Long;
    "backup-restore"      RestoreBackup     -> RestoreStatus, Endless;
    "kv-spaces"           ReadKeySpaces     -> KeySpaces => Allowed;
    "kv-find"             FindKeys          -> bool as "Found" => Allowed;
    "consistent-watch"    WatchConsistentKeys -> KeyUpdates, Long;
    "consistent-status"   ConsistentKeysStatus -> BTreeMap<String, String>, Long => NeedsLocks;
    "ready"               CheckReady        -> bool as "Ready", Long where public;
    "list-tagged"         ListTagged        -> Vec<ServiceEntry> as "Services" => Allowed;
    "examine-member"      ExamineMember     -> MemberFindings, Endless => Allowed;
    "check-key-change"    CheckKeyChange    -> (), Long;
    "token-clock"         ReadTokenClock    -> u64 as "Now";
    "read-payloads"       ReadPayloads      -> Payloads, Long;
    "select-keys"         SelectKeys        -> KeyUpdates, Long;
    "history"             ReadHistory       -> History, Long;
    "hold-service"        HoldService       -> HeldService, Long;
    "renew-session"       RenewSession      -> RenewedSession, Long => NeedsLocks;
    "adopt-log"           AdoptLog          -> Adoption, Long;
    "force-next-leave"    ForceNextLeave    -> ();
}

fn response<C: RpcCommand>(seq: u64, answer: Result<C::Answer, String>) -> Vec<u8> {
    let mut out = Vec::new();
    let header = |error| ResponseHeader { seq, error };
    match answer {
        Ok(answer) => {
            header(String::new()).encode(&mut out);
            C::encode_answer(&answer, &mut out);
        }
        Err(refusal) => header(refusal).encode(&mut out),
    }
    out
}

/// Implements `Wire` for types with an empty encoding.
macro_rules! nothing {
    ($($value:tt),+) => { $(
        impl Wire for $value {
            fn write(&self, _w: &mut Writer<'_>) {}

            fn read(_r: &mut Reader<'_>, _field: &'static str) -> Result<Self, DecodeError> {
                Ok($value)
            }
        }
    )+ };
}

nothing! { (), Diagnose, ListTopics, MemberKeys, RenewMemberKey, OrderStatus, KeysStatus, ListSessions, PageAddress, Reload }
nothing! { ReadOperatorCoverage, ReadKeySpaces, ConsistentKeysStatus, CheckReady, CheckKeyChange, ReadTokenClock, ForceNextLeave }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_same_bytes_as_a_type_and_as_a_variant() {
        let delete = DeleteTopic {
            name: "t".to_owned(),
        };
        let mut typed = Vec::new();
        delete.encode(7, &mut typed);
        let request = Request::from(delete);
        let mut bytes = Vec::new();
        request.encode(7, &mut bytes);
        assert_eq!(bytes, typed);
        assert_eq!(request.command(), Command::DeleteTopic);
    }

    #[test]
    fn an_answer_without_a_body_is_read_from_nothing() {
        assert_eq!(DeleteTopic::decode_answer(&[]), Ok(()));
        assert!(ListTopics::decode_answer(&[]).is_err());
    }
}
