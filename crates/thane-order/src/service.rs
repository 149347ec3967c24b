//! The lifecycle of a voter: it waits for an invitation, bootstraps or restores its Raft groups,
//! and restarts them when the disk fails.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::BasicNode;
use thane::task::boxed;
use thane::topics::authority::{
    Answer, GROUPS_MAX, LOST_LOG, Question, Reply, Request, VoterStatus,
};
use thane::topics::cluster_log::{LogCommand, Release};
use thane::{CollectExt, Host};
use thane_wire::wire;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::disk::{Content, Disk, FILE, File, OpenToken, Store as _, Write, space};
use crate::disk_error::DiskError;
use crate::distance::DISTANCE_MAX;
use crate::last_contact::LastContact;
use crate::member::{IncomingCall, Member, known_card};
use crate::network::{VoterNetwork, service};
use crate::predecessor;
use crate::raft_group::{RaftGroup, follow_member, is_voter_elsewhere};
use crate::recovery::reset_incomplete_disk;
use crate::replaced::REPLACED;
use crate::state_machine::SNAPSHOT;
use crate::stepping_aside::StoppedVoter;
use crate::types::{ANY_DISK, DiskId, LOG_VERSION, LogId, Setup, VoterRequest, VoterResponse};

/// The version of the on-disk format.
pub(crate) const VERSION: u32 = 1;
pub(crate) const SETUP: &str = "setup";
/// The delay before a voter with a failed disk retries.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How often voters look for each other before they bootstrap the groups.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of a request to a member whose distance is not known yet. A new connection with TLS takes
/// four round trips, and this allows for two retransmissions.
const HELLO_TIMEOUT: Duration = DISTANCE_MAX.saturating_mul(6);
/// Maximum number of other members whose settings are checked before a log is started.
const ASKED_MAX: usize = 64;

/// Why a voter's groups have stopped.
#[derive(Debug, Clone)]
pub(crate) enum Stop {
    Failed(String),
    /// The member wants to move to another log.
    Releasing(Release),
    /// The member is in another log.
    Replaced,
    /// This group must remove its entries after this one, and restart.
    Undo(u32, LogId),
}

/// An open disk and its contents.
pub(crate) struct OpenDisk {
    pub(crate) disk: Disk,
    pub(crate) content: Content,
    pub(crate) own: DiskId,
    pub(crate) setup: Setup,
}

/// Reads the disk's ID and the number of groups.
pub(crate) fn identity(content: &Content) -> Result<Option<(DiskId, u32)>, DiskError> {
    let Some(bytes) = content.get(0, SETUP) else {
        return Ok(None);
    };
    let (version, (own, groups)): (u32, (DiskId, u32)) = wire::decode(bytes)?;
    if version != VERSION {
        return Err(DiskError::LaterVersion(version));
    }
    Ok(Some((own, groups.clamp(1, GROUPS_MAX))))
}

/// The row that [`identity`] reads.
pub(crate) fn identity_row(own: DiskId, groups: u32) -> Bytes {
    wire::encode(&(VERSION, (own, groups))).into()
}

/// Whether a disk belongs to a group, or once did.
pub(crate) fn has_members(content: &Content) -> bool {
    !content.log.is_empty() || content.state.len() > 1
}

/// Whether this group has been initialized on a disk.
fn has_begun(content: &Content, group: u32) -> bool {
    content.entries(group).next().is_some() || content.get(group, SNAPSHOT).is_some()
}

pub(crate) fn random_disk_id(host: &Host) -> Result<DiskId, DiskError> {
    Ok(u64::from_be_bytes(host.random().map_err(DiskError::Random)?).max(ANY_DISK + 1))
}

/// Assigns the ID `new` to a new disk, and stores the number of groups on a disk that has not
/// joined yet.
pub(crate) fn init_disk(
    content: &mut Content,
    setup: &mut Setup,
    new: DiskId,
) -> Result<(DiskId, Option<Write>), DiskError> {
    let identity = identity(content)?;
    if let Some((own, groups)) = identity.filter(|_| has_members(content)) {
        setup.groups = groups;
        return Ok((own, None));
    }
    let own = identity.map_or(new, |(own, _)| own);
    let write = Write::Set {
        group: 0,
        name: SETUP,
        value: identity_row(own, setup.groups),
    };
    content.apply(&write);
    Ok((own, Some(write)))
}

