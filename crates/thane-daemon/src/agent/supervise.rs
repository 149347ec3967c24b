//! The agent's life cycle: start, wait for a reason to exit, and stop. (Serf: `command.go`, Run and
//! handleSignals.)

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{anyhow, bail};
use thane::Stopped;
use thane::blocking::spawn_blocking;
use thane::task::boxed;
use thane_api::expiry;
use thane_api::exposure::{Exposure, Surface};
use thane_term::exit::Exit;
use thane_term::format::for_terminal;
use thane_term::goflags::Parsed;
use thane_term::output::complain;
use thane_wire::rpc::Reloaded;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use super::dev::TemporaryDirectory;
use super::joining::{join, stay_joined};
use super::settings::Settings;
use super::signals::{self, Caught, Held, Signals};
use super::start::{Running, discover, start};
use super::{config, operator_keys, preflight, serving, validation};
use crate::handler_list::Detail;
use crate::handlers::reap_orphans;
use crate::logging::{Console, Log, LogLevel, SyslogSink};
use crate::metrics::Metrics;
use crate::operations::agent::Leaving;
use crate::systemd;

/// Maximum time for the last responses to clients. The node has already waited for their writes.
const DRAIN_LIMIT: Duration = Duration::from_secs(1);
/// How long a handover runs before a second signal can interrupt it. Wrappers often pass on a signal
/// that the agent has received directly too.
const HANDOVER_MIN: Duration = Duration::from_secs(1);

/// Maximum time to wait for the node's state on SIGQUIT, since the node itself may be hung.
const QUIT_STATS_LIMIT: Duration = Duration::from_secs(1);
/// Maximum time to wait for files to be written on SIGQUIT.
const QUIT_SHUTDOWN_LIMIT: Duration = Duration::from_secs(1);

/// Maximum time that a reload may spend reading files. Signals are not handled in the meantime.
const RELOAD_LIMIT: Duration = Duration::from_secs(10);

/// Advice for a name conflict. Containers and cloned machines often share a host name.
const NAME_TAKEN: &str = "Another member already has this name. Start this agent with a unique name: -node=NAME, or \
     'docker run --hostname=NAME' (in compose.yaml: hostname).";

/// Advice for a failed join.
const UNREACHABLE: &str = "Check that an agent is running there with the same -encrypt key, and that the address is its \
     'Bind addr', not its 'RPC addr'. Use -retry-join to keep trying.";

/// Runs an agent with these flags.
pub(super) async fn run(console: &Console, flags: &Parsed) -> Exit {
    start_and_supervise(console, flags)
        .await
        .unwrap_or_else(|reason| {
            console.report(LogLevel::Err, &reason.to_string());
            Exit::Failure
        })
}

/// Fails only if the agent cannot start.
async fn start_and_supervise(console: &Console, flags: &Parsed) -> anyhow::Result<Exit> {
    let settings = Settings::read(flags)?;
    if settings.logs_json {
        console.use_json();
    }
    for warning in &settings.warnings {
        console.report(LogLevel::Warn, warning);
    }
    settings.ensure_no_protection_is_lost()?;
    if systemd::is_supervising() {
        systemd::forget_termination();
        for directory in settings
            .written_directories()
            .into_iter()
            .filter(|path| systemd::is_read_only(path))
        {
            let remedy = systemd::write_remedy(directory);
            console.report(
                LogLevel::Warn,
                &format!(
                    "WARNING: {} is read-only for this service. {remedy}",
                    directory.display()
                ),
            );
        }
    }
    // The kernel would discard a signal that process 1 receives before it has a handler.
    let hold = if settings.is_dev || std::process::id() == 1 {
        Held::all
    } else {
        Held::reload
    };
    let held = signals::ignore_usr2()
        .and_then(|()| hold())
        .map_err(|reason| anyhow!("Error catching signals: {reason}"))?;
    let level = LogLevel::parse(&settings.log_level)?;
    let log = Log::new(level, console.clone());
    if let Some(facility) = &settings.syslog {
        let syslog = SyslogSink::open(facility)?;
        if let Some(warning) = syslog.warning() {
            console.output(&warning);
        }
        log.also_to(syslog);
    }
    let mut sinks = JoinSet::new();
    let metrics = Metrics::start(&settings.metrics, &mut sinks).await?;
    metrics.dump_on_signal(&mut sinks)?;
    let place = settings.place().await?;
    if let Some(interface) = &place.interface {
        console.output(&format!(
            "Using interface '{interface}' address '{}'",
            place.bind.ip()
        ));
    }
    log.install()
        .map_err(|reason| anyhow!("Error setting up the log: {reason}"))?;
    let dev_data_dir = settings.data_dir.as_deref().filter(|_| settings.is_dev);
    let _temporary = dev_data_dir
        .map(TemporaryDirectory::create_if_used)
        .transpose()?;
    // Boxed, so that the memory for starting every optional feature is freed once the agent runs.
    let started = Box::pin(start(console, &log, &metrics, &settings, &place)).await;
    // Differs from Serf, which drops the lines logged before the failure.
    let running = started.inspect_err(|_| log.open_gate())?;
    metrics.watch(&running.agent.node, &mut sinks);
    tokio::spawn(boxed(reap_orphans()));
    let supervisor = Supervisor::new(console, &log, flags, &settings, running);
    Ok(supervisor.run(held).await)
}

