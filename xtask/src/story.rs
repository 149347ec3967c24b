//! Runs the walkthrough in docs/operations/docker.md with real containers. Three members start, and
//! one is stopped, declared failed and restarted. It is then re-created at a new address.

use crate::{
    Outcome,
    arguments::Arguments,
    image,
    process::{cargo, output_of, succeeds, succeeds_quietly, target_folder},
};
use anyhow::{Context as _, Result, ensure};
use std::{
    collections::hash_map::DefaultHasher,
    hash::{Hash as _, Hasher as _},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// Maximum time per step, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// The exit status of a container that had to be killed: 128 plus the number of SIGKILL.
const KILLED: &str = "137";

/// `cargo xtask story`: runs the scenario on its own.
pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let program = arguments.value("--program", String::new())?;
    let prepare_only = arguments.flag("--prepare");
    arguments.finish()?;
    let (compose, base) = match prepare() {
        Ok(prepared) => prepared,
        Err(reason) => {
            eprintln!("{}", reason.replace('\n', " "));
            return Ok(Outcome::Unavailable);
        }
    };
    if prepare_only {
        return Ok(Outcome::Held);
    }
    let program = if program.is_empty() {
        ensure!(
            succeeds(cargo().arg("build"))?,
            "the binary could not be built"
        );
        built_by_tests()
    } else {
        program.into()
    };
    tell(&compose, &base, &program).map(|()| Outcome::Held)
}

/// The path of the binary that the test build produces.
pub(crate) fn built_by_tests() -> PathBuf {
    target_folder().join("debug/thane")
}

/// Finds Compose and the base image, which is created if necessary. The error says what this
/// machine is missing.
fn prepare() -> Result<(Compose, String), String> {
    image::engine()?;
    let compose =
        Compose::find().ok_or("neither `docker compose` nor `docker-compose` is installed")?;
    let base = image::find_or_make_base().map_err(|missing| format!("{missing:#}"))?;
    Ok((compose, base))
}

/// Runs the scenario with this binary. The error is the first step that failed.
fn tell(compose: &Compose, base: &str, program: &Path) -> Result<()> {
    compose.clear();
    image::build(&compose.image(), base, program)?;
    let told = compose.story();
    if told.is_err() {
        // The members' logs are the best clue to the failure.
        println!(
            "{}",
            compose
                .run(&["logs", "--no-color", "--tail=40"])
                .unwrap_or_default()
        );
    }
    told
}

/// The services of `compose.yaml` as a separate project, which is removed on drop without affecting
/// other containers.
#[derive(Debug)]
struct Compose {
    program: &'static [&'static str],
    project: String,
}

