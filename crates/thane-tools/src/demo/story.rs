//! The steps of the story, and the condition that completes each.

use std::io;
use std::process::ExitStatus;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use thane_api::client::{Client, RpcError};
use thane_api::doctor::WireForm as _;
use thane_api::doctor::diagnosis::Diagnosis;
use thane_term::browser;
use thane_wire::rpc::{Diagnose, EventName};
use thiserror::Error;

use super::ports;
use super::process::{AgentProcess, Scratch};
use super::show::{REDRAW_EVERY, Show};
use super::stage::{ASH, BIRCH, CEDAR};
use super::watch::{self, News};
use super::world::{Happening, Plan, Sight, World};
use thane_term::format::shell_word;

/// Names and tags of the agents.
const CAST: [(&str, &[(&str, &str)]); 3] = [
    ("ash", &[("role", "web")]),
    ("birch", &[("role", "web")]),
    ("cedar", &[("role", "db")]),
];

/// An observer, and the member that it observes.
type Pair = (usize, usize);

/// Each other agent as an observer of cedar.
const OF_CEDAR: [Pair; 2] = [(ASH, CEDAR), (BIRCH, CEDAR)];

/// The user event that is sent.
const EVENT: (&str, &str) = ("deploy", "v1.2.3");

/// The pause after each step, if it can be watched in a browser.
const PAGE_PAUSE: Duration = Duration::from_secs(6);

/// How often to poll for conditions that send no notification, such as the exit of a process.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The steps, each with a time limit that allows for a busy machine.
const STEPS: [(&str, Duration); 8] = [
    ("started", Duration::from_secs(20)),
    ("joined", Duration::from_secs(20)),
    ("observed", Duration::from_secs(20)),
    ("stopped", Duration::from_secs(20)),
    ("failed", Duration::from_secs(40)),
    ("back", Duration::from_secs(30)),
    ("event", Duration::from_secs(30)),
    ("left", Duration::from_secs(40)),
];