pub(crate) fn open(
    host: &Host,
    folder: &Path,
    setup: &Setup,
    open: &OpenToken,
) -> Result<OpenDisk, DiskError> {
    let mut file = File::open_on(host, folder)?;
    let mut content = file.read()?;
    let mut setup = setup.clone();
    let changes = reset_incomplete_disk(&mut content)?;
    if !changes.is_empty() {
        file.commit(&changes)?;
    }
    let (own, write) = init_disk(&mut content, &mut setup, random_disk_id(host)?)?;
    if let Some(write) = write {
        file.commit(&[write])?;
    }
    let disk = Disk::start(host, file, folder, open.clone()).map_err(|error| {
        DiskError::Io(
            "cannot start the disk writer thread".to_owned(),
            error.into(),
        )
    })?;
    Ok(OpenDisk {
        disk,
        content,
        own,
        setup,
    })
}

/// Runs the voter for as long as the member runs.
pub(crate) async fn run<M: Member>(
    member: M,
    folder: &Path,
    setup: Setup,
    mut disk: Option<OpenDisk>,
    opened: OpenToken,
) {
    member
        .command_log(LogCommand::ExpectVoters(setup.voters.clone()))
        .await;
    loop {
        let may_have_log = match &disk {
            Some(disk) => has_begun(&disk.content, 0),
            None => folder.join(FILE).exists(),
        };
        member
            .command_log(LogCommand::VoterHasLog(may_have_log))
            .await;

        let open_disk = match disk.take() {
            Some(disk) => disk,
            None => match wait_and_open(&member, folder, &setup, &opened).await {
                Ok(Some(disk)) => disk,
                Ok(None) => return,
                Err(error) => {
                    explain_and_wait(&member, folder, setup.groups, &error.to_string()).await;
                    continue;
                }
            },
        };
        let groups = open_disk.setup.groups;
        let stop = run_groups(&member, open_disk).await;
        let voter = StoppedVoter {
            member: &member,
            directory: folder,
            groups,
        };
        let problem = problem_after(stop, &voter).await;
        if let Some(problem) = problem.unwrap_or_else(|error| Some(error.to_string())) {
            explain_and_wait(&member, folder, groups, &problem).await;
        }
    }
}

/// Does what a stop calls for. Returns `None` if the voter can start again immediately.
async fn problem_after<M: Member>(
    stop: Stop,
    voter: &StoppedVoter<'_, M>,
) -> Result<Option<String>, DiskError> {
    let StoppedVoter {
        member,
        directory,
        groups,
    } = *voter;
    Ok(match stop {
        Stop::Releasing(release) => {
            voter.release(release).await?;
            None
        }
        Stop::Replaced if voter.follow_member().await? => None,
        Stop::Replaced => {
            // This log is not the member's, so it must not hold up the member's next move.
            member.command_log(LogCommand::VoterHasLog(false)).await;
            Some(format!(
                "{REPLACED}, which may lack some of its writes. To return to them, stop this agent, \
                 and run 'thane voters recover -force'. To give them up, stop it, and move {FILE} \
                 out of its data directory"
            ))
        }
        Stop::Undo(..) => {
            predecessor::read_when_closed(member, directory).await?;
            None
        }
        Stop::Failed(problem) => {
            let is_discarded = predecessor::discard_unused_log(member, directory, groups).await?;
            (!is_discarded).then_some(problem)
        }
    })
}

