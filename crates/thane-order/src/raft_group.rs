//! One Raft group on this voter: elections, replication, and the proposals of members while this
//! voter leads.

mod access_control;
mod binding;
mod callbacks;
mod client_write;
mod compaction;
mod confirmation;
mod consistent_keys;
mod election;
mod excerpts;
mod first_use;
mod followers;
mod jumps;
mod leader_lease;
mod listings;
mod lost_writes;
mod membership;
mod placement;
mod proposals;
mod renewals;
mod requests;
mod restores;
mod reverted;
mod sessions;
mod status;
pub(crate) mod superseded;
mod transfer;
mod versions;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::{Config, Raft, RaftMetrics, SnapshotPolicy};
use thane::consistent::limits;
use thane::sync::lock;
use thane::task::boxed;
use thane::topics::Sender;
use thane::{CollectExt, Error};
use thane_wire::DecodeError;
use thane_wire::wire::UNKNOWN;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use self::access_control::Callers;
pub(crate) use self::access_control::is_voter_elsewhere;
pub(crate) use self::binding::follow_member;
use self::confirmation::Confirmations;
use self::consistent_keys::KeysState;
use self::excerpts::HeldPolls;
use self::followers::Snapshots;
use self::lost_writes::LostWrites;
use self::requests::Loading;
use self::reverted::VotingFloor;
use self::versions::Versions;
use crate::disk::{Content, Disk};
use crate::group_state::GroupState;
use crate::last_contact::LastContact;
use crate::leases::Leases;
use crate::log::Log;
use crate::member::{IncomingCall, Member, PlantedBug};
use crate::network::{Replication, VoterNetwork};
use crate::recovery::{is_refused, reverted_id};
use crate::service::Stop;
use crate::state_machine::{SharedState, Snapshot, StateMachine};
use crate::types::{
    ANY_DISK, AppendEntriesResponse, DiskId, LOG_VERSION, Proposal, Setup, SnapshotMeta,
    TypeConfig, Vote, VoterRequest, VoterResponse,
};

/// A follower campaigns after this long without a heartbeat. This and the following times are for a
/// LAN, and grow with the [round trips](crate::distance) between the voters.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(420);
/// A follower grants a pre-vote after this long without a heartbeat. This is less than
/// [`ELECTION_TIMEOUT`], because the candidate may have noticed first.
const PRE_VOTE_SILENCE: Duration = ELECTION_TIMEOUT.saturating_sub(TICK.saturating_mul(2));
/// How often each voter checks whether it has to campaign, or to hand over the leadership.
const TICK: Duration = Duration::from_millis(50);
/// A disk whose current write has taken longer than this explains why requests get no response.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
/// A voter that has responded within this time counts as reachable.
const REACHABLE_FOR: Duration = Duration::from_millis(1200);
/// The timeout for short requests between voters.
const RPC_TIMEOUT: Duration = Duration::from_millis(300);
/// The timeout for openraft to handle a request. When it expires, the group is restarted unless the
/// disk is the cause.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent requests from other voters.
const REQUESTS_MAX: usize = 256;
/// Maximum size of an incoming snapshot. This is more than a full store of consistent keys needs.
const STATE_BYTES_MAX: u64 = 2 * limits::CAPACITY_MAX as u64;
/// Maximum number of queued proposals. Beyond that, members receive a busy response.
const PROPOSALS_MAX: usize = 1024;
type Metrics = RaftMetrics<TypeConfig>;
/// Sends the response to the caller.
type Respond = Box<dyn FnOnce(Bytes) + Send>;

