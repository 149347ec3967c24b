//! Random histories of recoveries, rebuilds, drills, mistakes and absences, without packets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::history::{RECOVERIES_MAX, REFUSED_MAX};
use super::meeting::{Meeting, NewerWrites, Side};
use super::rules::{RULES, Refusal, Succession, Verdict};
use super::*;
use crate::util::rng::Rng;

/// Production's hosts. Those that vote after a rebuild are the seeds of every host.
const NAMES: [&str; 6] = ["a", "b", "c", "m", "n", "o"];
const SEEDS: usize = 3;
const PRODUCTION: usize = 0;
const HISTORIES: u64 = 64;
/// A bug must show within this many histories.
const HISTORIES_PER_BUG: u64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    None,
    NewerRestoreWins,
    FollowsStrangers,
    ForgetsRefusals,
    ForgetsRemovals,
    IgnoresWrites,
    KeepsAdoptions,
}

/// The release that runs a recovery, which decides what the new log says about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Release {
    Current,
    WithoutHistory,
    WithoutVoterName,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is independent")]
struct Host {
    name: String,
    log: ClusterLog,
    history: LogHistory,
    list: VoterList,
    /// The rank of the latest restore.
    restore: u32,
    /// The index of the last write in its Raft log.
    writes: u64,
    is_down: bool,
    /// Whether its voter has had no leader since its start.
    is_fresh: bool,
    /// Whether its voter waits for an operator.
    abstains: bool,
    side: bool,
    /// The realms whose data this host has.
    data: BTreeSet<usize>,
}

const fn entry(index: u64) -> EntryId {
    EntryId {
        term: 1,
        leader: 1,
        index,
    }
}

impl Host {
    fn is_voter(&self) -> bool {
        self.list.voters.contains(&self.name)
    }

    fn adopt(&mut self, log: LogId) {
        self.log.add_replaced(&[log]);
        self.history.add_adoption(log, self.log.id);
    }

    fn recover(&mut self, name: &str, release: Release, tie_break: u32) {
        let mut voter = std::mem::replace(&mut self.name, name.into());
        let mut tie_break = tie_break | 1;
        let standing = self.list.standing_of(&voter);
        self.history
            .add_recovery(self.log.id, voter.clone(), standing);
        let groups = vec![GroupCover {
            committed: entry(self.writes),
            last_write: entry(self.writes),
        }];
        self.history.add_cover(self.log.id, Cover { groups });
        if release != Release::Current {
            self.history = LogHistory::default();
        }
        if release == Release::WithoutVoterName {
            voter.clear();
            tie_break = 0;
        }
        let recoveries = self.log.id.recoveries + 1;
        self.log = self.log.clone().recovered(voter, recoveries, tie_break);
        self.list = changed(&self.list, vec![name.into()]);
    }
}

fn changed(list: &VoterList, mut voters: Vec<String>) -> VoterList {
    voters.sort();
    voters.dedup();
    list.clone().changed_to(voters)
}

struct History {
    rng: Rng,
    bug: Bug,
    hosts: Vec<Host>,
    /// The host with the log that the operator has last chosen for production.
    chosen: usize,
    /// Every log that production has had, and so may have a backup of.
    logs: Vec<ClusterLog>,
    births: u32,
    /// The index of production's last write.
    writes: u64,
    /// The positions of the rules that have decided a meeting.
    decisive: BTreeSet<usize>,
}

impl History {
    fn new(seed: u64, bug: Bug) -> Self {
        let mut history = Self {
            rng: Rng::new(seed.into()),
            bug,
            hosts: Vec::new(),
            chosen: 0,
            logs: Vec::new(),
            births: 0,
            writes: 1,
            decisive: BTreeSet::new(),
        };
        history.hosts = history.restored_cluster(PRODUCTION);
        history.choose(0);
        history
    }

    fn choose(&mut self, at: usize) {
        self.chosen = at;
        self.logs.push(self.hosts[at].log.clone());
    }