/// Opens the disk. A member that is not a voter first waits for a voter's invitation. Returns
/// `None` if the member has stopped.
async fn wait_and_open<M: Member>(
    member: &M,
    folder: &Path,
    setup: &Setup,
    opened: &OpenToken,
) -> Result<Option<OpenDisk>, DiskError> {
    let open = |setup: Setup| {
        let host = member.host();
        let folder = folder.to_owned();
        let opened = opened.clone();
        member.offload(move || open(&host, &folder, &setup, &opened))
    };
    if setup.voters.contains(&member.name()) || folder.join(FILE).exists() {
        return open(setup.clone()).await.map(Some);
    }
    let mut questions = member.serve(service(0));
    while let Some(IncomingCall {
        by, body, answer, ..
    }) = questions.recv().await
    {
        if let Ok((
            ANY_DISK,
            VoterRequest::Hello {
                joins: true,
                groups,
            },
        )) = VoterRequest::decode(&body)
            && (setup.voters.contains(&by)
                || is_voter_elsewhere(member, 0, setup.voters.iter().cloned().collect_set(), &by)
                    .await)
        {
            let setup = Setup {
                groups: groups.clamp(1, GROUPS_MAX),
                ..setup.clone()
            };
            let disk = open(setup.clone()).await?;
            let hello = VoterResponse::Hello {
                disk: disk.own,
                has_members: false,
                setup,
                commands: LOG_VERSION,
            };
            answer(hello.encode());
            return Ok(Some(disk));
        }
        answer(VoterResponse::Failed("this member is no voter".to_owned()).encode());
    }
    Ok(None)
}

/// Runs all groups until one of them must stop.
pub(crate) async fn run_groups<M: Member>(member: &M, disk: OpenDisk) -> Stop {
    let OpenDisk {
        disk,
        content,
        own,
        setup,
    } = disk;
    let content = Arc::new(content);
    let mut tasks = JoinSet::new();
    let mut raft_groups = Vec::new();
    for group in 0..setup.groups {
        let setup = setup.clone();
        let disk = disk.clone();
        match RaftGroup::start(
            group,
            setup,
            member.clone(),
            own,
            disk,
            &content,
            &mut tasks,
        )
        .await
        {
            Ok(raft_group) => raft_groups.push(raft_group),
            Err(error) => return Stop::Failed(error.to_string()),
        }
    }
    // A voter that was killed while bootstrapping may have only some of the groups.
    if !(0..setup.groups).all(|group| has_begun(&content, group))
        && setup.voters.contains(&member.name())
    {
        tasks.spawn(boxed(bootstrap(
            member.clone(),
            own,
            setup,
            raft_groups.clone(),
        )));
    }
    drop(content);
    let mut failures = JoinSet::new();
    failures.spawn(predecessor::discovered(raft_groups.clone()));
    failures.spawn(follow_member(raft_groups.clone()));
    for raft_group in &raft_groups {
        failures.spawn(Arc::clone(raft_group).search_for_writes());
        let raft_group = Arc::clone(raft_group);
        failures.spawn(async move { raft_group.failed().await });
    }
    let stop = failures
        .join_next()
        .await
        .and_then(Result::ok)
        .unwrap_or_else(|| Stop::Failed("Raft has stopped".to_owned()));
    failures.shutdown().await;
    tasks.shutdown().await;
    for raft_group in &raft_groups {
        _ = raft_group.raft.shutdown().await;
    }
    if let Stop::Undo(group, entry) = stop {
        raft_groups[group as usize].undo_after(entry).await;
    }
    stop
}

/// What the members remember of a total order from before the voters lost their disks.
#[derive(Debug, PartialEq, Eq)]
enum PastOrder {
    /// There was no earlier order, so this is a new cluster.
    Nothing,
    /// Some members have not been queried yet.
    Unknown,
    /// There was an earlier order, which reached at least this number.
    Order { highest: u64 },
}

impl PastOrder {
    async fn find<M: Member>(member: &M, groups: &[u32]) -> Self {
        let mut is_certain = true;
        let mut highest = member
            .cluster_log()
            .await
            .filter(|_| groups.contains(&0))
            .map(|_| 0);
        for group in groups.iter().copied() {
            if let Ok(Reply::Past(past)) = member.tell_topics(Request::Past(group)).await {
                is_certain &= past.is_certain;
                highest = highest.max(past.has_begun.then_some(past.highest));
            }
        }
        match highest {
            _ if !is_certain => Self::Unknown,
            Some(highest) => Self::Order { highest },
            None => Self::Nothing,
        }
    }
}

