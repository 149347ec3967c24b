//! One seed of the sweep.

use super::{
    faults::Faults,
    procedures::{Procedure, Sequel},
    recoveries,
};
use crate::{
    cluster::{Cluster, Plan, persist},
    log::STORY,
    world::World,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt::Display,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};
use thane_sim::SimRng;
use tokio::{sync::Mutex, time::sleep};
use xtask_workload::{
    agents::Agent,
    checks::Check,
    claims::Claims,
    durability::{self, Durability, Kind},
    history::History,
    leases::Leases,
    ledger::Ledger,
    name,
    trees::Trees,
    voters::{VOTERS, leader_among, status},
    workload::{Setup, Workload},
};

/// Three voters, a host that can replace one of them, and an ordinary member.
pub(super) const AGENTS: usize = 5;
pub(super) const SPARE: usize = VOTERS;
pub(super) const MEMBER: usize = VOTERS + 1;

/// Maximum time that a client may go without progress once all faults are repaired. Overlapping
/// faults can also keep a holder's renewals away for about this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(90);
/// The faults last at least this long, even if the operator has finished.
const FAULTS_MIN: Duration = Duration::from_secs(40);
/// The pause between two requests of a client, which sets most of a run's CPU time.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause between two items of a writer. At this rate, no partition lasts for 512 events.
const ITEM_PAUSE: Duration = Duration::from_secs(3);
const ROUND_PAUSE: Duration = Duration::from_secs(4);
/// The clients' default.
const LEASE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Report {
    /// The faults and commands, with their times.
    pub(super) story: Vec<String>,
    pub(super) history: String,
    pub(super) violations: Vec<String>,
    /// How often each fault and procedure occurred, and how much each check has examined.
    pub(super) counts: BTreeMap<String, usize>,
    /// A hash of the story, the history and each machine's usage.
    pub(super) digest: u64,
    pub(super) elapsed: Duration,
}

impl Report {
    /// Adds a line to the story.
    pub(super) fn tell(&mut self, world: &World, event: impl Display) {
        tracing::info!(target: STORY, "{event}");
        let seconds = world.elapsed().as_secs_f64();
        self.story.push(format!("{seconds:8.3} s  {event}"));
    }

    pub(super) fn finish(mut self, world: &World, cluster: &Cluster) -> Self {
        self.elapsed = world.elapsed();
        let mut hasher = DefaultHasher::new();
        (&self.story, &self.history).hash(&mut hasher);
        for host in 0..cluster.size() {
            format!("{:?}", cluster.usage(host)).hash(&mut hasher);
        }
        self.digest = hasher.finish();
        self
    }
}

/// The state that the faults and the operator share.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) seed: u64,
    world: World,
    pub(super) cluster: Arc<Cluster>,
    pub(super) agents: Vec<Agent>,
    pub(super) durability: Durability,
    /// A fault or procedure that stops an agent holds its claim until the agent runs again.
    pub(super) processes: [Mutex<()>; AGENTS],
    /// The voters that the operator expects.
    pub(super) voters: RefCell<Vec<usize>>,
    report: RefCell<Report>,
}

pub(super) async fn seed(world: World, seed: u64) -> Result<Report> {
    let plan = Plan {
        spares: 1,
        ..Plan::of((0..AGENTS).map(name))
    };
    let cluster = Cluster::init(&world, &plan)?;
    let agents = Agent::all(&cluster, AGENTS);
    let run = Run {
        seed,
        durability: Durability::new(&agents, world.start),
        world,
        agents,
        cluster,
        processes: Default::default(),
        voters: RefCell::new((0..VOTERS).collect()),
        report: RefCell::default(),
    };
    let result = run.exercise().await;

    let mut report = run.report.take();
    report
        .violations
        .extend(result.err().map(|error| format!("{error:#}")));
    Ok(report.finish(&run.world, &run.cluster))
}

