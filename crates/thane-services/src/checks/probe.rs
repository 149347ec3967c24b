//! Probes: the IO that a check performs to determine its state.

mod connect;
mod grpc;
mod http;
mod http2;
mod script;
mod socket;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use thane::services::Health;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use self::connect::Problem;
use super::output::shortened;
use crate::definition::{CheckSpec, Probe, Protocol};

/// Maximum number of concurrent network probes. Additional probes wait.
const CONNECTIONS_MAX: usize = 512;
/// Maximum number of concurrent scripts.
const SCRIPTS_MAX: usize = 32;
/// Maximum time that a probe waits for other probes to finish before it counts as not run.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(30);
/// The timeout of a check that does not set one, as in Consul.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout of a script.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Servers are often configured to leave requests with this user agent out of their logs.
const USER_AGENT: &str = "Consul Health Check";

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The state of the service, and the output that explains it.
    Result(Health, String),
    /// The agent could not run the probe for this reason, which says nothing about the service.
    NotRun(String),
}

/// Runs a bounded number of probes concurrently. Clones are cheap.
#[derive(Debug, Clone)]
pub(super) struct Probes {
    connections: Arc<Semaphore>,
    scripts: Arc<Semaphore>,
    tls: Arc<tls::Tls>,
}

impl Probes {
    pub(super) fn new() -> Self {
        let (connections, scripts) = (Semaphore::new(CONNECTIONS_MAX), Semaphore::new(SCRIPTS_MAX));
        Self { connections: Arc::new(connections), scripts: Arc::new(scripts), tls: Arc::default() }
    }

    /// Runs the probe of a check. Its timeout starts when it leaves the queue.
    pub(super) async fn run(&self, check: &CheckSpec) -> Outcome {
        let (slots, default_timeout) = match check.definition.probe {
            Probe::Script { .. } => (&self.scripts, SCRIPT_TIMEOUT),
            _ => (&self.connections, TIMEOUT),
        };
        let Ok(_slot) = timeout(QUEUE_TIME_MAX, slots.acquire()).await else {
            return Outcome::NotRun("too many other checks are running".to_owned());
        };
        let limit = Some(check.definition.timeout).filter(|limit| !limit.is_zero());
        // Boxed, so that a probe in the queue does not hold the buffers of a TLS connection.
        match Box::pin(self.probe(check, limit.unwrap_or(default_timeout))).await {
            Ok((health, output)) => Outcome::Result(health, shortened(output)),
            Err(Problem::Service(output)) => Outcome::Result(Health::Critical, shortened(output)),
            Err(Problem::Agent(reason)) => Outcome::NotRun(reason),
        }
    }

    async fn probe(&self, check: &CheckSpec, limit: Duration) -> Result<(Health, String), Problem> {
        let CheckSpec { definition, options } = check;
        let deadline = Instant::now() + limit;
        let server_name = options.tls_server_name.as_deref();
        let tls = |skip_verify| tls::Client { tls: &self.tls, server_name, skip_verify };
        let output = match &definition.probe {
            Probe::Script { args } => return script::run(args, limit).await,
            Probe::Http { url, method, header, body, tls_skip_verify } => {
                let call =
                    http::Call { url, method, header, body, follows_redirects: !options.disable_redirects };
                return http::run(&call, tls(*tls_skip_verify), deadline).await;
            }
            Probe::Tcp { address } => match options.protocol {
                Protocol::Tcp => socket::tcp(address, None, deadline).await,
                Protocol::Tls { skip_verify } => socket::tcp(address, Some(tls(skip_verify)), deadline).await,
                Protocol::Udp => socket::udp(address, deadline).await,
                Protocol::H2Ping { use_tls, skip_verify } => {
                    http2::ping(address, use_tls.then(|| tls(skip_verify)), deadline).await
                }
            },
            Probe::Grpc { target, use_tls, tls_skip_verify } => {
                grpc::run(target, use_tls.then(|| tls(*tls_skip_verify)), deadline).await
            }
            Probe::Ttl(_) | Probe::Alias { .. } => Err(Problem::Agent("the check has no probe".to_owned())),
        };
        Ok((Health::Passing, output?))
    }
}

#[cfg(test)]
mod tests;