    /// Returns new hosts that have restored one of production's backups.
    fn restored_cluster(&mut self, realm: usize) -> Vec<Host> {
        self.births += 1;
        let mut log = ClusterLog {
            id: LogId::of_raft(self.births.into()),
            birth: self.births.into(),
            is_used: true,
            ..ClusterLog::default()
        };
        match self.logs.get(self.rng.below(self.logs.len() + 1)) {
            Some(saved) => log.add_replaced(&[&saved.replaces[..], &[saved.id]].concat()),
            None if self.logs.is_empty() => {}
            None => log.add_replaced(&[LogId::UNKNOWN]),
        }
        let voters = NAMES[..SEEDS].iter().map(ToString::to_string).collect();
        let list = changed(&VoterList::default(), voters);
        let host = |name: &&str| Host {
            name: name.to_string(),
            log: log.clone(),
            list: list.clone(),
            restore: self.births,
            writes: self.writes,
            data: [realm].into(),
            ..Host::default()
        };
        NAMES.iter().map(host).collect()
    }

    fn side(&self, host: &Host) -> Side {
        let is_reached =
            |it: &&Host| !it.is_down && it.side == host.side && it.log.id == host.log.id;
        let mut side = Side {
            name: host.name.clone(),
            log: host.log.clone(),
            history: host.history.clone(),
            voters: host.list.voters.clone(),
            running: self
                .hosts
                .iter()
                .filter(is_reached)
                .map(|it| it.name.clone())
                .collect(),
            lists_quorum: false,
            restore: host.restore,
            newer_writes: None,
        };
        side.lists_quorum = 2 * side.running_voters() > side.voters.len();
        side
    }

    fn meeting(&self, at: usize, peer: usize, is_sought: bool) -> Meeting {
        let own = self.side(&self.hosts[at]);
        let peer = self.side(&self.hosts[peer]);
        let list = &self.hosts[at].list;
        let configured_like = if own.log.is_used { at } else { self.chosen };
        Meeting {
            voter_list: (self.bug != Bug::ForgetsRemovals).then(|| list.clone()),
            configured_voters: self.hosts[configured_like].list.voters.clone(),
            is_sought: is_sought || self.bug == Bug::FollowsStrangers,
            lacks_raft_log: !self.hosts[at].is_voter(),
            own,
            peer,
            ..Meeting::default()
        }
    }

    /// Returns whether a host has the peer's log after it has decided, as the node does.
    fn decide(&mut self, at: usize, peer: usize, is_sought: bool) -> bool {
        let mut meeting = self.meeting(at, peer, is_sought);
        self.decisive
            .extend(RULES.iter().position(|rule| rule(&meeting).is_some()));
        if matches!(meeting.verdict(), Verdict::Follow(_)) && self.bug != Bug::IgnoresWrites {
            meeting.own.newer_writes = self.newer_writes(at, &meeting.peer);
        }
        self.hosts[at].abstains |= self.hosts[at].is_fresh && meeting.suspends_elections();
        let checked = meeting.clone().with_working(self.working_voters(&meeting));
        let is_stored = meeting.is_lasting_refusal() && checked.is_lasting_refusal();
        let is_newer = meeting.peer.log.id > meeting.own.log.id && meeting.is_stranded();
        let verdict = match self.bug {
            Bug::NewerRestoreWins if is_newer => Verdict::Follow(Succession::Replaced),
            _ if meeting.would_follow_without_quorum() => checked.verdict(),
            _ => meeting.verdict(),
        };

        let peer = self.hosts[peer].clone();
        let host = &mut self.hosts[at];
        match verdict {
            Verdict::Same => {
                host.log.merge(&peer.log);
                host.history.merge(&peer.history);
                if peer.list.version > host.list.version {
                    host.list = peer.list;
                }
            }
            Verdict::Follow(_) => {
                host.log = peer.log;
                host.history = peer.history;
                host.list = peer.list;
                host.restore = peer.restore;
                host.writes = peer.writes;
                host.abstains = false;
            }
            Verdict::Refuse(refusal) => {
                if is_stored && self.bug != Bug::ForgetsRefusals {
                    host.history.add_refusal(&peer.log);
                    if self.bug != Bug::KeepsAdoptions {
                        host.history = meeting.history_with_refusal();
                    }
                }
                host.log.is_copy |=
                    refusal == Refusal::PeerIsBehind && meeting.is_refused_by_source();
                return false;
            }
        }
        true
    }