/// Rereads flags and files on a separate thread, so that a hung disk cannot block the agent.
async fn read_again(flags: &Parsed) -> anyhow::Result<Settings> {
    static READING: Semaphore = Semaphore::const_new(1);
    let permit = READING
        .try_acquire()
        .map_err(|_busy| anyhow!("the previous reload is still reading its files"))?;
    let flags = flags.clone();
    let (sender, receiver) = oneshot::channel();
    let reading = move || {
        let _permit = permit;
        // If the caller has stopped waiting, the result is dropped.
        drop(sender.send(Settings::read(&flags)));
    };
    std::thread::Builder::new()
        .name("reload".to_owned())
        .spawn(reading)?;
    match timeout(RELOAD_LIMIT, receiver).await {
        Ok(read) => read?,
        Err(_elapsed) => Err(anyhow!(
            "reading the files timed out after {RELOAD_LIMIT:?}; check that their disk is \
             responding"
        )),
    }
}

/// Looks after an agent that has started.
pub(super) struct Supervisor<'a> {
    console: &'a Console,
    log: &'a Log,
    flags: &'a Parsed,
    /// The settings at startup.
    settings: &'a Settings,
    /// The settings from the latest reload. Only some of them are in effect.
    latest: Settings,
    /// The addresses that the join at startup used.
    start_seeds: Vec<String>,
    running: Running,
}

/// How the agent exits.
enum End {
    /// The agent has left the cluster, as requested.
    Orderly,
    /// A signal has stopped the agent before it left the cluster.
    Signaled,
    /// A signal has stopped the agent, and no member has taken the data that only it has.
    Stranded,
    /// A second signal has interrupted the handover of that data.
    Interrupted,
    /// The agent has failed.
    Abrupt,
    /// The agent received SIGQUIT, and stops immediately.
    Quit,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(
        console: &'a Console,
        log: &'a Log,
        flags: &'a Parsed,
        settings: &'a Settings,
        running: Running,
    ) -> Self {
        Self {
            console,
            log,
            flags,
            settings,
            latest: settings.clone(),
            start_seeds: Vec::new(),
            running,
        }
    }

    /// Runs the agent until it exits.
    pub(super) async fn run(mut self, held: Held) -> Exit {
        self.warn_of_exposure().await;
        if self.settings.is_unconfigured() && self.flags.is_set(config::CONFIG_FILE) {
            info!(target: "agent", "the configuration has no seeds, keys or tokens; to set up a secured cluster, see \
                 'thane init -h'");
        }
        let end = match held.release() {
            Ok(mut signals) => match self.start_join(&mut signals).await {
                None => self.wait(&mut signals).await,
                Some(end) => end,
            },
            Err(reason) => {
                self.console
                    .output(&format!("Error catching signals: {reason}"));
                End::Abrupt
            }
        };
        // Print the buffered log lines on every exit path.
        self.log.open_gate();
        if matches!(end, End::Quit) {
            // Operators often quit an agent in order to get its recording, so try to flush it.
            _ = timeout(QUIT_SHUTDOWN_LIMIT, self.running.agent.node.abort()).await;
            return Exit::Quit;
        }
        self.stop(matches!(end, End::Interrupted)).await;
        match end {
            End::Orderly => Exit::Success,
            // Differs from Serf: systemd would record status 1 after its own stop request as a
            // failure.
            End::Signaled if systemd::is_supervising() => Exit::Success,
            End::Signaled | End::Stranded | End::Interrupted | End::Abrupt => Exit::Failure,
            End::Quit => Exit::Quit,
        }
    }

