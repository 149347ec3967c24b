//! Probes: the IO that a check performs to determine its state.

mod connect;
mod grpc;
pub(super) mod http;
mod http2;
mod script;
mod socket;
pub(super) mod tls;

use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use thane::services::Health;
use tokio::time::Instant;

use self::connect::Problem;
use super::output::shortened;
use super::slots::{Pace, Slots};
use crate::definition::check::{SCRIPT_TIMEOUT, TIMEOUT};
use crate::definition::{CheckDefinition, Probe, Protocol};

/// Maximum number of concurrent network probes. Additional probes wait.
const CONNECTIONS_MAX: usize = 512;
/// Maximum number of concurrent scripts.
const SCRIPTS_MAX: usize = 32;
/// The reason for [`Outcome::Starved`].
pub(super) const STARVED: &str = "too many other checks are running";
/// Servers are often configured to leave requests with this user agent out of their logs.
const USER_AGENT: &str = "Consul Health Check";

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The state of the service, and the output that explains it.
    Result(Health, String),
    /// The agent could not run the probe. Contains the reason, which says nothing about the
    /// service's health.
    NotRun(String),
    /// The probe timed out waiting for other probes to finish.
    Starved,
}

impl Outcome {
    pub(super) fn reason_not_run(&self) -> Option<&str> {
        match self {
            Self::Result(..) => None,
            Self::NotRun(reason) => Some(reason),
            Self::Starved => Some(STARVED),
        }
    }
}

/// Returns the maximum numbers of concurrent network probes and scripts, which together use at most
/// a quarter of `files` descriptors. The agent's HTTP server leaves twice that many descriptors
/// free. A script needs two descriptors.
fn concurrency(files: usize) -> (usize, usize) {
    (
        (files / 16 * 3).min(CONNECTIONS_MAX),
        (files / 32).min(SCRIPTS_MAX),
    )
}

/// Runs a bounded number of probes concurrently. Clones are cheap.
#[derive(Debug, Clone)]
pub(super) struct Probes {
    connections: Arc<Slots>,
    scripts: Arc<Slots>,
    tls: Arc<tls::Tls>,
}

impl Probes {
    pub(super) fn new() -> Self {
        let files = getrlimit(Resource::Nofile)
            .current
            .and_then(|files| usize::try_from(files).ok());
        let (connections, scripts) = concurrency(files.unwrap_or(usize::MAX));
        let connections = Slots::new(connections);
        let scripts = Slots::new(scripts);
        Self {
            connections: Arc::new(connections),
            scripts: Arc::new(scripts),
            tls: Arc::default(),
        }
    }

    pub(super) fn with_tls(files: tls::CheckTls) -> Self {
        Self {
            tls: Arc::new(tls::Tls::new(files)),
            ..Self::new()
        }
    }

    /// Runs the probe of a check, and updates its `pace`. The timeout starts when the probe leaves
    /// the queue.
    pub(super) async fn run(&self, check: &CheckDefinition, pace: &mut Pace) -> Outcome {
        let (slots, default_timeout) = match check.probe {
            Probe::Script { .. } => (&self.scripts, SCRIPT_TIMEOUT),
            _ => (&self.connections, TIMEOUT),
        };
        let limit = Some(check.timeout).filter(|limit| !limit.is_zero());
        // Boxed, so that a probe in the queue does not hold the buffers of a TLS connection.
        let probe = || Box::pin(self.probe(check, limit.unwrap_or(default_timeout)));
        let Some(result) = slots.run(pace, probe).await else {
            return Outcome::Starved;
        };
        match result {
            Ok((health, output)) => Outcome::Result(health, shortened(output)),
            Err(Problem::Service(output)) => Outcome::Result(Health::Critical, shortened(output)),
            Err(Problem::Agent(reason)) => Outcome::NotRun(reason),
        }
    }

    async fn probe(
        &self,
        check: &CheckDefinition,
        limit: Duration,
    ) -> Result<(Health, String), Problem> {
        let options = &check.options;
        let deadline = Instant::now() + limit;
        let server_name = options.tls_server_name.as_deref();
        let tls = |skip_verify| tls::Client {
            tls: &self.tls,
            server_name,
            skip_verify,
        };
        let output = match &check.probe {
            Probe::Script { args } => return script::run(args, limit).await,
            Probe::Http {
                url,
                method,
                header,
                body,
                tls_skip_verify,
            } => {
                let call = http::Call {
                    url,
                    method,
                    header,
                    body,
                    follows_redirects: !options.disable_redirects,
                };
                return http::run(&call, tls(*tls_skip_verify), deadline).await;
            }
            Probe::Tcp { address } => match options.protocol {
                Protocol::Tcp => socket::tcp(address, None, deadline).await,
                Protocol::Tls { skip_verify } => {
                    socket::tcp(address, Some(tls(skip_verify)), deadline).await
                }
                Protocol::Udp => socket::udp(address, deadline).await,
                Protocol::H2Ping {
                    use_tls,
                    skip_verify,
                } => http2::ping(address, use_tls.then(|| tls(skip_verify)), deadline).await,
            },
            Probe::Grpc {
                target,
                use_tls,
                tls_skip_verify,
            } => grpc::run(target, use_tls.then(|| tls(*tls_skip_verify)), deadline).await,
            Probe::Ttl(_) | Probe::Alias { .. } => {
                Err(Problem::Agent("the check has no probe".to_owned()))
            }
        };
        Ok((Health::Passing, output?))
    }
}

#[cfg(test)]
mod tests;