/// The reason why the story ended early.
#[derive(Debug, Error)]
pub(super) enum Problem {
    /// A step did not complete in time.
    #[error("step '{step}' did not complete within {} seconds: {missing}", .limit.as_secs())]
    TooLate {
        /// The step's name.
        step: &'static str,
        /// The step's time limit.
        limit: Duration,
        /// The condition that was not met.
        missing: String,
    },
    /// An agent exited unexpectedly.
    #[error("{agent} exited unexpectedly ({status})")]
    Ended {
        /// The agent's name.
        agent: &'static str,
        /// The agent's exit status.
        status: ExitStatus,
    },
    /// An agent left the cluster but exited with a nonzero status.
    #[error("{agent} left the cluster, but exited with an error ({status})")]
    BadExit {
        /// The agent's name.
        agent: &'static str,
        /// The agent's exit status.
        status: ExitStatus,
    },
    /// A request to an agent failed.
    #[error("{agent} failed to {what}: {why}")]
    Refused {
        /// The agent's name.
        agent: &'static str,
        /// The requested action.
        what: &'static str,
        /// The agent's error message.
        why: String,
    },
    /// A system call failed.
    #[error("cannot {what}: {source}")]
    System {
        /// The failed action.
        what: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The user interrupted the demo.
    #[error("interrupted")]
    Interrupted,
    /// Standard output is closed.
    #[error("standard output is closed: {0}")]
    Output(#[from] io::Error),
}

/// The cluster that `--keep` leaves behind.
#[derive(Debug)]
pub(super) struct LeftRunning {
    agents: Vec<(Plan, AgentProcess)>,
}

impl LeftRunning {
    /// Returns commands that the user can copy to work with the running cluster.
    pub(super) fn instructions(&self, scratch: &Scratch) -> String {
        let program =
            std::env::current_exe().map_or_else(|_| "thane".to_owned(), |path| shell_word(&path));
        let command = |agent: usize, name: &str, rest: &str| {
            format!(
                "  {program} {name} -rpc-addr={}{rest}",
                self.agents[agent].0.rpc_address()
            )
        };
        let mut lines = vec![
            String::new(),
            "The three agents are still running:".to_owned(),
            String::new(),
        ];
        lines.extend(self.agents.iter().map(|(plan, process)| {
            let gossip = plan.gossip_address();
            let rpc = plan.rpc_address();
            format!(
                "  {:6}  process {:7}  gossip {gossip:15}  RPC {rpc}",
                plan.name,
                process.id()
            )
        }));
        lines.push(format!("  logs in {}", scratch.path().display()));
        lines.extend([String::new(), "Things to try:".to_owned(), String::new()]);
        lines.extend([
            command(ASH, "members", ""),
            command(BIRCH, "monitor", ""),
            command(ASH, "event", " deploy v2"),
            command(CEDAR, "tags", " -set version=2"),
            command(CEDAR, "info", ""),
            format!(
                "  kill -9 {}    # then list the members again",
                self.agents[CEDAR].1.id()
            ),
        ]);
        lines.extend([
            String::new(),
            "To stop the cluster:".to_owned(),
            String::new(),
        ]);
        lines.extend([CEDAR, BIRCH, ASH].map(|agent| command(agent, "leave", "")));
        lines.push(format!("  rm -r {}", shell_word(scratch.path())));
        lines.join("\n")
    }

    /// Lets the agents outlive the demo.
    pub(super) fn release(self) {
        for (_, process) in self.agents {
            process.release();
        }
    }
}

/// A step's unmet condition, or `None` once the step is complete.
type Missing = Option<String>;

/// Drives the story: runs the agents, follows their reports, and waits for each step.
pub(super) struct Story<'a> {
    world: World,
    show: &'a mut Show,
    scratch: &'a Scratch,
    /// The agents that should be running.
    processes: [Option<AgentProcess>; CAST.len()],
    news: Receiver<News>,
    sender: Sender<News>,
    requests: u32,
    /// The address at which the first agent serves the web UI, if it does.
    page: Option<String>,
}

impl<'a> Story<'a> {
    /// Runs the story. With `keep` it ends before the agents leave, and returns them. With
    /// `has_page` it can be watched in a browser.
    ///
    /// # Errors
    /// The first step that did not complete. All agents are stopped by then.
    pub(super) fn perform(
        show: &'a mut Show,
        scratch: &'a Scratch,
        keep: bool,
        has_page: bool,
    ) -> Result<Option<LeftRunning>, Problem> {
        let mut found = ports::find(CAST.len() + 1).map_err(|source| Problem::System {
            what: "find free ports on 127.0.0.1".to_owned(),
            source,
        })?;
        let page = found
            .pop()
            .filter(|_| has_page)
            .map(|ports| format!("127.0.0.1:{}", ports.rpc));
        let plans: Vec<_> = CAST
            .iter()
            .zip(found)
            .map(|(&(name, tags), ports)| Plan { name, tags, ports })
            .collect();
        let (sender, news) = mpsc::channel();
        watch::watch_for_interrupts(sender.clone());
        let mut story = Story {
            world: World::new(plans),
            show,
            scratch,
            processes: [const { None }; CAST.len()],
            news,
            sender,
            requests: 0,
            page,
        };
        let last = if keep { STEPS.len() - 1 } else { STEPS.len() };
        story.show.plan(&STEPS.map(|(name, _)| name)[..last]);
        story.begin()?;
        story.observe()?;
        story.lose_one()?;
        story.get_it_back()?;
        story.send_event()?;
        if keep {
            return Ok(Some(story.hand_over()));
        }
        story.leave()?;
        let text = format!(
            "All {last} steps completed in {:.1} seconds.",
            story.show.elapsed().as_secs_f64()
        );
        story.show.announce(text, &story.world)?;
        Ok(None)
    }