    /// Joins the members given by `-join`. Returns `None` if the agent should keep running.
    async fn start_join(&mut self, signals: &mut Signals) -> Option<End> {
        let console = self.console;
        let settings = self.settings;
        if settings.start_join.is_empty() {
            return None;
        }
        console.output(&format!(
            "Joining cluster...(replay: {})",
            settings.replay_on_join
        ));
        let agent = Arc::clone(&self.running.agent);
        let join = join(&agent, &settings.start_join, settings.replay_on_join);
        tokio::pin!(join);
        loop {
            let joined = tokio::select! {
                joined = &mut join => joined,
                caught = signals.next() => match self.react(caught, signals).await {
                    None => continue,
                    end => return end,
                },
            };
            return match joined {
                Ok((contacted, addresses)) => {
                    console.info(&format!(
                        "Join completed. Synced with {contacted} initial agents"
                    ));
                    self.start_seeds = addresses;
                    None
                }
                Err(reason) => {
                    self.log.open_gate();
                    console.report(LogLevel::Err, reason.message());
                    console.report(LogLevel::Err, UNREACHABLE);
                    Some(End::Abrupt)
                }
            };
        }
    }

    /// Runs until there is a reason to exit.
    async fn wait(&mut self, signals: &mut Signals) -> End {
        self.console.blank();
        self.console
            .output("Log data will now stream in as it occurs:");
        self.console.blank();
        self.log.open_gate();
        let agent = Arc::clone(&self.running.agent);
        let stay_joined = stay_joined(&agent, self.settings, std::mem::take(&mut self.start_seeds));
        tokio::pin!(stay_joined);
        let mut advertised = agent.node.advertise_addr();
        loop {
            tokio::select! {
                caught = signals.next() => if let Some(end) = self.react(caught, signals).await {
                    return end;
                },
                () = agent.shutdown_requested() => return End::Orderly,
                // The requester may have stopped waiting.
                reply = agent.next_reload() => drop(reply.send(self.reload().await)),
                reason = agent.node.stopped() => return self.node_stopped(&reason),
                Some(addr) = agent.node.advertise_addr_changed(advertised) => {
                    advertised = addr;
                    self.restart_discovery();
                }
                () = &mut stay_joined => {
                    error!(target: "agent", "maximum retry join attempts made, exiting; could not join any -retry-join \
                         address");
                    return End::Abrupt;
                }
            }
        }
    }

    /// Restarts multicast DNS, whose responses contain the advertised address.
    fn restart_discovery(&mut self) {
        match discover(self.settings, &self.running.agent) {
            Ok(discovery) => self.running.discovery = discovery,
            Err(reason) => {
                error!(target: "agent", "mDNS still announces the old address: {reason}; restart the agent");
            }
        }
    }

    /// Handles a node that stopped by itself. The exit code tells the service manager that this is
    /// a failure.
    fn node_stopped(&self, reason: &Stopped) -> End {
        match reason {
            Stopped::NameConflict(outcome) => {
                warn!(target: "thane::serf", "{outcome}");
                self.console.report(LogLevel::Err, NAME_TAKEN);
            }
            Stopped::Failed(reason) => {
                error!(target: "thane::serf", "the node has failed: {reason}");
            }
            _ => {}
        }
        warn!(target: "agent", "Serf shutdown detected, quitting");
        End::Abrupt
    }