/// The state of a Raft group, shared by all its tasks.
pub(crate) struct RaftGroup<M: Member> {
    pub(crate) group: u32,
    setup: Setup,
    member: M,
    pub(crate) own: DiskId,
    disk: Disk,
    /// The member's log when it last matched this voter's.
    bound: Mutex<Option<thane::topics::cluster_log::LogId>>,
    /// A recovery on which an operator must decide, because it lacks some of this voter's writes.
    awaited: Mutex<Option<thane::topics::cluster_log::LogId>>,
    lost_writes: LostWrites,
    log: Log,
    pub(crate) raft: Raft<TypeConfig, StateMachine<M>>,
    shared: Arc<SharedState>,
    network: VoterNetwork<M>,
    proposals: mpsc::Sender<Proposal>,
    /// A separate queue, so that no backlog of writes lets a session expire.
    renewals: mpsc::Sender<Proposal>,
    /// Callers waiting for their proposal to be committed, by sender and proposal number.
    waiting_callers: Mutex<BTreeMap<(Sender, u64), Vec<Respond>>>,
    /// A reference count: each uncommitted write holds a clone.
    pending_writes: Arc<()>,
    /// Set during a leadership transfer: no new proposals, and no campaign to win the leadership
    /// back.
    successor: Mutex<Option<DiskId>>,
    floor: Mutex<Option<VotingFloor>>,
    /// Whether this disk has ever turned out to be an older copy.
    was_reverted: bool,
    /// Whether this member's topics layer is known to have the group's signing keys.
    has_shared_keys: AtomicBool,
    callers: Callers,
    keys: KeysState,
    leases: Mutex<Leases>,
    /// The last term in which this voter has led, and since when.
    elected: Mutex<Option<(u64, Instant)>>,
    /// The term in which this voter keeps the leadership wherever it is, because it was chosen.
    chosen_for: AtomicU64,
    confirmations: Confirmations,
    snapshots: Snapshots,
    held_polls: HeldPolls,
    listings: listings::Listings,
    versions: Versions,
    /// See [`RaftGroup::expect_jump`].
    is_jump_expected: AtomicBool,
    /// The ID of a partially received snapshot, and its bytes so far.
    incoming_snapshot: Mutex<(String, BytesMut)>,
    /// Held during a membership change or a leadership transfer.
    membership_lock: tokio::sync::Mutex<()>,
    /// Why the group has to be restarted.
    given_up: watch::Sender<Option<Stop>>,
    since: Instant,
}

fn config() -> Config {
    Config {
        cluster_name: "thane".to_owned(),
        heartbeat_interval: 100,
        // Openraft's times cannot change while it runs. `run_elections` therefore decides when to
        // campaign, and `leader_lease` when a leader has lost its quorum.
        enable_elect: false,
        // How long a successor waits for its disk before it refuses a transfer.
        election_timeout_min: 380,
        // Openraft's lease, which must outlast ours at any distance.
        election_timeout_max: 30_000,
        broadcast_submitted_on_append: Some(true),
        // The defaults allocate megabytes for each group.
        api_channel_size: Some(1024),
        notification_channel_size: Some(1024),
        install_snapshot_timeout: 10_000,
        max_payload_entries: 1024,
        replication_lag_threshold: u64::MAX,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    }
}

fn stopped(reason: impl Display) -> Error {
    Error::unavailable(reason.to_string())
}