    fn begin(&mut self) -> Result<(), Problem> {
        self.announce("Starting three agents on 127.0.0.1, each in a separate process.")?;
        let began = Instant::now();
        for agent in self.world.numbers() {
            self.start(agent)?;
        }
        self.wait_for("started", began, "all three agents respond", |world| {
            world
                .numbers()
                .find(|&agent| !world.has_answered(agent))
                .map(|agent| {
                    format!(
                        "{} is not responding at {}",
                        world.name(agent),
                        world.plan(agent).rpc_address()
                    )
                })
        })?;

        if let Some(page) = &self.page {
            let address = format!("http://{page}/ui/");
            let is_open = browser::open(&address);
            let opened = if is_open {
                "Opened the web UI in your browser:"
            } else {
                "Watch the demo in the web UI:"
            };
            self.announce(&format!("{opened} {address}"))?;
            self.rest()?;
        }
        let seed = self.world.plan(ASH).gossip_address();
        self.announce(&format!("birch and cedar join through ash, at {seed}."))?;
        let began = Instant::now();
        let mark = self.world.mark();
        for agent in [BIRCH, CEDAR] {
            self.join(agent, began, "joined")?;
        }
        self.wait_for(
            "joined",
            began,
            "each agent sees three members alive",
            |world| {
                // Every agent's event stream must have reported it too.
                let others = pairs(world).filter(|(observer, member)| observer != member);
                not_yet(world, pairs(world), Sight::Alive)
                    .or_else(|| unreported(world, mark, others, &EventName::MemberJoin))
            },
        )?;
        self.show.table(&self.world)?;
        self.rest()
    }

    fn observe(&mut self) -> Result<(), Problem> {
        self.announce("ash and birch each open an idle connection to cedar.")?;
        let began = Instant::now();
        self.request(
            CEDAR,
            "report two observers",
            began,
            step_named("observed"),
            |client| {
                while Diagnosis::from_wire(client.call(&Diagnose)?)
                    .observers
                    .len()
                    < OF_CEDAR.len()
                {
                    std::thread::sleep(POLL_INTERVAL);
                }
                Ok(())
            },
        )?;
        self.ticked("observed", began, "ash and birch observe cedar")?;
        self.rest()
    }

    fn lose_one(&mut self) -> Result<(), Problem> {
        let name = self.world.name(CEDAR);
        let id = self.processes[CEDAR].as_ref().map_or(0, AgentProcess::id);
        self.announce(&format!("Killing {name} (process {id}) without warning."))?;
        let began = Instant::now();
        let mark = self.world.mark();
        if let Some(mut process) = self.processes[CEDAR].take() {
            process.kill().map_err(|source| Problem::System {
                what: format!("kill {name}"),
                source,
            })?;
        }
        self.world.end_life(CEDAR, Sight::Nothing);
        self.ticked("stopped", began, &format!("{name} is dead"))?;

        // Events arrive immediately, whereas member lists are polled.
        let step = step_named("failed");
        self.wait(step, began, |world| {
            unreported(world, mark, OF_CEDAR, &EventName::MemberFailed)
        })?;
        let took = began.elapsed();
        self.wait(step, began, |world| not_yet(world, OF_CEDAR, Sight::Failed))?;
        let proof = format!(
            "both other agents declared it failed in {} ms",
            took.as_millis()
        );
        self.show.tick("failed", took, &proof, &self.world)?;
        self.show.table(&self.world)?;
        self.rest()
    }

    fn get_it_back(&mut self) -> Result<(), Problem> {
        self.announce("Restarting cedar with the same name and address.")?;
        let began = Instant::now();
        let mark = self.world.mark();
        self.start(CEDAR)?;
        self.wait(STEPS[5], began, |world| {
            (!world.has_answered(CEDAR)).then(|| "the new process is not responding".to_owned())
        })?;
        self.join(CEDAR, began, "back")?;
        self.wait_for(
            "back",
            began,
            "each agent sees three members alive again",
            |world| {
                not_yet(world, pairs(world), Sight::Alive)
                    .or_else(|| unreported(world, mark, OF_CEDAR, &EventName::MemberJoin))
            },
        )?;
        self.show.table(&self.world)?;
        self.rest()
    }

    fn send_event(&mut self) -> Result<(), Problem> {
        let (name, payload) = EVENT;
        self.announce(&format!(
            "birch sends the user event '{name}' with '{payload}'."
        ))?;
        let began = Instant::now();
        let mark = self.world.mark();
        self.request(BIRCH, "send an event", began, STEPS[6], move |client| {
            client.event(name, Some(payload.as_bytes()), false)
        })?;
        let wanted = Happening::User {
            name: name.to_owned(),
            payload: payload.to_owned(),
        };
        self.wait_for("event", began, "all three agents received it", |world| {
            world
                .numbers()
                .find(|&agent| {
                    !world
                        .since(mark)
                        .any(|seen| seen.by == agent && seen.what == wanted)
                })
                .map(|agent| format!("{} has not received it", world.name(agent)))
        })?;
        self.rest()
    }