    /// Returns the response of a host's voter to a move.
    fn newer_writes(&self, at: usize, peer: &Side) -> Option<NewerWrites> {
        let host = &self.hosts[at];
        let cover = peer.history.cover_of(host.log.id).unwrap_or_default();
        let has_newer = host.writes > 0 && !cover.includes(0, entry(host.writes));
        (has_newer && host.is_voter()).then_some(NewerWrites {
            than: peer.log.id,
            count: 1,
        })
    }

    /// A voter counts only if it runs, takes part in elections, and agrees on the voters.
    fn working_voters(&self, Meeting { own, .. }: &Meeting) -> Vec<String> {
        let works =
            |it: &&Host| it.log.id == own.log.id && it.list.voters == own.voters && !it.abstains;
        let names = self.hosts.iter().filter(works).map(|it| it.name.clone());
        let voters = names.filter(|name| own.has_voter(name) && own.running.contains(name));
        voters.collect()
    }

    fn dial(&mut self, from: usize, to: usize) {
        let [one, other] = [from, to].map(|at| &self.hosts[at]);
        if one.is_down || other.is_down || one.side != other.side {
            return;
        }
        let is_admitted = self.decide(to, from, false);
        if self.decide(from, to, to < SEEDS) || is_admitted {
            let data = &self.hosts[from].data | &self.hosts[to].data;
            self.hosts[from].data.clone_from(&data);
            self.hosts[to].data = data;
        }
    }

    /// Brings all of production's hosts together. The operator adopts those that a rebuild has left
    /// behind, but members must follow a recovery by themselves.
    fn gather(&mut self) {
        for host in &mut self.hosts[..NAMES.len()] {
            host.is_down = false;
            host.side = false;
        }
        let chosen = self.chosen;
        for at in 0..NAMES.len() {
            let id = self.hosts[at].log.id;
            if id.origin != self.hosts[chosen].log.id.origin {
                self.hosts[chosen].adopt(id);
            }
            self.decide(at, chosen, true);
            self.decide(chosen, at, false);
        }
        for at in 0..NAMES.len() {
            self.decide(at, chosen, true);
        }
    }

    /// Returns the positions of production's voters.
    fn voters(&self) -> Vec<usize> {
        let voters = &self.hosts[self.chosen].list.voters;
        let is_voter = |at: &usize| voters.contains(&self.hosts[*at].name);
        (0..NAMES.len()).filter(is_voter).collect()
    }

    /// Gathers production, and has it acknowledge a write.
    fn write(&mut self) {
        self.gather();
        self.writes += 1;
        for host in &mut self.hosts[..NAMES.len()] {
            host.writes = self.writes;
        }
    }

    /// Gathers production, and returns a copy of one of its voters.
    fn copy_voter(&mut self) -> Host {
        self.gather();
        let voters = &self.hosts[self.chosen].list.voters;
        let name = &voters[self.rng.below(voters.len())];
        let voter = self.hosts.iter().find(|host| host.name == *name).unwrap();
        Host {
            data: [self.hosts.len()].into(),
            ..voter.clone()
        }
    }

    /// The previous voters take part in a change, so they know of it.
    fn change_voters(&mut self, change: impl FnOnce(&mut Vec<String>)) {
        let chosen = self.hosts[self.chosen].clone();
        let mut voters = chosen.list.voters.clone();
        change(&mut voters);
        let list = changed(&chosen.list, voters);
        for host in &mut self.hosts[..NAMES.len()] {
            let takes_part = host.name == chosen.name || chosen.list.voters.contains(&host.name);
            if takes_part && host.log.id == chosen.log.id {
                host.list = list.clone();
            }
        }
    }

    /// Starts a host that meets production while production works.
    fn start_nearby(&mut self, host: Host) {
        // Without a tie break, an earlier mistake may have the same ID, and would pass for a voter.
        self.hosts.retain(|it| it.log.id != host.log.id);
        let at = self.hosts.len();
        self.hosts.push(host);
        self.dial(at, self.voters()[0]);
        self.gather();
    }