impl<M: Member> RaftGroup<M> {
    /// Restores the group from disk, and spawns its tasks in `tasks`.
    pub(crate) async fn start(
        group: u32,
        setup: Setup,
        member: M,
        own: DiskId,
        disk: Disk,
        content: &Arc<Content>,
        tasks: &mut JoinSet<()>,
    ) -> Result<Arc<Self>, Error> {
        let since = Instant::now();
        let mut loading = Loading::new(member.serve(thane::topics::authority::service(group)));
        let load = {
            let member = member.clone();
            let disk = disk.clone();
            let content = Arc::clone(content);
            move || {
                let mut log = Log::open(group, own, disk.clone(), &content)?;
                log.reports_early = member.has_bug(PlantedBug::CountsUnsynced);
                StateMachine::open(group, member, (disk, log.clone()), &content).map(|it| (log, it))
            }
        };
        let (log, state_machine) = loading
            .during(member.offload(load))
            .await
            .map_err(|error| unreadable(&error))?;
        state_machine.tell_keys().await;
        let shared = Arc::clone(&state_machine.shared);
        let network = VoterNetwork {
            group,
            member: member.clone(),
            last_contact: Arc::new(LastContact::default()),
        };
        let replication = Replication {
            network: network.clone(),
            log: log.clone(),
            shared: Arc::clone(&shared),
        };
        let raft = loading
            .during(Raft::new(
                own,
                Arc::new(config()),
                replication,
                log.clone(),
                state_machine,
            ))
            .await
            .map_err(stopped)?;
        let (proposals, waiting) = mpsc::channel(PROPOSALS_MAX);
        let (renewals, waiting_renewals) = mpsc::channel(PROPOSALS_MAX);
        let raft_group = Arc::new(Self {
            group,
            setup,
            member,
            own,
            disk,
            log,
            raft,
            shared,
            network,
            proposals,
            renewals,
            waiting_callers: Mutex::default(),
            pending_writes: Arc::default(),
            successor: Mutex::default(),
            floor: Mutex::default(),
            was_reverted: reverted_id(content).is_some(),
            has_shared_keys: AtomicBool::new(false),
            callers: Callers::default(),
            keys: KeysState::default(),
            leases: Mutex::default(),
            elected: Mutex::default(),
            chosen_for: AtomicU64::default(),
            bound: Mutex::new(crate::replaced::binding(content).map(|log| log.id)),
            awaited: Mutex::default(),
            lost_writes: LostWrites::default(),
            confirmations: Confirmations::default(),
            snapshots: Snapshots::default(),
            held_polls: HeldPolls::default(),
            listings: listings::Listings::default(),
            versions: Versions::default(),
            is_jump_expected: AtomicBool::new(false),
            incoming_snapshot: Mutex::default(),
            membership_lock: tokio::sync::Mutex::default(),
            given_up: watch::Sender::default(),
            since,
        });
        raft_group.note_reported(loading.reported);
        raft_group.note_write(loading.last_write);
        tasks.spawn(boxed(Arc::clone(&raft_group).serve_voters()));
        tasks.spawn(boxed(Arc::clone(&raft_group).serve_members(loading.calls)));
        tasks.spawn(boxed(Arc::clone(&raft_group).order(waiting)));
        tasks.spawn(boxed(Arc::clone(&raft_group).order(waiting_renewals)));
        tasks.spawn(boxed(Arc::clone(&raft_group).learn_voting_floor()));
        tasks.spawn(boxed(Arc::clone(&raft_group).track_leader_disk()));
        tasks.spawn(boxed(Arc::clone(&raft_group).run_elections()));
        tasks.spawn(boxed(Arc::clone(&raft_group).step_down_if_unreachable()));
        tasks.spawn(boxed(Arc::clone(&raft_group).maintain()));
        tasks.spawn(boxed(Arc::clone(&raft_group).keep_log_short()));
        tasks.spawn(boxed(Arc::clone(&raft_group).maintain_followers()));
        tasks.spawn(boxed(Arc::clone(&raft_group).keep_sessions()));
        tasks.spawn(boxed(Arc::clone(&raft_group).probe_voters()));
        tasks.spawn(boxed(Arc::clone(&raft_group).move_to_near_majority()));
        if group == 0 {
            tasks.spawn(boxed(
                Arc::clone(&raft_group).record_refusals(is_refused(content)),
            ));
        }
        Ok(raft_group)
    }

    fn metrics(&self) -> Metrics {
        self.with_metrics(Metrics::clone)
    }