    fn leave(&mut self) -> Result<(), Problem> {
        let began = Instant::now();
        let order = [CEDAR, BIRCH, ASH];
        for (index, &agent) in order.iter().enumerate() {
            let name = self.world.name(agent);
            self.announce(&format!("{name} leaves."))?;
            // From here on, the process is expected to exit.
            let process = self.processes[agent].take();
            self.request(agent, "leave", began, STEPS[7], Client::leave)?;
            let remaining = &order[index + 1..];
            self.wait(STEPS[7], began, |world| {
                not_yet(
                    world,
                    remaining.iter().map(|&other| (other, agent)),
                    Sight::Left,
                )
            })?;
            if let Some(mut process) = process {
                let mut ended = None;
                self.wait(STEPS[7], began, |_world| {
                    ended = process.ended();
                    ended
                        .is_none()
                        .then(|| format!("{name} has left, but its process is still running"))
                })?;
                if let Some(status) = ended.filter(|status| !status.success()) {
                    return Err(Problem::BadExit {
                        agent: name,
                        status,
                    });
                }
            }
            self.world.end_life(agent, Sight::Left);
            self.show.table(&self.world)?;
        }
        self.ticked("left", began, "all three left one by one, with exit code 0")
    }

    fn hand_over(mut self) -> LeftRunning {
        let agents = self
            .world
            .numbers()
            .filter_map(|agent| {
                Some((
                    self.world.plan(agent).clone(),
                    self.processes[agent].take()?,
                ))
            })
            .collect();
        LeftRunning { agents }
    }

    /// Starts an agent, and starts following its reports.
    fn start(&mut self, agent: usize) -> Result<(), Problem> {
        let plan = self.world.plan(agent).clone();
        let page = self
            .page
            .iter()
            .filter(|_| agent == ASH)
            .map(|page| format!("-http-addr={page}"));
        let process = AgentProcess::start(&plan, self.scratch, &page.collect::<Vec<_>>()).map_err(
            |source| Problem::System {
                what: format!("start {}", plan.name),
                source,
            },
        )?;
        self.processes[agent] = Some(process);
        let life = self.world.begin_life(agent);
        watch::follow(agent, life, plan.rpc_address(), self.sender.clone());
        Ok(())
    }

    fn join(&mut self, agent: usize, began: Instant, step: &'static str) -> Result<(), Problem> {
        let seed = vec![self.world.plan(ASH).gossip_address()];
        self.request(agent, "join", began, step_named(step), move |client| {
            client.join(&seed, false).map(|_count| ())
        })
    }