    /// Handles a signal. Returns `None` if the agent should keep running.
    async fn react(&mut self, caught: Caught, signals: &mut Signals) -> Option<End> {
        if caught == Caught::Quit {
            return Some(self.quit().await);
        }
        self.console.output(&format!("Caught signal: {caught}"));
        if caught == Caught::Terminated {
            systemd::record_termination();
        }
        let leaves = match caught {
            Caught::Interrupt => !self.latest.skip_leave_on_interrupt,
            Caught::Terminated => self.latest.leave_on_terminate,
            Caught::Hangup => {
                // `reload` has already reported any error.
                _ = self.reload().await;
                return None;
            }
            Caught::Quit => return Some(End::Quit),
        };
        self.running.handling.expect_stop();
        if leaves {
            self.console.output("Gracefully shutting down agent...");
        }
        Some(match self.hand_over(signals).await {
            Ok(()) if leaves => self.leave(signals).await,
            Ok(()) => End::Signaled,
            // The agent does not leave, so that its next start rejoins and delivers the data.
            Err(end) => end,
        })
    }

    /// Runs the node's stop sequence, which logs any data that no member takes.
    async fn hand_over(&self, signals: &mut Signals) -> Result<(), End> {
        let second_signal = async {
            sleep(HANDOVER_MIN).await;
            loop {
                match signals.next().await {
                    Caught::Hangup => {}
                    other => return other,
                }
            }
        };
        tokio::select! {
            biased;
            unshared = self.running.agent.node.hand_over() => {
                if unshared.is_empty() { Ok(()) } else { Err(End::Stranded) }
            }
            second = second_signal => {
                if second == Caught::Quit {
                    return Err(self.quit().await);
                }
                error!(target: "agent", "a second signal has interrupted the handover, so this member's disk may have \
                     the only copy of recent writes");
                Err(End::Interrupted)
            }
        }
    }

    /// Leaves the cluster before exiting. A second signal or the time limit cuts the leave short.
    async fn leave(&self, signals: &mut Signals) -> End {
        let Running {
            agent, leave_limit, ..
        } = &self.running;
        // Start the leave even if a second signal is already pending, so that other members learn
        // of it.
        tokio::select! {
            biased;
            left = agent.leave_or_wait() => match left {
                Ok(()) => End::Orderly,
                Err(reason) => {
                    self.console.report(LogLevel::Err, &format!("Error: {reason}"));
                    End::Abrupt
                }
            },
            second = signals.next() => match second {
                Caught::Quit => self.quit().await,
                _ => End::Signaled,
            },
            () = sleep(*leave_limit) => {
                let limit = leave_limit.as_secs();
                self.console.output(&format!("Leaving the cluster timed out after {limit}s; stopping anyway"));
                End::Abrupt
            }
        }
    }

    /// Prints the state on standard error, where Go's runtime prints its goroutines.
    async fn quit(&self) -> End {
        complain("SIGQUIT: quit\n");
        match timeout(QUIT_STATS_LIMIT, self.running.agent.stats(Detail::Names)).await {
            Ok(stats) => {
                for (name, section) in stats {
                    complain(&format!("{name}:\n"));
                    for (key, value) in section {
                        complain(&for_terminal(&format!("\t{key} = {value}\n")));
                    }
                }
            }
            Err(_elapsed) => complain("the node is not responding\n"),
        }
        End::Quit
    }

    /// Rereads flags and files, and applies the settings that can change at runtime. If reading
    /// fails, nothing changes.
    async fn reload(&mut self) -> anyhow::Result<Reloaded> {
        self.console.output("Reloading configuration...");
        let report = |reason: &anyhow::Error| {
            self.console.report(LogLevel::Err, &reason.to_string());
            self.console
                .report(LogLevel::Err, "Failed to reload configs");
        };
        let new = read_again(self.flags).await.inspect_err(report)?;
        new.ensure_no_protection_is_lost().inspect_err(report)?;
        if let Some(reason) =
            operator_keys::reason_to_refuse(&self.running.agent.node, &new.operator_keys).await
        {
            return Err(anyhow!(reason)).inspect_err(report);
        }
        let checked = new
            .identity
            .check_reload(&self.running.agent.node, self.settings)
            .await;
        checked.inspect_err(report)?;
        self.register_services(&new).await.inspect_err(report)?;
        let mut warnings = new.warnings.clone();
        let mut errors = Vec::new();
        match LogLevel::parse(&new.log_level) {
            Ok(level) => self.log.set_level(level),
            Err(unknown) => errors.push(unknown.to_string()),
        }
        let access = &mut self.running.access;
        access
            .reload(
                &new.access,
                new.rpc_auth.as_deref(),
                &mut warnings,
                &mut errors,
            )
            .await;
        self.replace_handlers(&new);
        errors.extend(
            self.replace_tags(&new)
                .await
                .err()
                .map(|reason| format!("Failed to update tags: {reason}")),
        );
        let mut later = self.settings.config.changed_for_later(&new.config);
        later.extend(
            self.replace_operator_keys(&new, &mut warnings, &mut errors)
                .await,
        );
        later.extend(new.identity.reload(&self.running.agent.node).await);
        let fatal = self.restart_errors(&new).await.into_iter();
        errors.extend(fatal.map(|reason| format!("A restart would fail: {reason}")));
        for message in &warnings {
            self.console.report(LogLevel::Warn, message);
        }
        for message in &errors {
            self.console.report(LogLevel::Err, message);
        }
        let certificate = self.replace_certificate(&new).await;
        later.extend(certificate.iter().flatten());
        if later.is_empty() {
            info!(target: "agent", "configuration reloaded");
        } else {
            info!(target: "agent", "configuration reloaded; restart the agent to apply changes to {}", later.join(", "));
        }
        self.latest = new;
        self.warn_of_exposure().await;
        certificate.inspect_err(|reason| error!(target: "agent", "{reason}"))?;
        Ok(Reloaded {
            errors,
            warnings,
            restart_required: later.into_iter().map(str::to_owned).collect(),
        })
    }