    fn recover(&mut self, at: usize) {
        let chosen = &self.hosts[self.chosen];
        let host = &self.hosts[at];
        let is_current = host.log.id == chosen.log.id && host.list == chosen.list;
        if is_current && host.list.voters.contains(&host.name) {
            self.hosts[at].recover(NAMES[at], Release::Current, self.rng.u32());
            self.hosts[at].is_down = false;
            self.choose(at);
        }
    }

    fn rebuild(&mut self) {
        // The old voters are lost, and each other member may be away.
        for (at, host) in self.restored_cluster(PRODUCTION).into_iter().enumerate() {
            let is_voter = |it: &Host| it.list.voters.contains(&host.name);
            if at < SEEDS || self.hosts[..NAMES.len()].iter().any(is_voter) || self.rng.unit() < 0.5
            {
                self.hosts[at] = host;
            }
        }
        self.choose(0);
        if self.hosts[0].log.lists(LogId::UNKNOWN) {
            // Such a backup may be of any cluster, so the members of a drill would follow it too.
            self.hosts.truncate(NAMES.len());
        }
    }

    /// Recovers a voter, and then recovers an older copy of the same voter in its place.
    fn return_to_older_copy(&mut self) {
        let mut copy = self.copy_voter();
        let at = NAMES.iter().position(|name| *name == copy.name).unwrap();
        self.recover(at);
        self.gather();
        copy.recover(NAMES[at], Release::Current, self.rng.u32());
        if self.rng.unit() < 0.5 {
            return self.start_nearby(copy);
        }
        copy.data = [PRODUCTION].into();
        self.hosts[at] = copy;
        self.choose(at);
        self.gather();
    }

    fn recover_copy(&mut self, release: Release) {
        let mut copy = self.copy_voter();
        for _ in 0..=self.rng.below(2) {
            copy.recover("copy", release, self.rng.u32());
        }
        self.start_nearby(copy);
    }

    /// Adopts a copy that production has never met, and lets it return once it has resigned.
    fn adopt_copy(&mut self) {
        let mut copy = self.copy_voter();
        copy.recover("copy", Release::Current, self.rng.u32());
        copy.data = [PRODUCTION].into();
        self.hosts[self.chosen].adopt(copy.log.id);
        self.gather();
        self.start_nearby(copy);

        let mut meeting = self.meeting(self.hosts.len() - 1, self.chosen, true);
        meeting.configured_voters.clone_from(&meeting.peer.voters);
        let is_back = meeting.verdict() == Verdict::Follow(Succession::Replaced);
        assert!(is_back || self.bug != Bug::None);
        self.hosts.pop();
    }

    fn recover_removed_voter(&mut self, release: Release) {
        let mut stale = self.copy_voter();
        let name = stale.name.clone();
        let successor = NAMES.iter().find(|it| **it != name).unwrap();
        self.change_voters(|voters| {
            voters.retain(|voter| *voter != name);
            voters.push(successor.to_string());
        });
        self.gather();

        stale.recover(&name, release, self.rng.u32());
        if release == Release::Current {
            return self.hosts.push(stale);
        }
        // Earlier releases have not recorded the removal either, so only a quorum can refuse.
        for host in &mut self.hosts[..NAMES.len()] {
            host.list.removals.clear();
        }
        self.start_nearby(stale);
    }

    /// Starts a recovered copy of a voter that has missed a write. Returns its position, and the original's.
    fn start_stale_copy(&mut self) -> (usize, usize) {
        self.change_voters_to_seeds();
        let mut copy = self.copy_voter();
        let original = NAMES.iter().position(|name| *name == copy.name).unwrap();
        self.write();
        copy.recover(NAMES[original], Release::Current, self.rng.u32());
        self.hosts.push(copy);
        (self.hosts.len() - 1, original)
    }

    fn change_voters_to_seeds(&mut self) {
        self.gather();
        self.change_voters(|voters| voters.extend(NAMES[..SEEDS].iter().map(ToString::to_string)));
    }