/// Minimum count of numbers skipped after a disaster, because the last messages may not have
/// reached any member. The result is rounded up to a multiple of this.
const UNHEARD_MAX: u64 = 1_000_000;

/// Advice for the operator when all voters have lost their disks. Only the operator can know
/// whether one of the disks still exists.
fn recovery_advice(highest: u64) -> String {
    format!(
        "{LOST_LOG}. Ordering is suspended so that no message or sequence number is lost. If a \
         voter's old -data-dir still exists, start the voter with it. If all are permanently lost, \
         choose only one voter, stop its agent, run 'thane voters recover -node=NAME -above={} \
         DIR' on its -data-dir, and start it again. If 'thane backup inspect' shows a higher \
         revision for your latest backup, use that number, or indexes can become too long for Lua \
         clients. If two groups of agents were started with different -voters, give all of them \
         the same list first",
        (highest / UNHEARD_MAX + 2) * UNHEARD_MAX
    )
}

/// Returns the current voters if an operator has replaced all of the configured ones. In that case,
/// their empty disks do not indicate a disaster.
async fn successors<M: Member>(member: &M, setup: &Setup) -> Option<String> {
    let card = known_card(member).await?;
    card.voters
        .iter()
        .all(|voter| !setup.voters.contains(voter))
        .then(|| card.voters.join(","))
}

/// Describes a live member that is configured as one of other voters, which could start a second log.
async fn other_voters<M: Member>(network: &VoterNetwork<M>, setup: &Setup) -> Option<String> {
    if network.member.cluster_log().await.is_some()
        || setup.voters.first() != Some(&network.member.name())
    {
        return None;
    }
    let mut calls = JoinSet::new();
    for name in network
        .member
        .peers()
        .await
        .into_iter()
        .filter(|name| !setup.voters.contains(name))
        .take(ASKED_MAX)
    {
        let network = network.clone();
        let hello = setup.hello(false);
        calls.spawn(async move {
            let Ok(VoterResponse::Hello { setup, .. }) =
                network.call(&name, ANY_DISK, &hello, HELLO_TIMEOUT).await
            else {
                return None;
            };
            setup.voters.contains(&name).then(|| {
                format!(
                    "{name} has voters={}; use the same list on all agents",
                    setup.voters.join(",")
                )
            })
        });
    }
    calls.join_all().await.into_iter().flatten().min()
}

