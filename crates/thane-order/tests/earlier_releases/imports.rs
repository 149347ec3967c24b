//! The names that `thane`, `thane-storage` and `thane-order` exported at commit 579248d5, with one
//! scope for each module.
#![allow(unused_imports, reason = "the names only have to resolve")]

const _: () = {
    use thane::{
        AnswerWay, BroadcastTimeout, Builder, Candidate, Cause, Change, Coalesce, CoalesceConfig,
        CoalescedEvent, Coalescer, CommandError, Comparison, Config, ConfigError, Coordinate,
        Counters, DEFAULT_PORT, Delegate, Detector, DroppedPacket, EVENT_QUEUE_MAX, Error,
        ErrorCode, ErrorKind, Event, Events, Evidence, ExchangeError, ForceLeaveError, Freshness,
        IncomingQuery, IoCounters, JoinError, JoinFailure, JoinReport, Key, KeyCommand, KeyError,
        KeyReport, KeyUse, Keyring, KeysError, LastAnswer, Layer, LeaveError, Level, LifeState,
        Measure, Measurement, Measurements, Member, MemberEventKind, MemberFilter, Missed,
        NAME_BYTES_MAX, NETWORKS_MAX, NETWORKS_TAG, Network, Node, Notice, Path, Pattern,
        PatternError, Periods, ProbeFailure, Profile, Prune, Query, QueryError, QueryReplies,
        REPLY_QUEUE_MAX, Relay, Replay, Reply, RespondError, SetTagsError, StartError, State,
        Stats, Status, StopReason, Stopped, Subsystem, Tags, TcpProbe, Time, USER_EVENT_BYTES_MAX,
        UnknownDetector, UserEvent, Versions, Veto, announced_tags, fuzz_datagram, look_up,
        machine_ip, machine_private_ip, machine_public_ip, parse_ip, shared_network,
    };
};

const _: () = {
    use thane::access::{
        Access, Attempt, Audit, AuditEntry, Authorizer, AuthorizerSettings, BUILT_IN_POLICIES,
        Client, ClientService, ENVELOPE_EVENT, FLAGS_PREFIX, Grant, Interface, Kind, LastLogin,
        Level, Need, NewToken, OperatorKey, OperatorPublicKey, Origin, Principal, Record,
        RefusalCounts, Rule, Rules, SECRET_CHARS_MIN, Scope, Snapshot, Status, Submitted, Tally,
        Token, TokenId, UNKNOWN_TOKEN, Usage, fuzz_header, kind, limits,
    };
};

const _: () = {
    use thane::addresses::{List, Numeric, OwnAddress, PeerAddress, PeerAddresses, Text};
};

const _: () = {
    use thane::calls::{
        BODY_BYTES_MAX, CATALOG_SERVICE, Call, CallError, FORMER_CATALOG_SERVICE, QUEUE_MAX,
        Questions, WAITING_MAX,
    };
};

const _: () = {
    use thane::cells::{
        Answers, BODY_BYTES_MAX, CELL_TAG, CELLS_MAX, CallError, Cell, CellError, Cells,
        DIRECTORY_PREFIX, Distance, FleetError, GATEWAY_TAG, Links, Listing, Pong,
        RESPONSE_BYTES_MAX, Serving, Summary,
    };
};

const _: () = {
    use thane::cells::service::{DNS, HTTP, RPC};
};

const _: () = {
    use thane::consistent::{
        Changes, Check, Command, ConsistentError, ConsistentKv, ConsistentStore, Election, Epoch,
        Holder, IdenticalCas, KeysBackup, Lane, Leader, Link, Lock, LockDelay, LockOptions,
        LockStatus, NoSessionId, OnEnd, Outcome, Pair, Position, Refusal, Replica, RestoreReply,
        RestoreStep, Scope, Session, SessionId, SnapshotError, Step, View, Waiter, Why,
        is_queue_entry, limits, lock_key, locks, waiters,
    };
};

const _: () = {
    use thane::files::{Claim, Taken, replace};
};

const _: () = {
    use thane::identity::{
        Credential, Grant, Identities, IdentityCounters, IdentityReport, JoinToken, LastRefusal,
        MemberIdentity, Mode, PublicKey, Refusal, Revocation, Role, Standing, TokenInfo,
        format_key, is_identity_record, parse_key,
    };
};

const _: () = {
    use thane::kv::{
        Action, Edit, Entry, Kind, Kv, LOADING_WAIT_MAX, Status, Update, Value, Watch, WriteError,
        limits,
    };
};

const _: () = {
    use thane::layer::{Bytes, Event, Notification, Record, StreamId, Told};
};

const _: () = {
    use thane::services::{
        Catalog, Check, Health, Index, Instance, InstanceEvent, Locality, MEMBER_CHECK, NodeRecord,
        Record, RecordId, Service, ServiceAddress, Services, Subject, Weights, Write, limits,
    };
};

const _: () = {
    use thane::services::catalog::{
        Catalog, Index, Instance, InstanceEvent, MEMBER_CHECK, Node, Subject,
    };
};

const _: () = {
    use thane::services::external::{
        ExternalCheck, ExternalError, ExternalNode, ExternalServices, PREFIX, Part, Registration,
        resolve_conflict,
    };
};

const _: () = {
    use thane::services::prepared::{
        Counters, Definition, Failover, Fallback, Match, NAME_BYTES_MAX, Options, Origin, Outcome,
        PREFIX, PreparedQueries, PreparedQuery, QUERIES_MAX, QUERY_BYTES_MAX, ServiceQuery,
        Template, fuzz,
    };
};

const _: () = {
    use thane::storage::{Change, Changes, Row, Storage, up_to};
};

const _: () = {
    use thane::topics::{
        Authority, Cursor, Delivery, From, GapReason, Item, Keep, MemberKey, Messages, Moved,
        OVERLAP, Order, Placed, PortableCursor, PublicKey, Published, Sender, SequencedBy,
        Settings, Shard, Start, StartAt, Summary, Token, Topic, Trust, VersionVector, Why, Words,
        limits, stop,
    };
};

const _: () = {
    use thane::topics::authority::{
        Answer, Assurance, Batch, Caller, Card, Change, Decided, GROUPS_MAX, Hints, Item, KEYS,
        KEYS_TOPIC, NAME, Origin, Past, Progress, Question, RAFT_SERVICE, Reply, Request, Route,
        SERVICE, VOTERS_MAX, Voter, VoterStatus, name, relay, relayed, service,
    };
};

const _: () = {
    use thane::describe::{Telling, span};
};

const _: () = {
    use thane::recording::{Answer, Event, Input, KvCommand, Node, Outcome, Output, TopicCommand};
};

const _: () = {
    use thane_storage::{DataDir, OpenError, VOTER_FILE};
};

const _: () = {
    use thane_storage::journal::{Checkpoint, Journal, JournalError, TakeOver};
};

const _: () = {
    use thane_order::{Order, Recovered, Settings, StartError, begin_anew, recover, try_bytes};
};