    /// Lets each voter that runs meet a host, which is the voter's seed.
    fn meet_voters(&mut self, host: usize) {
        for voter in self.voters() {
            if !self.hosts[voter].is_down {
                self.decide(voter, host, true);
            }
        }
    }

    /// Recovers a voter that is only cut off, and perhaps adopts production there. Once the others have
    /// met it, they restart one by one, and then all at once.
    fn restart_next_to_mistake(&mut self) {
        let (stale, original) = self.start_stale_copy();
        if self.rng.unit() < 0.5 {
            let production = self.hosts[self.chosen].log.id;
            self.hosts[stale].adopt(production);
        }
        self.hosts[original].is_down = true;
        self.meet_voters(stale);
        self.gather();
        for voter in self.voters() {
            self.hosts[original].is_down = true;
            self.hosts[voter].is_down = true;
            self.meet_voters(stale);
            self.hosts[voter].is_down = false;
        }
        self.restart_voters(stale, original);
        let abstains = self.hosts.iter().any(|it| it.abstains);
        assert!(
            !abstains || self.bug != Bug::None,
            "a refused log stops no voter"
        );
    }

    /// Starts production's voters one after the other, except for the original of a host that they meet.
    fn restart_voters(&mut self, host: usize, original: usize) {
        let voters = self.voters();
        for voter in &voters {
            self.hosts[*voter].is_down = true;
        }
        for voter in voters.iter().filter(|it| **it != original) {
            self.hosts[*voter].is_down = false;
            self.hosts[*voter].is_fresh = true;
            self.meet_voters(host);
        }
        for voter in voters {
            self.hosts[voter].is_fresh = false;
        }
    }

    /// Production restarts while a drill runs, which has recovered a copy, and may have restored a backup.
    fn restart_during_drill(&mut self) {
        let (drill, original) = self.start_stale_copy();
        let has_restored = self.rng.unit() < 0.5;
        if has_restored {
            let production = self.hosts[self.chosen].log.id;
            self.hosts[drill].log.add_replaced(&[production]);
        }
        self.restart_voters(drill, original);
        let abstains = self.hosts.iter().any(|it| it.abstains);
        assert!(abstains != has_restored || self.bug != Bug::None);

        self.hosts.pop();
        for host in &mut self.hosts {
            host.abstains = false;
        }
    }

    /// Recovers a voter that has missed a write, and has the operator give that write up on either side.
    fn give_up_write(&mut self) {
        let (stale, original) = self.start_stale_copy();
        let old = self.hosts[self.chosen].log.id;
        if self.rng.unit() < 0.5 {
            self.restart_voters(stale, original);
            self.hosts[stale].adopt(old);
        } else {
            for host in &mut self.hosts[..NAMES.len()] {
                host.is_down = host.name == NAMES[original];
            }
            self.meet_voters(stale);
            let recovered = self.hosts[stale].log.id;
            for host in &mut self.hosts[..NAMES.len()] {
                host.history.choices.surrendered_to = Some(recovered);
            }
        }
        self.hosts[original] = self.hosts.pop().unwrap();
        self.hosts[original].data = [PRODUCTION].into();
        self.writes -= 1;
        self.choose(original);
        self.gather();
    }

    /// Starts a member that was configured as its own voter, and has since been corrected.
    fn correct_settings(&mut self) {
        self.gather();
        self.births += 1;
        let mut host = Host {
            name: "new".into(),
            list: changed(&VoterList::default(), vec!["new".into()]),
            ..Host::default()
        };
        host.log.id = LogId::of_raft(self.births.into());
        self.start_nearby(host);
        let host = self.hosts.pop().unwrap();
        assert!(self.bug != Bug::None || host.log.id == self.hosts[self.chosen].log.id);
    }