    /// Sends a request to an agent, and waits for it to complete.
    fn request(
        &mut self,
        agent: usize,
        what: &'static str,
        began: Instant,
        step: (&'static str, Duration),
        request: impl FnOnce(&mut Client) -> Result<(), RpcError> + Send + 'static,
    ) -> Result<(), Problem> {
        self.requests += 1;
        let number = self.requests;
        let name = self.world.name(agent);
        watch::ask(
            number,
            self.world.plan(agent).rpc_address(),
            self.sender.clone(),
            request,
        );
        self.wait(step, began, |world| {
            world
                .answer(number)
                .is_none()
                .then(|| format!("{name} has not responded to the request to {what}"))
        })?;
        match self.world.answer(number) {
            Some(Err(why)) => Err(Problem::Refused {
                agent: name,
                what,
                why: why.to_string().trim().to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Waits until `missing` returns `None`, and marks the step as done.
    fn wait_for(
        &mut self,
        step: &'static str,
        began: Instant,
        proof: &str,
        missing: impl FnMut(&World) -> Missing,
    ) -> Result<(), Problem> {
        self.wait(step_named(step), began, missing)?;
        self.ticked(step, began, proof)
    }

    /// Processes notifications until `missing` returns `None`.
    fn wait(
        &mut self,
        (step, limit): (&'static str, Duration),
        began: Instant,
        mut missing: impl FnMut(&World) -> Missing,
    ) -> Result<(), Problem> {
        while let Some(missing) = missing(&self.world) {
            if began.elapsed() >= limit {
                return Err(Problem::TooLate {
                    step,
                    limit,
                    missing,
                });
            }
            self.listen(POLL_INTERVAL)?;
        }
        Ok(())
    }

    /// Pauses so that the user can see the result.
    fn rest(&mut self) -> Result<(), Problem> {
        let until = Instant::now() + self.page.as_ref().map_or(self.show.pause(), |_| PAGE_PAUSE);
        while let Some(left) = until
            .checked_duration_since(Instant::now())
            .filter(|left| !left.is_zero())
        {
            self.listen(left.min(REDRAW_EVERY))?;
        }
        Ok(())
    }

    /// Handles one notification if it arrives in time, and checks that the agents are still
    /// running.
    fn listen(&mut self, timeout: Duration) -> Result<(), Problem> {
        match self.news.recv_timeout(timeout) {
            Ok(News::Interrupted) => return Err(Problem::Interrupted),
            Ok(News::Answer { request, result }) => self.world.keep_answer(request, result),
            Ok(News::FromAgent { agent, life, word }) => {
                if let Some(seen) = self.world.observe(agent, life, word, self.show.elapsed()) {
                    self.show.seen(&seen, &self.world)?;
                }
            }
            // The channel cannot disconnect, since we hold a sender too.
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                self.show.redraw(&self.world)?;
            }
        }
        for (agent, process) in self.processes.iter_mut().enumerate() {
            if let Some(status) = process.as_mut().and_then(AgentProcess::ended) {
                return Err(Problem::Ended {
                    agent: self.world.name(agent),
                    status,
                });
            }
        }
        Ok(())
    }

    fn announce(&mut self, text: &str) -> Result<(), Problem> {
        Ok(self.show.announce(text.to_owned(), &self.world)?)
    }

    fn ticked(&mut self, step: &str, began: Instant, proof: &str) -> Result<(), Problem> {
        Ok(self.show.tick(step, began.elapsed(), proof, &self.world)?)
    }
}

/// Looks up a step and its time limit.
fn step_named(name: &'static str) -> (&'static str, Duration) {
    STEPS
        .into_iter()
        .find(|(step, _)| *step == name)
        .unwrap_or_else(|| panic!("the story has no step {name}"))
}

/// Returns all pairs of an observer and a member.
fn pairs(world: &World) -> impl Iterator<Item = Pair> {
    world
        .numbers()
        .flat_map(move |observer| world.numbers().map(move |member| (observer, member)))
}

/// Describes the first observer that does not see its member as `wanted`.
fn not_yet(world: &World, pairs: impl IntoIterator<Item = Pair>, wanted: Sight) -> Missing {
    let (observer, member) = pairs
        .into_iter()
        .find(|&(observer, member)| world.status(observer, member) != wanted)?;
    let seen = world.status(observer, member).word();
    let wanted = wanted.word();
    Some(format!(
        "{} sees {} as '{seen}', not as '{wanted}'",
        world.name(observer),
        world.name(member)
    ))
}

/// Describes the first observer that has not reported `event` for its member since the mark.
fn unreported(
    world: &World,
    mark: usize,
    pairs: impl IntoIterator<Item = Pair>,
    event: &EventName,
) -> Missing {
    let (observer, member) = pairs
        .into_iter()
        .find(|&(observer, member)| !world.has_reported(mark, observer, event, member))?;
    Some(format!(
        "{} did not report {event} for {}",
        world.name(observer),
        world.name(member)
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn paths_survive_a_shell() {
        for (path, word) in [
            ("/usr/bin/thane", "/usr/bin/thane"),
            ("/home/me/my tools/thane", "'/home/me/my tools/thane'"),
            ("/tmp/it's", r"'/tmp/it'\''s'"),
        ] {
            assert_eq!(shell_word(Path::new(path)), word);
        }
    }
}