    /// Returns the reasons why the next start would fail with these settings.
    async fn restart_errors(&self, new: &Settings) -> Vec<String> {
        let mut errors = validation::restart_errors(new);
        if !errors.is_empty() || self.running.agent.node.host().is_simulated() {
            return errors;
        }
        match timeout(RELOAD_LIMIT, preflight::check(new, std::process::id())).await {
            Ok(found) => errors.extend(found),
            Err(_elapsed) => errors.push("its disk or its DNS server is not responding".to_owned()),
        }
        errors
    }

    /// Reads the certificate and its key again. Returns the setting's name if the change requires a
    /// restart. Turning HTTPS on or off requires one.
    async fn replace_certificate(&self, new: &Settings) -> anyhow::Result<Option<&'static str>> {
        let (in_use, serving) = match (&self.running.serving.tls, new.serving.tls_key_file()) {
            (Some(in_use), Some(_)) => (in_use, new.serving.clone()),
            (None, None) => return Ok(None),
            _ => return Ok(Some("http_cert_file")),
        };
        let read = match timeout(RELOAD_LIMIT, spawn_blocking(move || serving.read_tls())).await {
            Ok(Ok(read)) => read,
            _ => Err(anyhow!(
                "Error loading the HTTPS certificate: its disk is not responding"
            )),
        };
        if let Some(renewed) =
            read.map_err(|reason| anyhow!("{reason}; the previous certificate stays in use"))?
        {
            let now = SystemTime::now();
            if let Some(validity) = renewed.validity().filter(|validity| validity.end <= now) {
                let expired = expiry::describe(validity.end, now);
                bail!(
                    "The HTTPS certificate in http_cert_file {expired}; the previous certificate \
                     stays in use"
                );
            }
            in_use.replace(&renewed);
        }
        Ok(None)
    }

    /// Logs how the current settings expose the agent, and records those settings for `doctor`.
    async fn warn_of_exposure(&self) {
        let Running {
            agent,
            rpc_addr,
            serving,
            ..
        } = &self.running;
        let mut overrides = Vec::new();
        for overridden in &self.latest.config.overrides {
            let described = overridden.describe();
            if overridden.is_by_generated_file {
                overrides.push(described);
            } else {
                info!(target: "agent", "{}. {}", described.what, described.remedy);
            }
        }
        agent.surface.send_replace(Surface {
            overrides,
            tls: serving.tls.clone(),
            rpc_addr: *rpc_addr,
            http_addrs: serving.http_addrs.clone(),
            // A reload never removes the token.
            has_token: agent.authorizer.has_tokens(),
            unencrypted_addr: (!self.settings.is_encrypted() && !agent.node.requires_identities())
                .then(|| agent.node.local_addr()),
            has_handlers: !self.latest.handlers.is_empty(),
            secret_files: self.latest.secret_files(),
        });
        for Exposure { kind, what, remedy } in agent.exposures().await {
            // Plaintext is the normal way to use Serf's RPC remotely, so only `doctor` mentions
            // that exposure.
            if kind != Exposure::RPC_PLAINTEXT {
                warn!(target: "agent", "{what}. {remedy}");
            }
        }
    }

    async fn register_services(&self, new: &Settings) -> anyhow::Result<()> {
        match self.running.agent.registry() {
            Ok(registry) => serving::register(registry, new.definitions.clone()).await,
            Err(_off) if !new.has_services() => Ok(()),
            Err(_off) if self.running.agent.safeguards.is_plain && !new.needs_services() => Ok(()),
            Err(_off) => Err(anyhow!(
                "the configuration files now define services; restart this agent to enable services"
            )),
        }
    }

    /// Replaces the trusted operator keys. Returns the setting's name if the change requires a
    /// restart. Adding the first key or removing the last key requires one.
    async fn replace_operator_keys(
        &self,
        new: &Settings,
        warnings: &mut Vec<String>,
        errors: &mut Vec<String>,
    ) -> Option<&'static str> {
        match (self.running.agent.node.access(), &new.operator_keys[..]) {
            (None, []) => {}
            (None, _) | (Some(_), []) => return Some("operator_public_keys"),
            (Some(access), keys) => {
                if let Err(reason) = access.trust(keys).await {
                    errors.push(format!("Failed to update operator_public_keys: {reason}"));
                }
                let count = access.status().untrusted;
                let snapshot = access.snapshot();
                if count > 0 {
                    let examples = snapshot.untrusted().take(10).collect::<Vec<_>>().join(", ");
                    let problem = format!(
                        "{count} operator records are signed by a key that is no longer trusted, \
                         including {examples}; run 'thane doctor' for advice"
                    );
                    warn!(target: "agent", "{problem}");
                    warnings.push(format!("Warning: {problem}"));
                }
            }
        }
        None
    }

    fn replace_handlers(&mut self, new: &Settings) {
        let unchanged = new.handlers == self.latest.handlers;
        if unchanged && new.handler_timeout == self.latest.handler_timeout {
            return;
        }
        let Running {
            agent, handling, ..
        } = &mut self.running;
        handling.replace(&new.handlers, new.handler_timeout, agent);
    }

    /// Applies the changes to the configured tags. With a tags file there are none, so the current
    /// tags are kept. (Serf clears both the tags and the file.)
    async fn replace_tags(&self, new: &Settings) -> anyhow::Result<()> {
        if self.settings.tags_file.is_some() {
            if !new.tags.is_empty() {
                bail!("Tags config not allowed while using tag files; the tags are unchanged");
            }
            return Ok(());
        }
        let agent = &self.running.agent;
        Ok(agent.set_tags(new.tags.clone()).await?)
    }

    async fn stop(self, is_interrupted: bool) {
        let Running {
            agent,
            access,
            mut server,
            mut events,
            discovery,
            mut handling,
            history,
            ..
        } = self.running;
        drop(discovery);
        handling.begin_stop(agent.leaving() == Leaving::Done);
        info!(target: "agent", "requesting serf shutdown");
        if agent.leaving() != Leaving::Done {
            warn!(target: "thane::serf", "Shutdown without a Leave");
        }
        let is_cut_short = is_interrupted || agent.leaving() == Leaving::UnderWay;
        if is_interrupted {
            agent.node.abort().await;
        } else if is_cut_short {
            agent.node.shutdown().await;
        } else {
            // After a signal or a leave, this has run already.
            agent.node.hand_over().await;
            let writes = agent.drain.run(DRAIN_LIMIT).await;
            if writes > 0 {
                warn!(target: "agent", "writes that are still in flight fail as in doubt: {writes}");
            }
            agent.node.shutdown().await;
        }
        if let Some(directory) = &self.settings.data_dir
            && let Stopped::NameConflict(_) = agent.node.stopped().await
            && let Err(error) = thane_order::internal::mark_replaced(directory.as_ref())
        {
            warn!(target: "agent", "cannot record that this voter was replaced: {error}");
        }
        server.shutdown().await;
        access.stop().await;
        history.finish().await;
        // These tasks finish promptly, and the log should include the node's last events.
        while events.join_next().await.is_some() {}
        handling.finish(!is_cut_short).await;
        info!(target: "agent", "shutdown complete");
    }
}