    fn step(&mut self) {
        let at = self.rng.below(self.hosts.len());
        let member = at % NAMES.len();
        let releases = [
            Release::Current,
            Release::WithoutHistory,
            Release::WithoutVoterName,
        ];
        let release = releases[self.rng.below(releases.len())];
        match self.rng.below(28) {
            0 | 1 => self.recover(member),
            2 => self.rebuild(),
            3 => {
                let drill = self.restored_cluster(self.hosts.len());
                self.hosts.extend(drill.into_iter().take(SEEDS + 1));
            }
            4 | 5 if self.hosts[member].log.id == self.hosts[self.chosen].log.id => {
                self.change_voters(|voters| voters.push(NAMES[member].into()));
            }
            6 => self.return_to_older_copy(),
            7 => self.recover_copy(release),
            8 => self.recover_removed_voter(release),
            9 => self.correct_settings(),
            10 => self.adopt_copy(),
            11 => self.write(),
            12 => self.restart_next_to_mistake(),
            13 => self.restart_during_drill(),
            14 => self.give_up_write(),
            15..=19 => self.hosts[at].side ^= true,
            _ => self.hosts[at].is_down ^= true,
        }
        for _ in 0..20 {
            let [from, to] = [0; 2].map(|_| self.rng.below(self.hosts.len()));
            self.dial(from, to);
        }
    }

    /// Returns whether production has kept its writes and only its own data, and has all its members
    /// in the end.
    fn stays_whole(&mut self) -> bool {
        for _ in 0..40 {
            self.step();
            let is_harmed = |it: &Host| {
                let is_current = it.log.id == self.hosts[self.chosen].log.id;
                it.data.len() > 1 || is_current && it.is_voter() && it.writes != self.writes
            };
            if self.hosts[..NAMES.len()].iter().any(is_harmed) {
                return false;
            }
        }
        self.gather();
        let current = self.logs[self.logs.len() - 1].id;
        self.hosts[..NAMES.len()]
            .iter()
            .all(|it| it.log.id == current)
    }
}

#[test]
fn production_takes_no_foreign_data_and_adoption_lets_every_member_return() {
    let mut decisive = BTreeSet::new();
    for seed in 0..HISTORIES {
        let mut history = History::new(seed, Bug::None);
        assert!(history.stays_whole(), "seed {seed}");
        decisive.append(&mut history.decisive);
    }
    assert_eq!(
        decisive,
        (0..RULES.len()).collect(),
        "every rule is reached"
    );
}

#[test]
fn the_histories_catch_planted_bugs() {
    for bug in [
        Bug::NewerRestoreWins,
        Bug::FollowsStrangers,
        Bug::ForgetsRefusals,
        Bug::ForgetsRemovals,
        Bug::IgnoresWrites,
        Bug::KeepsAdoptions,
    ] {
        let is_caught = (0..HISTORIES_PER_BUG).any(|seed| !History::new(seed, bug).stays_whole());
        assert!(is_caught, "{bug:?}");
    }
}

/// Returns the meeting of voter a with a copy of c, while all hosts run.
fn meeting_with_copy() -> Meeting {
    let mut history = History::new(0, Bug::None);
    let mut copy = history.hosts[2].clone();
    copy.recover("copy", Release::Current, 1);
    history.hosts.push(copy);
    history.meeting(0, NAMES.len(), false)
}

#[test]
fn a_refusal_lasts_only_if_the_original_and_a_quorum_respond() {
    for (responded, is_lasting) in [("abc", true), ("ac", true), ("ab", false), ("c", false)] {
        let voters = responded.chars().map(String::from).collect();
        let meeting = meeting_with_copy().with_working(voters);
        assert_eq!(meeting.is_lasting_refusal(), is_lasting, "{responded}");
    }
}

#[test]
fn a_voter_without_its_raft_log_follows_its_own_recovery_unless_it_is_being_repaired() {
    let follows = Verdict::Follow(Succession::Recovered);
    let refuses = Verdict::Refuse(Refusal::OriginalRuns);
    for (case, lacks_raft_log, running, peer, expected) in [
        ("an older image", true, "c", "copy", follows),
        ("an image with its log", false, "c", "copy", refuses),
        ("a repair among a quorum", true, "abc", "copy", refuses),
        ("a namesake", true, "c", "c", refuses),
    ] {
        let running = running.chars().map(String::from).collect();
        let mut meeting = meeting_with_copy().with_working(running);
        meeting.own.name = "c".into();
        meeting.peer.name = peer.into();
        meeting.lacks_raft_log = lacks_raft_log;
        assert_eq!(meeting.verdict(), expected, "{case}");
    }
}