    /// Reads the metrics without copying them. The closure blocks Raft, so keep it short.
    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&Metrics) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    fn give_up(&self, why: String) {
        self.given_up.send_replace(Some(Stop::Failed(why)));
    }

    /// Waits until the group has failed. Returns the reason.
    pub(crate) async fn failed(&self) -> Stop {
        // Unlike the full metrics, these do not change with every write. The channel closes when
        // Raft stops.
        let mut server = self.raft.server_metrics();
        let mut given_up = self.given_up.subscribe();
        tokio::select! {
            biased;
            () = async { while server.changed().await.is_ok() {} } => {}
            () = async { _ = given_up.wait_for(Option::is_some).await } => {}
        }
        let fatal = self.metrics().running_state.err();
        fatal
            .map(|fatal| Stop::Failed(readable_error(fatal.to_string())))
            .or_else(|| given_up.borrow().clone())
            .unwrap_or_else(|| Stop::Failed("Raft has stopped".to_owned()))
    }

    /// All other voters, by disk and name.
    fn others(&self, metrics: &Metrics) -> Vec<(DiskId, String)> {
        let members = metrics.membership_config.membership();
        let others = members
            .voter_ids()
            .filter(|id| *id != self.own)
            .collect_set();
        others
            .into_iter()
            .filter_map(|id| Some((id, members.get_node(&id)?.addr.clone())))
            .collect()
    }

    fn is_voter(&self, metrics: &Metrics) -> bool {
        metrics
            .membership_config
            .membership()
            .voter_ids()
            .any(|id| id == self.own)
    }

    /// The number of reachable voters, including this one, and the total number of voters.
    fn reached(&self, metrics: &Metrics) -> (u32, u32) {
        let others = metrics
            .membership_config
            .membership()
            .voter_ids()
            .filter(|id| *id != self.own);
        others.fold((1, 1), |(reached, voters), id| {
            (
                reached + u32::from(self.network.last_contact.is_reached(id, REACHABLE_FOR)),
                voters + 1,
            )
        })
    }

    fn leads(&self, metrics: &Metrics) -> bool {
        metrics.state.is_leader() && self.leader(metrics) == Some(self.own)
    }

    /// The leader that this voter knows. Raft's metrics do not change while it waits for its disk
    /// to save a vote.
    fn leader(&self, metrics: &Metrics) -> Option<DiskId> {
        let later = self
            .network
            .last_contact
            .latest_leader()
            .filter(|leader| *leader > metrics.vote.leader_id);
        later
            .map(|leader| leader.node_id)
            .or(metrics.current_leader)
    }

    /// Whether this voter leads, or has just received a request from a leader.
    fn has_leader(&self) -> bool {
        self.network.last_contact.leader_silence() < ELECTION_TIMEOUT || self.leads(&self.metrics())
    }

    fn term(&self) -> u64 {
        self.with_metrics(|metrics| metrics.current_term)
    }

    async fn serve_voters(self: Arc<Self>) {
        let mut questions = self.member.serve(crate::network::service(self.group));
        let mut answers = JoinSet::new();
        while let Some(IncomingCall {
            by, body, answer, ..
        }) = questions.recv().await
        {
            while answers.try_join_next().is_some() {}
            if answers.len() >= REQUESTS_MAX {
                answer(
                    VoterResponse::Failed("this voter is handling too many requests".to_owned())
                        .encode(),
                );
                continue;
            }
            let raft_group = Arc::clone(&self);
            answers.spawn(Box::pin(async move {
                let response = match VoterRequest::decode(&body) {
                    Ok((to, _)) if to != ANY_DISK && to != raft_group.own => {
                        VoterResponse::Failed("this voter's disk has been replaced".to_owned())
                    }
                    Ok((_, request)) if !request.is_possible() => {
                        VoterResponse::Failed("the request breaks the rules of Raft".to_owned())
                    }
                    Ok((_, request)) if !raft_group.may_call(&by, &request).await => {
                        VoterResponse::Failed(format!("{by} is not a known voter"))
                    }
                    Ok((_, request)) => raft_group.handle_in_time(&by, request).await,
                    Err(error) => VoterResponse::Failed(error.to_string()),
                };
                let is_appended =
                    response == VoterResponse::AppendEntries(AppendEntriesResponse::Success);
                answer(if is_appended && raft_group.member.is_overfull() {
                    VoterResponse::APPENDED_BUT_FULL
                } else {
                    response.encode()
                });
            }));
        }
    }

    async fn handle_in_time(self: &Arc<Self>, by: &str, request: VoterRequest) -> VoterResponse {
        // Installing a large snapshot takes longer.
        let size = if let VoterRequest::SnapshotPart { size, .. } = request {
            size.min(STATE_BYTES_MAX)
        } else {
            0
        };
        let time_limit = HANDLER_TIMEOUT * (1 + size / limits::DEFAULT_CAPACITY as u64) as u32;
        if let Ok(response) = timeout(time_limit, self.handle(by, request)).await {
            return response.unwrap_or_else(|error| VoterResponse::Failed(error.to_string()));
        }
        let why = format!("no response within {time_limit:?}");
        if self.disk.busy_for() < DISK_TIMEOUT {
            self.give_up(why.clone());
        }
        VoterResponse::Failed(why)
    }

    async fn handle(
        self: &Arc<Self>,
        by: &str,
        request: VoterRequest,
    ) -> Result<VoterResponse, Error> {
        if let Some(vote) = request.leader()
            && self.with_metrics(|metrics| vote.leader_id >= metrics.vote.leader_id)
        {
            self.ensure_same_history(by, &request)?;
            self.network.last_contact.saw_leader(vote.leader_id);
            let leader = vote.leader_id.node_id;
            self.network.last_contact.heard_from_leader(leader);
        }
        Ok(match request {
            VoterRequest::AppendEntries(request) => {
                VoterResponse::AppendEntries(self.append(request).await?)
            }
            VoterRequest::Vote(request) => VoterResponse::Vote(self.vote(request).await?),
            VoterRequest::InstallSnapshot { vote, meta, state } => {
                self.install(vote, meta, state).await?
            }
            VoterRequest::SnapshotPart {
                vote,
                meta,
                offset,
                size,
                part,
            } => match self.assemble(&meta.snapshot_id, offset, size, &part)? {
                Some(state) => self.install(vote, meta, state).await?,
                None => VoterResponse::Yes,
            },
            VoterRequest::Heartbeat { term } => {
                if term >= self.term() {
                    let leader = self.with_metrics(|metrics| metrics.vote.leader_id.node_id);
                    self.network.last_contact.heard_from_leader(leader);
                }
                VoterResponse::Yes
            }
            VoterRequest::PreVote { last } => VoterResponse::yes_if(self.would_vote(last)),
            VoterRequest::Hello { .. } => {
                let has_members = self
                    .metrics()
                    .membership_config
                    .membership()
                    .nodes()
                    .next()
                    .is_some();
                VoterResponse::Hello {
                    disk: self.own,
                    has_members,
                    setup: self.setup.clone(),
                    commands: LOG_VERSION,
                }
            }
            VoterRequest::Campaign | VoterRequest::TimeoutNow => {
                self.stay_in_term(self.term() + 1);
                self.take_over(by).await?
            }
            VoterRequest::StandIn => self.take_over(by).await?,
            VoterRequest::Distance => self.report_distance(),
            VoterRequest::Overdue { leader, marks } => {
                self.note_overdue(leader.leader_id, &marks);
                VoterResponse::Yes
            }
            VoterRequest::CallBack => self.call_back(by).await,
            VoterRequest::Progress => self.progress(self.log.last()),
            VoterRequest::Synced => self.progress(self.log.last_synced()),
            VoterRequest::IsPrefix { log, membership } => {
                VoterResponse::yes_if(self.is_prefix(log, membership))
            }
            VoterRequest::HasWrite(write) => {
                self.note_write(Some(write));
                VoterResponse::yes_if(self.log.has_write(write))
            }
            VoterRequest::HasEntry(entry) => VoterResponse::yes_if(self.log.has_entry(entry)),
            VoterRequest::Retire => self.retire(by).await?,
            VoterRequest::IsSaving => VoterResponse::yes_if(self.shared.has_next_snapshot()),
        })
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse, Error> {
        Ok(
            match self.raft.append_entries(request).await.map_err(stopped)? {
                Ok(_) => AppendEntriesResponse::Success,
                Err(AppendError::Conflict { .. }) => AppendEntriesResponse::Conflict,
                Err(AppendError::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote),
            },
        )
    }

    async fn install(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        state: Bytes,
    ) -> Result<VoterResponse, Error> {
        let state = self
            .member
            .offload(move || GroupState::decode(&state))
            .await;
        let state = state
            .map_err(|error| Error::invalid(format!("the snapshot cannot be read: {error}")))?;
        let snapshot = Snapshot {
            meta: meta.into(),
            snapshot: Some(Arc::new(state)),
        };
        let response = self
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(stopped)?;
        Ok(VoterResponse::InstallSnapshot(response.vote))
    }

    /// Adds a part to the incoming snapshot, and returns the whole state when it is complete.
    fn assemble(
        &self,
        id: &str,
        offset: u64,
        size: u64,
        part: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let mut incoming = lock(&self.incoming_snapshot);
        if offset == 0 {
            *incoming = (id.to_owned(), BytesMut::new());
        }
        let (current, state) = &mut *incoming;
        if current != id || state.len() as u64 != offset || size > STATE_BYTES_MAX {
            return Err(Error::invalid("received a snapshot chunk out of order"));
        }
        state.extend_from_slice(part);
        Ok((state.len() as u64 >= size).then(|| std::mem::take(state).freeze()))
    }
}

/// Removes the debug output and the type name that openraft puts before a storage error. They can
/// take hundreds of characters, and hide the cause.
fn readable_error(fatal: String) -> String {
    match fatal.split_once(std::any::type_name::<std::io::Error>()) {
        Some((_, cause)) => format!("its storage has failed{cause}"),
        None => fatal,
    }
}

/// Explains why the log cannot be opened.
fn unreadable(error: &DecodeError) -> Error {
    Error::unavailable(if *error == UNKNOWN {
        "the Raft log has an entry that this release does not know; if this voter was downgraded, \
         its log is intact: upgrade it again"
            .to_owned()
    } else {
        format!("the Raft log is damaged: {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_from_a_later_release_is_not_called_damaged() {
        assert!(unreadable(&UNKNOWN).message().ends_with("upgrade it again"));
        assert!(
            unreadable(&DecodeError::Malformed("short"))
                .message()
                .contains("damaged")
        );
    }
}