impl Compose {
    fn find() -> Option<Self> {
        let programs: [&'static [&'static str]; 2] = [&["docker", "compose"], &["docker-compose"]];
        let works = |program: &&'static [&'static str]| {
            output_of(Command::new(program[0]).args(&program[1..]).arg("version")).is_ok()
        };
        // Use a stable name, so that the next run cleans up after a run that was killed.
        let mut checkout = DefaultHasher::new();
        crate::root().hash(&mut checkout);
        let project = format!("thane-story-{:08x}", checkout.finish() as u32);
        programs
            .into_iter()
            .find(works)
            .map(|program| Self { program, project })
    }

    fn image(&self) -> String {
        format!("{}:latest", self.project)
    }

    /// The container that occupies an address, so that a re-created member gets a different one.
    fn squatter(&self) -> String {
        format!("{}-squatter", self.project)
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(self.program[0]);
        command.args(&self.program[1..]).args([
            "--file=compose.yaml",
            "--project-name",
            &self.project,
        ]);
        output_of(command.args(arguments).env("THANE_IMAGE", self.image()))
    }

    /// Removes everything that the scenario creates.
    fn clear(&self) {
        // Each fails if there is nothing to remove.
        _ = output_of(Command::new("docker").args(["rm", "--force", &self.squatter()]));
        _ = self.run(&["down", "--volumes", "--timeout=1"]);
        _ = output_of(Command::new("docker").args(["rmi", &self.image()]));
    }

    /// Finds a service's container through Docker, because older versions of Compose take a second
    /// to do it.
    fn container(&self, service: &str) -> Result<String> {
        let mut docker = Command::new("docker");
        docker.args(["ps", "--all", "--quiet"]);
        docker.arg(format!(
            "--filter=label=com.docker.compose.project={}",
            self.project
        ));
        docker.arg(format!(
            "--filter=label=com.docker.compose.service={service}"
        ));
        let id = output_of(&mut docker)?.trim().to_owned();
        ensure!(!id.is_empty(), "{service} has no container");
        Ok(id)
    }

    /// Runs a `thane` command in a service's container, and returns its output.
    fn ask(&self, service: &str, command: &[&str]) -> Result<String> {
        let container = self.container(service)?;
        output_of(
            Command::new("docker")
                .args(["exec", &container, "thane"])
                .args(command),
        )
    }

    /// Waits until `thane members` on each of these services shows a line with these words, the
    /// first of which is the member's name. Returns the member's address.
    fn wait_for(&self, line: &[&str], at: &[&str]) -> Result<String> {
        let started = Instant::now();
        let mut address = String::new();
        for service in at {
            loop {
                let members = self
                    .ask(service, &["members"])
                    .unwrap_or_else(|failure| format!("{failure:#}"));
                let mut lines = members
                    .lines()
                    .map(|line| line.split_whitespace().collect::<Vec<_>>());
                let found = lines.find(|words| {
                    words.first() == line.first() && line.iter().all(|word| words.contains(word))
                });
                if let Some(words) = found {
                    address = words.get(1).context("a member has no address")?.to_string();
                    break;
                }
                let line = line.join(" ");
                ensure!(
                    started.elapsed() < PATIENCE,
                    "{service} never listed `{line}`; it lists:\n{members}"
                );
                thread::sleep(Duration::from_millis(200));
            }
        }
        println!(
            "    {} at {} after {:.1?}",
            line.join(" "),
            at.join(", "),
            started.elapsed()
        );
        Ok(address)
    }

    fn story(&self) -> Result<()> {
        let all = ["node1", "node2", "node3"];
        let others = ["node1", "node3"];
        self.run(&["up", "--detach", "--no-build"])?;
        for member in all {
            self.wait_for(&[member, "alive"], &all)?;
        }

        self.run(&["stop", "node2"])?;
        let container = self.container("node2")?;
        let inspect = ["inspect", "--format={{.State.ExitCode}}", &container];
        let code = output_of(Command::new("docker").args(inspect))?;
        ensure!(code.trim() != KILLED, "`docker stop` had to kill the agent");
        let address = self.wait_for(&["node2", "failed"], &others)?;
        let explained = self.ask("node1", &["explain", "node2"])?;
        ensure!(
            explained.contains("suspect"),
            "no member suspected node2 first:\n{explained}"
        );

        self.run(&["start", "node2"])?;
        self.wait_for(&["node2", "alive"], &others)?;

        self.run(&["rm", "--stop", "--force", "node2"])?;
        self.take_address()?;
        self.run(&["up", "--detach", "--no-build", "node2"])?;
        let moved = self.wait_for(&["node2", "alive"], &["node2"])?;
        ensure!(
            moved != address,
            "node2 should have a new address, but still has {address}"
        );
        self.wait_for(&["node2", &moved, "alive"], &others)?;
        Ok(())
    }

    /// Starts a container that takes the freed address.
    fn take_address(&self) -> Result<()> {
        let name = self.squatter();
        let network = format!("{}_cluster", self.project);
        let mut docker = Command::new("docker");
        docker.args([
            "run",
            "--detach",
            "--name",
            &name,
            "--network",
            &network,
            "--entrypoint=sleep",
        ]);
        succeeds_quietly(docker.args([&self.image(), "600"]))
    }
}

impl Drop for Compose {
    fn drop(&mut self) {
        self.clear();
    }
}