#[test]
fn an_adopted_recovery_does_not_win_by_losing_its_tie_break() {
    let mut meeting = meeting_with_copy();
    meeting.own.log.add_replaced(&[meeting.peer.log.id]);
    meeting.peer.log = meeting.own.log.clone().recovered(String::new(), 1, 0);
    assert_eq!(meeting.verdict(), Verdict::Refuse(Refusal::AdoptedHere));

    // Voters that have lost their disks and start over count as a real recovery.
    meeting.peer.log.birth += 1;
    meeting.peer.history = LogHistory::default();
    assert_eq!(meeting.verdict(), Verdict::Follow(Succession::Recovered));
}

fn recovered_log(tie_break: u32) -> ClusterLog {
    ClusterLog::default().recovered("a".into(), 1, tie_break)
}

#[test]
fn a_full_history_drops_its_oldest_entries_on_every_member() {
    let mut one = LogHistory::default();
    one.add_refusal(&recovered_log(u32::MAX));
    let mut other = one.clone();
    for tie_break in 1..=REFUSED_MAX.max(RECOVERIES_MAX + 1) as u32 {
        let log = recovered_log(tie_break);
        one.add_refusal(&log);
        one.add_recovery(log.id, "a".into(), Standing::Unknown);
    }

    let outdated = other.clone();
    other.merge(&one);
    one.merge(&outdated);
    assert_eq!(one, other);
    let refuses = |tie_break| one.refuses(&recovered_log(tie_break), &LogHistory::default());
    assert!(refuses(1) && !refuses(u32::MAX));
    assert_eq!(one.recovery_of(recovered_log(1).id), None);
    assert_eq!(wire::decode(&wire::encode(&one).into()), Ok(other));
}

#[test]
fn the_first_row_opens() {
    let row: LogRow = wire::decode(&Bytes::from_static(
        b"\x93\x07\x01\x2a\x07\xa1a\xc3\xc2\x91\x93\x05\x00\x00\x07",
    ))
    .unwrap();
    assert_eq!("000000000007-1-2a".parse(), Ok(row.log.id));
    assert_eq!(row.log.replaces, [LogId::of_raft(5)]);
    assert!("7-1-2a".parse::<LogId>().is_err());
}

#[test]
fn the_first_history_row_opens_only_for_its_own_log() {
    const FIRST: &[u8] =
        b"\x93\x00\x01\x2a\x92\x91\x93\x00\x00\x00\xa1a\x01\x03\x91\x01\x93\x00\x01\x09\x00";
    let mut history = LogHistory::default();
    history.add_recovery(LogId::default(), "a".into(), Standing::Listed(3));
    history.add_refusal(&recovered_log(9));
    let log = recovered_log(42).id;
    assert_eq!(wire::encode(&HistoryRow::new(log, history.clone())), FIRST);

    let row: HistoryRow = wire::decode(&Bytes::from_static(FIRST)).unwrap();
    assert_eq!(row.clone().into_history_of(recovered_log(43).id), None);
    assert_eq!(row.into_history_of(log), Some(history));
}

#[test]
fn the_first_history_row_with_covers_and_choices_opens() {
    const FIRST: &[u8] =
        b"\x93\x00\x01\x2a\x94\x90\x90\x91\x93\x00\x00\x00\x91\x96\x01\x01\x04\x01\x01\x05\
        \x93\x91\x92\x93\x00\x00\x00\x92\x01\x2a\x90\xc0";
    let log = recovered_log(42).id;
    let mut history = LogHistory::default();
    let groups = vec![GroupCover {
        committed: entry(4),
        last_write: entry(5),
    }];
    history.add_cover(LogId::default(), Cover { groups });
    history.add_adoption(LogId::default(), log);
    assert_eq!(wire::encode(&HistoryRow::new(log, history.clone())), FIRST);

    let row: HistoryRow = wire::decode(&Bytes::from_static(FIRST)).unwrap();
    assert_eq!(row.into_history_of(log), Some(history));
}
