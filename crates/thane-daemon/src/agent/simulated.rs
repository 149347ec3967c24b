//! An agent on a test network, which shares its process and its runtime with other agents.
//!
//! It has the same settings, servers and life cycle as a real one. Only the parts that belong to a
//! process stay out: standard output, signal handlers, the DNS server, and the subscriber that turns
//! `tracing` events into its log.

use anyhow::anyhow;
use thane::testing::Network;
use thane_term::exit::Exit;
use thane_term::goflags::Parsed;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet, spawn_local};

use super::settings::{Place, Settings};
use super::signals::{Caught, Held, Signals};
use super::start::start;
use super::supervise::Supervisor;
use super::validation::node_name;
use crate::logging::{Console, Log, LogLevel};
use crate::machine::Machine;
use crate::metrics::Metrics;

/// A running agent. Its clients reach it with [`Network::connect`], on the ports of its settings.
#[derive(Debug)]
pub struct SimulatedAgent {
    network: Network,
    name: String,
    signals: mpsc::UnboundedSender<Caught>,
    process: JoinHandle<anyhow::Result<Exit>>,
}

impl SimulatedAgent {
    /// Starts an agent with the arguments of `thane agent`, on the machine that has its node name.
    /// Call it inside a [`LocalSet`](tokio::task::LocalSet).
    pub async fn start(network: &Network, arguments: &[String]) -> anyhow::Result<Self> {
        let flags = super::flags().parse(arguments);
        let flags = flags.map_err(|mistake| anyhow!("{mistake}"))?;
        let mut settings = Settings::read(&flags)?;
        settings.serving.dns_addrs.clear();
        let name = node_name(&settings);
        network.add(&name);
        let place = Place {
            machine: Machine::on(network, &name),
            ..settings.place().await?
        };

        let (signals, received) = mpsc::unbounded_channel();
        let (report_start, started) = oneshot::channel();
        let life = run(flags, settings, place, received, report_start);
        let process = spawn_local(Box::pin(life));
        if started.await.is_err() {
            let exit = process.await??;
            return Err(anyhow!("the agent exited with {exit:?} while it started"));
        }
        Ok(Self {
            network: network.clone(),
            name,
            signals,
            process,
        })
    }

    pub fn has_exited(&self) -> bool {
        self.process.is_finished()
    }

    /// Like SIGINT: makes the agent leave the cluster, and waits until it has exited.
    pub async fn interrupt(self) -> anyhow::Result<Exit> {
        self.signal(Caught::Interrupt).await
    }

    /// Like SIGTERM, which a service manager sends: waits until the agent has exited.
    pub async fn terminate(self) -> anyhow::Result<Exit> {
        self.signal(Caught::Terminated).await
    }

    /// Like SIGKILL: the agent sends nothing more, and its connections close.
    pub async fn kill(self) {
        self.process.abort();
        self.network.crash(&self.name).await;
        // It was canceled, or had exited by itself.
        _ = self.process.await;
    }

    async fn signal(self, caught: Caught) -> anyhow::Result<Exit> {
        // This fails only if the agent has exited already.
        _ = self.signals.send(caught);
        let exit = self.process.await?;
        // The end of a process also ends the writes that its disk has not finished.
        self.network.crash(&self.name).await;
        exit
    }
}

async fn run(
    flags: Parsed,
    settings: Settings,
    place: Place,
    signals: mpsc::UnboundedReceiver<Caught>,
    report_start: oneshot::Sender<()>,
) -> anyhow::Result<Exit> {
    let console = Console::discarding();
    let log = Log::new(LogLevel::parse(&settings.log_level)?, console.clone());
    let mut sinks = JoinSet::new();
    let metrics = Metrics::start(&settings.metrics, &mut sinks).await?;
    let running = Box::pin(start(&console, &log, &metrics, &settings, &place)).await?;
    metrics.watch(&running.agent.node, &mut sinks);
    // The caller may have stopped waiting.
    _ = report_start.send(());

    let supervisor = Supervisor::new(&console, &log, &flags, &settings, running);
    let signals = Held::All(Signals::Simulated(signals));
    Ok(supervisor.run(signals).await)
}