impl Run {
    async fn exercise(&self) -> Result<()> {
        let faults = Faults::new(self);
        self.cluster.boot(AGENTS).await?;
        self.settle().await?;
        durability::prove_check(&[0, MEMBER].map(|host| self.cluster.agent(host))).await?;
        self.durability.start(ITEM_PAUSE).await?;
        let mut ledger = Ledger::start(&self.agents, 2 * PAUSE).await?;
        let workload = Workload::start(Setup {
            processes: None,
            agents: self.agents.clone(),
            prefix: "sweep".to_owned(),
            patience: PATIENCE,
            pause: PAUSE,
            round_pause: ROUND_PAUSE,
            lease: LEASE,
            bug: None,
        })
        .await?;
        let leases = Leases::start(&self.agents, self.world.start);
        let claims = Claims::start(&self.agents);
        let trees = Trees::start(&self.agents, self.seed, self.world.start);
        self.tell("the clients start, and the history's times count from here");

        let procedure = Procedure::for_seed(self.seed);
        self.count(format!("procedure: {procedure:?}"), 1);
        if procedure == Procedure::Recover {
            ledger.allow_jumps();
        }
        let mut rng = SimRng::new(self.seed, "operator", 0);
        let operator = async {
            sleep(rng.span(Duration::ZERO, FAULTS_MIN / 2)).await;
            Box::pin(procedure.perform(self, &faults, &mut rng)).await
        };
        let operator = async { tokio::join!(operator, sleep(FAULTS_MIN)).0 };
        let outcome = async {
            let sequel = faults.during(Some(&workload), operator).await?;
            self.observe_recovery(&workload).await?;
            anyhow::Ok(sequel)
        };
        let outcome = outcome.await;
        self.add_findings(
            "checked: a session lasts for its lease (renewals)",
            leases.finish(),
        );
        self.add_findings("checked: a write is applied at most once", claims.finish());
        self.add_findings("checked: a listing shows the current tree", trees.finish());
        let history = workload.finish().await;
        self.check(&history);
        let sequel = outcome?;

        let messages = ledger.finish(PATIENCE).await;
        self.add_findings("checked: totally ordered messages", messages);
        match sequel {
            None => {}
            Some(Sequel::Restore(backup)) => {
                self.audit_everything().await?;
                faults.during(None, backup.restore(self)).await?;
                self.settle().await?;
                backup.verify(self, &history).await?;
            }
            Some(Sequel::OutdatedRecovery(log)) => {
                let recovery = recoveries::recover_outdated(self, &faults, log, &mut rng);
                faults.during(None, Box::pin(recovery)).await?;
            }
        }
        self.audit_everything().await?;
        (0..AGENTS).try_for_each(|host| self.cluster.ensure_running(host))
    }

    fn add_findings(&self, name: &str, (examined, violations): (usize, Vec<String>)) {
        self.count(name, examined);
        self.report.borrow_mut().violations.extend(violations);
    }

    async fn audit_everything(&self) -> Result<()> {
        self.durability.stop_writing();
        self.audit(&Kind::ALL, &self.agents, PATIENCE).await
    }

    /// Fails unless these agents get all that has been acknowledged so far, and was not given up.
    pub(super) async fn audit(
        &self,
        kinds: &[Kind],
        agents: &[Agent],
        patience: Duration,
    ) -> Result<()> {
        let claim = durability::CLAIM;
        let waivers = self.cluster.waivers();
        let audit = self
            .durability
            .audit(kinds, agents, &waivers, patience)
            .await;
        for (kind, count) in audit.examined {
            self.count(format!("checked: {claim} ({kind})"), count);
        }
        let violations: Vec<_> = audit.losses.into_values().chain(audit.errors).collect();
        for violation in &violations {
            self.tell(violation);
        }
        ensure!(
            violations.is_empty(),
            "expected that {claim}, but {}",
            violations.join(". Also, ")
        );
        Ok(())
    }

    /// Waits until the cluster is whole again, and every client has made progress.
    async fn observe_recovery(&self, workload: &Workload) -> Result<()> {
        let everyone = workload.agent_numbers();
        let label = "after the faults".to_owned();
        workload
            .observe(label, &everyone, &everyone, Duration::ZERO)
            .await;
        self.cluster.wait_until_whole(AGENTS).await?;
        self.settle().await?;
        let version = workload.announce(&everyone).await;
        workload.wait_for_watchers(version).await;
        Ok(())
    }

    fn check(&self, history: &History) {
        for check in Check::ALL {
            let (count, unit) = check.examined(history);
            self.count(format!("checked: {} ({unit})", check.claim()), count);
            let violations = check.violations(history, PATIENCE);
            let described = violations
                .into_iter()
                .map(|violation| format!("expected that {}, but {violation}", check.claim()));
            self.report.borrow_mut().violations.extend(described);
        }
        self.report.borrow_mut().history = history.to_string();
    }

    /// Waits until exactly the expected voters work, and have caught up.
    pub(super) async fn settle(&self) -> Result<()> {
        persist("the voters have caught up", || self.leader())
            .await
            .map(drop)
    }

    /// The leader, if exactly the expected voters work and have caught up.
    pub(super) async fn leader(&self) -> Result<usize> {
        let voters = self.voters.borrow().clone();
        let status = status(&self.agents[voters[0]]).await?;
        leader_among(&status, &voters).with_context(|| {
            let states = status
                .iter()
                .map(|it| format!("{} {} {} {}", it.member, it.state, it.behind, it.problem));
            format!("the voters are: {}", states.collect::<Vec<_>>().join("; "))
        })
    }

    /// Adds a line to the story.
    pub(super) fn tell(&self, event: impl Display) {
        self.report.borrow_mut().tell(&self.world, event);
    }

    pub(super) fn count(&self, name: impl Into<String>, count: usize) {
        let counts = &mut self.report.borrow_mut().counts;
        *counts.entry(name.into()).or_default() += count;
    }
}