/// Bootstraps the uninitialized groups once all configured voters are reachable and have empty
/// disks. A subset of the voters might start a second log alongside an existing one. No log is
/// started if other members remember an earlier order, because the voters must then have lost their
/// disks.
async fn bootstrap<M: Member>(
    member: M,
    own: DiskId,
    setup: Setup,
    raft_groups: Vec<Arc<RaftGroup<M>>>,
) {
    let hello = setup.hello(false);
    let mut logged = String::new();
    let mut was_held = None;
    // One round is not enough, because the order that other members remember may be the one that
    // these voters have just bootstrapped.
    let mut remembers = false;
    loop {
        let is_open = |raft_group: &&Arc<RaftGroup<M>>| {
            raft_group.with_metrics(|metrics| {
                metrics
                    .membership_config
                    .membership()
                    .nodes()
                    .next()
                    .is_none()
            })
        };
        let open: Vec<_> = raft_groups.iter().filter(is_open).collect();
        let Some(first) = open.first() else {
            return member.suspend_publishing(None);
        };
        let network = VoterNetwork {
            group: first.group,
            member: member.clone(),
            last_contact: Arc::new(LastContact::default()),
        };
        let mut disks: BTreeMap<DiskId, BasicNode> = [(own, BasicNode::new(member.name()))].into();
        let mut missing: BTreeSet<&str> = BTreeSet::new();
        let mut differing = None;
        let mut has_begun = false;
        for name in setup.voters.iter().filter(|voter| **voter != member.name()) {
            match network.call(name, ANY_DISK, &hello, HELLO_TIMEOUT).await {
                Ok(VoterResponse::Hello {
                    disk,
                    has_members,
                    setup: theirs,
                    ..
                }) => {
                    has_begun |= has_members;
                    if theirs != setup {
                        differing = Some(format!(
                            "{name} has voters={} and order_groups={}, but this member has {} and \
                             {}; use the same settings on all voters",
                            theirs.voters.join(","),
                            theirs.groups,
                            setup.voters.join(","),
                            setup.groups
                        ));
                    }
                    disks.insert(disk, BasicNode::new(name));
                }
                _ => _ = missing.insert(name),
            }
        }
        if !has_begun && missing.is_empty() && differing.is_none() {
            differing = other_voters(&network, &setup).await;
        }
        let mut held = None;
        let mut asks = false;
        let waits = if has_begun {
            "this voter is new, and is waiting for the other voters to add it".to_owned()
        } else if let Some(differing) = differing {
            differing
        } else if missing.is_empty() {
            let groups: Vec<_> = open.iter().map(|raft_group| raft_group.group).collect();
            let before = PastOrder::find(&member, &groups).await;
            asks = before == PastOrder::Unknown;
            if let PastOrder::Order { highest } = before
                && std::mem::replace(&mut remembers, true)
            {
                held = Some(match successors(&member, &setup).await {
                    Some(voters) => format!(
                        "the cluster's voters are now {voters}, so this member does not start a \
                         new log; set -voters={voters} and restart it"
                    ),
                    None => recovery_advice(highest),
                });
            }
            // One voter initializes Raft, and replicates the configuration to the others.
            if before == PastOrder::Nothing && setup.voters.first() == Some(&member.name()) {
                for raft_group in &open {
                    if let Err(error) = raft_group.raft.initialize(disks.clone()).await {
                        tracing::warn!(target: "thane::order", kind = "order_not_begun", "the voters could not bootstrap: {error}");
                    }
                }
            }
            String::new()
        } else {
            let missing: Vec<_> = missing.into_iter().collect();
            format!(
                "nothing can be ordered yet: waiting for {}; all voters must be running for the \
                 first start",
                missing.join(", ")
            )
        };
        if waits != logged && !waits.is_empty() {
            tracing::info!(target: "thane::order", kind = "order_waits", "{waits}");
        }
        if let Some(why) = held.as_ref().filter(|_| held != was_held) {
            tracing::error!(target: "thane::order", kind = "order_lost", "{why}");
        }
        was_held.clone_from(&held);
        member.suspend_publishing(held);
        logged = waits;
        tokio::time::sleep(if asks {
            PROBE_INTERVAL / 4
        } else {
            PROBE_INTERVAL
        })
        .await;
    }
}

/// Waits before the next attempt, reporting the problem in status responses in the meantime.
async fn explain_and_wait<M: Member>(member: &M, folder: &Path, groups: u32, problem: &str) {
    tracing::error!(target: "thane::order", kind = "order_voter_failed", "this voter is not taking part in ordering messages: {problem}; retrying in \
         {RETRY_DELAY:?}");
    let until = Instant::now() + RETRY_DELAY;
    let folder = folder.to_owned();
    let disk = member.offload(move || space(&folder)).await;

    let mut answering = JoinSet::new();
    for group in 0..groups.max(1) {
        let mut questions = member.serve(thane::topics::authority::service(group));
        let problem = Some(problem.to_owned());
        answering.spawn(boxed(async move {
            while let Ok(Some(IncomingCall { body, answer, .. })) =
                timeout_at(until, questions.recv()).await
            {
                let status = VoterStatus {
                    problem: problem.clone(),
                    disk,
                    ..VoterStatus::default()
                };
                let reply = match Question::decode(&body) {
                    Ok(Question::Status) => Answer::Status(Box::new(status)).encode(),
                    _ => Answer::Led(None).encode(),
                };
                answer(reply);
            }
        }));
    }
    tokio::time::sleep_until(until).await;
}
