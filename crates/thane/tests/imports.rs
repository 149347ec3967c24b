//! Every path that version 0.1.1 exported still resolves. CI also compiles this file without the
//! default features.

#![allow(unused_imports, deprecated, reason = "the imports are the test")]

use thane::access::{
    Access as _, Attempt as _, Audit as _, AuditEntry as _, Authorizer as _,
    AuthorizerSettings as _, BUILT_IN_POLICIES as _, Client as _, ClientService as _,
    ENVELOPE_EVENT as _, Enforcement as _, FLAGS_PREFIX as _, Grant as _, Interface as _,
    Kind as _, LastLogin as _, Level as _, Need as _, NewToken as _, OperatorKey as _,
    OperatorPublicKey as _, Origin as _, Principal as _, Record as _, RefusalCounts as _,
    Rule as _, Rules as _, SECRET_CHARS_MIN as _, Scope as _, Snapshot as _, Status as _,
    Submitted as _, Tally as _, Token as _, TokenId as _, UNKNOWN_TOKEN as _, Usage as _,
    checkpoint as _, fuzz_header as _, kind as _, limits as _,
};
use thane::addresses::{
    List as _, Numeric as _, OwnAddress as _, PeerAddress as _, PeerAddresses as _, Text as _,
};
use thane::calls::{
    BODY_BYTES_MAX as _, CATALOG_SERVICE as _, Call as _, CallError as _,
    FORMER_CATALOG_SERVICE as _, IncomingCalls as _, QUEUE_MAX as _, Questions as _, Request as _,
    WAITING_MAX as _,
};
use thane::cells::service::{DNS as _, HTTP as _, RPC as _};
use thane::cells::{
    Answers as _, BODY_BYTES_MAX as _, CELL_TAG as _, CELLS_MAX as _, CallError as _, Cell as _,
    CellError as _, Cells as _, DIRECTORY_PREFIX as _, Distance as _, FleetError as _,
    GATEWAY_TAG as _, Links as _, Listing as _, Pong as _, RESPONSE_BYTES_MAX as _, Serving as _,
    Summary as _,
};
use thane::consistent::{
    Changes as _, Check as _, Command as _, ConsistentError as _, ConsistentKv as _,
    ConsistentStore as _, Election as _, Epoch as _, Holder as _, IdenticalCas as _,
    KeysBackup as _, Lane as _, Leader as _, Link as _, Lock as _, LockDelay as _,
    LockOptions as _, LockStatus as _, NoSessionId as _, OnEnd as _, Outcome as _, Pair as _,
    Position as _, Refusal as _, Replica as _, RestoreReply as _, RestoreStep as _, Scope as _,
    Session as _, SessionId as _, SnapshotError as _, Step as _, View as _, Waiter as _, Why as _,
    has_waiters as _, is_queue_entry as _, limits as _, lock_key as _, locks as _, waiters as _,
};
use thane::describe::{Telling as _, span as _};
use thane::files::{Claim as _, Taken as _, replace as _};
use thane::identity::{
    Admitted as _, Credential as _, Grant as _, Identities as _, IdentityCounters as _,
    IdentityReport as _, JoinToken as _, LastRefusal as _, MemberIdentity as _, Mode as _,
    PublicKey as _, Refusal as _, RefusedPeer as _, Revocation as _, Role as _, Standing as _,
    TokenInfo as _, format_key as _, is_identity_record as _, is_listed as _, parse_key as _,
};
use thane::kv::{
    Action as _, Edit as _, Entry as _, Kind as _, Kv as _, KvEvent as _, LOADING_WAIT_MAX as _,
    Status as _, Update as _, Value as _, Watch as _, WriteError as _, limits as _,
};
use thane::layer::{
    Bytes as _, Event as _, Notification as _, Record as _, StreamId as _, Told as _,
};
use thane::recording::{
    Answer as _, Event as _, Input as _, KvCommand as _, Node as _, Outcome as _, Output as _,
    TopicCommand as _,
};
use thane::services::catalog::{
    Catalog as _, Index as _, Instance as _, InstanceEvent as _, MEMBER_CHECK as _, Node as _,
    Subject as _,
};
use thane::services::external::{
    ExternalCheck as _, ExternalError as _, ExternalNode as _, ExternalServices as _, PREFIX as _,
    Part as _, Registration as _, resolve_conflict as _,
};
use thane::services::prepared::{
    Counters as _, Definition as _, Failover as _, Fallback as _, Match as _, NAME_BYTES_MAX as _,
    Options as _, Origin as _, Outcome as _, PREFIX as _, PreparedQueries as _, PreparedQuery as _,
    QUERIES_MAX as _, QUERY_BYTES_MAX as _, ServiceQuery as _, Template as _, fuzz as _,
};
use thane::services::{
    Catalog as _, Check as _, Health as _, Index as _, Instance as _, InstanceEvent as _,
    Locality as _, MEMBER_CHECK as _, NodeRecord as _, Record as _, RecordId as _, Service as _,
    ServiceAddress as _, Services as _, Subject as _, Weights as _, Write as _, limits as _,
};
use thane::storage::{Change as _, Changes as _, Row as _, Storage as _, up_to as _};
use thane::sync::{lock as _, read_lock as _, write_lock as _};
use thane::testing::Network as _;
use thane::topics::authority::{
    Answer as _, Assurance as _, Batch as _, Caller as _, Card as _, Change as _, Decided as _,
    GROUPS_MAX as _, Hints as _, Item as _, KEYS as _, KEYS_TOPIC as _, NAME as _, Origin as _,
    Past as _, Progress as _, Question as _, RAFT_SERVICE as _, Reply as _, Request as _,
    Route as _, SERVICE as _, VOTERS_MAX as _, Voter as _, VoterStatus as _, name as _, relay as _,
    relayed as _, service as _,
};
use thane::topics::{
    Authority as _, Cursor as _, Delivery as _, From as _, GapReason as _, Item as _, Keep as _,
    MemberKey as _, Messages as _, Moved as _, OVERLAP as _, Order as _, Placed as _,
    PortableCursor as _, PublicKey as _, Published as _, Sender as _, SequencedBy as _,
    Settings as _, Shard as _, Start as _, StartAt as _, Summary as _, Token as _, Topic as _,
    Trust as _, VersionVector as _, Why as _, Words as _, batching as _, limits as _,
    proposer as _, stop as _,
};
use thane::{
    AnswerWay as _, Backoff as _, BroadcastTimeout as _, Builder as _, Bytes as _, Candidate as _,
    Cause as _, Change as _, Coalesce as _, CoalesceConfig as _, CoalescedEvent as _,
    Coalescer as _, CommandError as _, Comparison as _, Config as _, ConfigError as _,
    Coordinate as _, Counters as _, DEFAULT_PORT as _, Delegate as _, Detector as _,
    DroppedPacket as _, EVENT_QUEUE_MAX as _, Error as _, ErrorCode as _, ErrorKind as _,
    Event as _, Events as _, Evidence as _, ExchangeError as _, ForceLeaveError as _,
    Freshness as _, Host as _, IncomingQuery as _, IoCounters as _, JoinError as _,
    JoinFailure as _, JoinReport as _, Key as _, KeyCommand as _, KeyError as _, KeyReport as _,
    KeyUse as _, Keyring as _, KeysError as _, LastAnswer as _, Layer as _, LeaveError as _,
    Level as _, LifeState as _, Measure as _, Measurement as _, Measurements as _, Member as _,
    MemberEventKind as _, MemberFilter as _, MemberWatch as _, Missed as _, NAME_BYTES_MAX as _,
    NETWORKS_MAX as _, NETWORKS_TAG as _, Network as _, Node as _, Notice as _, Path as _,
    Pattern as _, PatternError as _, Periods as _, ProbeFailure as _, Profile as _, Prune as _,
    Query as _, QueryError as _, QueryReplies as _, REPLY_QUEUE_MAX as _, Relay as _, Replay as _,
    Reply as _, RespondError as _, SetTagsError as _, StartError as _, State as _, Stats as _,
    Status as _, StopReason as _, Stopped as _, Subsystem as _, Tags as _, TcpProbe as _,
    Time as _, USER_EVENT_BYTES_MAX as _, UnknownDetector as _, UserEvent as _, Versions as _,
    Veto as _, announced_tags as _, fuzz_datagram as _, look_up as _, machine_ip as _,
    machine_private_ip as _, machine_public_ip as _, parse_ip as _, shared_network as _,
};
