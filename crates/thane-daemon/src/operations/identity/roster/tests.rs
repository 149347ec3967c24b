//! The rules of the roster, and a simulation of agents that copy it.

use std::collections::BTreeSet;
use std::time::SystemTime;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use thane::access::OperatorKey;
use thane::identity::{Grant, Role};

use super::state::{Cursor, HOURS_MAX, PAGE_MAX, PEERS};
use super::*;

#[test]
fn only_a_ban_a_new_key_or_a_short_lived_token_removes_a_member() {
    let operator = OperatorKey::generate().unwrap();
    let now = SystemTime::now();
    let [laptops, jobs] = [false, true].map(|is_short_lived| {
        operator
            .join_token(
                &Grant::new("*", Role::Member)
                    .unwrap()
                    .short_lived(is_short_lived),
                now,
            )
            .unwrap()
    });
    let known = Snapshot::new(
        vec![operator.public_key()],
        vec![laptops.record().clone(), jobs.record().clone()],
    );
    let member = |name: &str, key, token| Admitted::new(name.to_owned(), [key; 32], token);
    let members = [
        ("away", 1, &laptops),
        ("stolen", 2, &laptops),
        ("wiped", 3, &laptops),
        ("job", 4, &jobs),
    ];
    let members = members.map(|(name, key, token)| member(name, key, token.id()));
    let keys = |saved: Option<Vec<Entry>>| {
        saved
            .unwrap()
            .iter()
            .map(|it| it.member.key[0])
            .collect::<Vec<_>>()
    };

    let roster = Roster::default();
    let mut state = lock(&roster.0);
    state.apply(known.records());
    assert_eq!(
        keys(state.update(members.clone().map(|it| (it, Status::Alive)).into(), 0)),
        [1, 2, 3, 4]
    );
    assert_eq!(state.update(Vec::new(), HOURS_MAX), None);
    assert_eq!(keys(state.update(Vec::new(), 10 * 365 * 24)), [1, 2, 3]);

    let ban = operator
        .revoke_member(&known, &[2; 32], "stolen", now)
        .unwrap();
    let known = Snapshot::new(Vec::new(), [known.records(), &[ban]].concat());
    state.apply(known.records());
    assert_eq!(
        keys(state.update(vec![(member("wiped", 5, laptops.id()), Status::Alive)], 0)),
        [1, 5]
    );
    drop(state);
    roster.import(members.to_vec(), &known);
    assert_eq!(
        roster.lasting(),
        [
            member("away", 1, laptops.id()),
            member("wiped", 5, laptops.id())
        ]
    );
}

const AGENTS: usize = 6;
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Agent {
    state: State,
    disk: Vec<Entry>,
    next_copy: Duration,
    /// The agent's side of a partition.
    side: bool,
}

struct World {
    rng: StdRng,
    now: Duration,
    agents: [Agent; AGENTS],
    known: Snapshot,
    /// The probability that a call or a disk write fails.
    loss: f64,
}

impl World {
    fn hour(&self) -> u64 {
        self.now.as_secs() / HOUR.as_secs()
    }

    fn show(&mut self, agent: usize, members: &[Admitted]) {
        let hour = self.hour();
        let agent = &mut self.agents[agent];
        agent.state.apply(self.known.records());
        let listed = members.iter().map(|it| (it.clone(), Status::Alive));
        match agent.state.update(listed.collect(), hour) {
            Some(_) if self.rng.random_bool(self.loss) => agent.state.save_failed(),
            Some(entries) => agent.disk = entries,
            None => {}
        }
    }

    fn copy(&mut self, from: usize, to: usize) {
        let hour = self.hour();
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next.filter(|_| !self.rng.random_bool(self.loss)) {
            let request = self.agents[to].state.request(cursor);
            let page = self.agents[from].state.respond(&request);
            next = self.agents[to]
                .state
                .receive(cursor, page, self.known.records(), hour);
        }
    }

    fn run(&mut self, hours: u32) {
        for _ in 0..hours {
            self.now += HOUR;
            for at in 0..AGENTS {
                if self.agents[at].next_copy <= self.now {
                    let side = self.agents[at].side;
                    let reachable =
                        (0..AGENTS).filter(|it| *it != at && self.agents[*it].side == side);
                    let peers = reachable.sample(&mut self.rng, PEERS);
                    for peer in &peers {
                        self.copy(*peer, at);
                    }
                    let agent = &mut self.agents[at];
                    agent.next_copy = self.now + agent.state.end_round(!peers.is_empty());
                }
                self.show(at, &[]);
            }
        }
    }
}

/// Each member is seen by one agent only, and every agent loses its disk in turn.
#[test]
fn the_roster_outlives_every_agent_and_revoked_members_do_not_return() {
    let operator = OperatorKey::generate().unwrap();
    let now = SystemTime::now();
    let grant = Grant::new("*", Role::Member).unwrap();
    let token = operator.join_token(&grant, now).unwrap();
    for seed in 0..20 {
        let mut world = World {
            rng: StdRng::seed_from_u64(seed),
            now: Duration::ZERO,
            agents: Default::default(),
            known: Snapshot::new(vec![operator.public_key()], vec![token.record().clone()]),
            loss: 0.0,
        };
        let mut expected = BTreeSet::new();
        for wiped in 0..AGENTS {
            world.loss = 0.3;
            world.agents[wiped].disk.clear();
            for agent in &mut world.agents {
                agent.state = State::restore(agent.disk.clone());
                agent.side = world.rng.random();
            }
            let count = if seed == 0 { PAGE_MAX / 4 } else { 3 };
            let admit =
                |it| Admitted::new(format!("m{wiped}-{it}"), world.rng.random(), token.id());
            let members: Vec<_> = (0..count).map(admit).collect();
            let witness = world.rng.random_range(0..AGENTS);
            world.show(witness, &members);
            world.run(2);

            let (stolen, kept) = members.split_first().unwrap();
            expected.extend(kept.iter().map(|it| it.key));
            let ban = operator.revoke_member(&world.known, &stolen.key, &stolen.name, now);
            let records = [world.known.records(), &[ban.unwrap()]].concat();
            world.known = Snapshot::new(vec![operator.public_key()], records);
            world.loss = 0.0;
            for agent in &mut world.agents {
                agent.side = false;
            }
            world.run(5);
            for agent in &world.agents {
                let saved = agent.disk.iter().map(|it| it.member.key).collect_set();
                assert_eq!(saved, expected, "seed {seed}, round {wiped}");
            }
        }
    }
}
