//! Joining a cluster, and removing its failed members.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_core::cluster_log::LogId;
use thane_core::{CommandError, Input, Node as Core, Outcome, Prune, Replay};
use tokio::time::Instant;

use super::Node;
use super::broadcast::TURN_MAX;
use crate::addr::{self, JoinTarget};
use crate::addresses::PeerAddresses;
use crate::driver::{Command, Search, SeedSource};
use crate::error::{ForceLeaveError, JoinError};

/// How often a node that is waiting to join checks its progress.
const SEARCH_CHECK: Duration = Duration::from_millis(20);
/// Maximum time that a join waits for this member's voter. A member whose voter has not started by then
/// decides without it.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a join that reached at least one member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct JoinReport {
    /// The number of addresses with which state was exchanged. A name with several addresses counts
    /// once for each.
    pub contacted: usize,
    /// The addresses that failed, as they were given, each with its error message.
    pub failed: Vec<(String, String)>,
}

impl Node {
    /// Joins a cluster through these addresses. User events from before the join are not delivered.
    ///
    /// Each address has the form `[name/]host[:port]`, and the port defaults to this node's port. A
    /// host name expands to all its addresses (at most 64). A name that starts with an underscore
    /// (`_serf._tcp.example.com`), or that is written `dnssrv+NAME`, expands to the hosts and ports
    /// of its SRV records, in priority order. Names are resolved on every call; see
    /// [`Builder::dns_servers`](crate::Builder::dns_servers). All addresses are tried, and the join
    /// succeeds if at least one responds. An empty list also succeeds.
    ///
    /// The argument can also be a single address, and need not be a string: see [`PeerAddresses`].
    ///
    /// Once the names are resolved, the join continues even if the future is dropped.
    ///
    /// # Errors
    /// [`JoinError::NoneContacted`] with the error for each address, [`JoinError::AfterLeave`] or
    /// [`JoinError::Stopped`]. A service that may start before its peers should not exit on
    /// `NoneContacted`; use [`Builder::seeds`](crate::Builder::seeds), which keeps retrying.
    pub async fn join<I, Kind>(&self, addrs: I) -> Result<JoinReport, JoinError>
    where
        I: PeerAddresses<Kind>,
    {
        self.join_with(addrs, Replay::Ignore).await
    }

    /// Like [`Node::join`], but can replay the user events that the peers still remember.
    ///
    /// # Errors
    /// See [`Node::join`].
    pub async fn join_with<I, Kind>(
        &self,
        addrs: I,
        replay: Replay,
    ) -> Result<JoinReport, JoinError>
    where
        I: PeerAddresses<Kind>,
    {
        let given = addrs.into_texts();
        let log = self.log_id().await;
        match self.join_given(given.clone(), replay).await {
            Err(JoinError::NoneContacted(_)) if self.moves_from(log).await => {
                self.join_given(given, replay).await
            }
            result => result,
        }
    }

    async fn log_id(&self) -> Option<LogId> {
        self.read(|core| Some(core.cluster_log()?.id)).await?
    }

    /// Whether a join that has failed is worth repeating, because it has led this member to another Raft
    /// log. The first exchange fails while the member's voter decides on that.
    async fn moves_from(&self, log: Option<LogId>) -> bool {
        let deadline = Instant::now() + VERDICT_TIMEOUT;
        while self.read(Core::is_judging_log).await == Some(true) {
            if Instant::now() >= deadline {
                return true;
            }
            if self
                .pause_until(Instant::now() + SEARCH_CHECK)
                .await
                .is_none()
            {
                return false;
            }
        }
        log.is_some() && self.log_id().await != log
    }

    async fn join_given(
        &self,
        given: Vec<String>,
        replay: Replay,
    ) -> Result<JoinReport, JoinError> {
        // Resolve on the node's runtime, because the caller may have a different runtime or none.
        let resolver = self.inner.resolver.clone();
        let port = self.local_addr().port();
        let resolved = async move { addr::resolve_join(&resolver, &given, port).await };
        let (targets, mut failed) = self
            .inner
            .runtime
            .spawn(resolved)
            .await
            .map_err(|_ended| JoinError::Stopped)?;
        let mut addrs: Vec<_> = targets.iter().map(|target| target.addr).collect();
        let mut withheld = 0;
        if addr::is_only_own_name(&targets, &failed, self.name()) {
            addrs.push(self.advertise_addr());
        } else if !failed.is_empty() {
            let resolved = addrs.clone();
            // The cluster may be behind the names that did not resolve, so the core must see this
            // attempt fail.
            if self.read(move |core| core.is_only_seed(&resolved)).await == Some(true) {
                withheld = std::mem::take(&mut addrs).len();
            }
        }
        let joined = self.carry_out(Input::Join { addrs, replay }, |outcome| match outcome {
            Outcome::Join { contacted, failed } => Ok((contacted, failed)),
            other => Err(other),
        });
        let (contacted, not_contacted) = joined.await.map_err(|refused| match refused {
            CommandError::JoinAfterLeave => JoinError::AfterLeave,
            _ => JoinError::Stopped,
        })?;
        // As in Serf, the node's own address counts as contacted.
        let contacted = contacted + withheld;
        failed.extend(JoinTarget::blame(&targets, &not_contacted));
        if contacted == 0 && !failed.is_empty() {
            return Err(JoinError::NoneContacted(failed));
        }
        Ok(JoinReport { contacted, failed })
    }

    /// Waits until the node has joined the cluster through its [seeds](crate::Builder::seeds): a
    /// member has responded and the two have exchanged state, including topic definitions. Messages
    /// and keys may still be in transit. A node without seeds, or that is its own only seed, waits only
    /// for the members that it remembers from its previous run.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use thane::Node;
    ///
    /// let db = Node::builder().name("db").bind("127.0.0.1:0").start().await?;
    /// let web = Node::builder().name("web").bind("127.0.0.1:0").seeds(db.local_addr()).start().await?;
    /// web.joined(Duration::from_secs(10)).await?;
    /// assert_eq!(web.members().await.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`JoinError::NoneContacted`], with the error for each seed, if no member responds within
    /// `timeout`. The node keeps trying, so the first member of a cluster can ignore this error.
    /// Also [`JoinError::AfterLeave`] or [`JoinError::Stopped`].
    pub async fn joined(&self, timeout: Duration) -> Result<(), JoinError> {
        let begun = Instant::now();
        loop {
            let search = self
                .ask(|reply| Command::Search { reply })
                .await
                .ok_or(JoinError::Stopped)?;
            let left = timeout.saturating_sub(begun.elapsed());
            let is_late = left.is_zero();
            match search {
                Search::Over => return Ok(()),
                Search::Exchanging if is_late => return Ok(()),
                Search::Left => return Err(JoinError::AfterLeave),
                Search::Alone { seeds, failed, .. } if is_late => {
                    return Err(JoinError::NoneContacted(with_timeouts(
                        seeds, failed, timeout,
                    )));
                }
                Search::Rejoining(_) if is_late => {
                    let why =
                        format!("Failed to re-join any previously known node within {timeout:?}");
                    return Err(JoinError::NoneContacted(vec![(String::new(), why)]));
                }
                Search::Exchanging | Search::Alone { .. } | Search::Rejoining(_) => {}
            }
            self.pause_until(Instant::now() + left.min(SEARCH_CHECK))
                .await
                .ok_or(JoinError::Stopped)?;
        }
    }

    /// Replaces the seeds that [`Builder::seeds`](crate::Builder::seeds) set at startup. An empty
    /// list disables discovery. Discovery starts immediately if the node knows no other live
    /// member.
    ///
    /// If the future is dropped, the change still takes effect. A node that has stopped ignores it.
    pub async fn set_seeds<I, Kind>(&self, names: I)
    where
        I: PeerAddresses<Kind>,
    {
        let names = names.into_texts();
        // There is nothing to do if the node has stopped.
        _ = self
            .ask(|reply| Command::SetSeeds {
                names,
                source: None,
                reply,
            })
            .await;
    }

    /// Like [`Node::set_seeds`], but each lookup also calls `source` for more addresses, for
    /// example from a cloud's API. The members of a cluster take turns, so the total rate of calls
    /// does not grow with the cluster. A node that is alone calls it with a backoff. `source` runs
    /// on the node's runtime, and must end within a bounded time.
    pub async fn set_seeds_with<I, Kind, F>(
        &self,
        names: I,
        source: impl Fn() -> F + Send + Sync + 'static,
    ) where
        I: PeerAddresses<Kind>,
        F: Future<Output = Vec<String>> + Send + 'static,
    {
        let names = names.into_texts();
        let source = Some(SeedSource(Arc::new(move || Box::pin(source()))));
        _ = self
            .ask(|reply| Command::SetSeeds {
                names,
                source,
                reply,
            })
            .await;
    }

    /// The seeds that respond but belong to another cluster, each with the evidence. If this node
    /// has not tried its seeds recently and `timeout` is not zero, it tries them first, and waits
    /// that long for the result.
    pub async fn foreign_seeds(&self, timeout: Duration) -> Vec<(SocketAddr, String)> {
        let deadline = Instant::now() + timeout;
        if !timeout.is_zero() {
            self.submit(Input::VisitSeeds).await;
        }
        while Instant::now() < deadline && self.read(Core::is_visiting_seeds).await == Some(true) {
            self.pause_until(deadline.min(Instant::now() + SEARCH_CHECK))
                .await;
        }
        self.read(Core::foreign_seeds).await.unwrap_or_default()
    }

    /// Announces that a failed member has left permanently. [`Prune::Erase`] also removes it from
    /// the member list immediately.
    ///
    /// If the future is dropped, the force-leave still takes effect.
    ///
    /// # Errors
    /// If the request is rejected, or could not be broadcast in time.
    pub async fn force_leave(&self, name: &str, prune: Prune) -> Result<(), ForceLeaveError> {
        self.ensure_admitted()?;
        let spread = self.carry_out(
            Input::ForceLeave {
                name: name.to_owned(),
                prune,
            },
            |outcome| match outcome {
                Outcome::ForceLeave(spread) => Ok(spread),
                other => Err(other),
            },
        );
        Ok(spread.await??)
    }

    /// Until the first join, this node knows no peers and its Lamport clocks are behind, so the
    /// others would drop its messages as old. Returns `None` if the node has stopped.
    pub(crate) async fn wait_for_first_join(&self) -> Option<()> {
        while self.inner.start.elapsed() < TURN_MAX
            && let Search::Alone {
                is_retrying: false, ..
            } = self.ask(|reply| Command::Search { reply }).await?
        {
            self.pause_until(Instant::now() + SEARCH_CHECK).await?;
        }
        Some(())
    }

    /// Like [`Self::wait_for_first_join`], but for a join that the application has
    /// [announced](crate::Builder::expect_join), as the agent does.
    pub(crate) async fn wait_for_announced_join(&self) -> Option<()> {
        while self.inner.start.elapsed() < TURN_MAX
            && self.read(thane_core::Node::awaits_first_join).await?
        {
            self.pause_until(Instant::now() + SEARCH_CHECK).await?;
        }
        Some(())
    }
}

/// Adds a timeout error for each seed that has neither responded nor failed.
fn with_timeouts(
    seeds: Vec<String>,
    mut failed: Vec<(String, String)>,
    timeout: Duration,
) -> Vec<(String, String)> {
    for seed in seeds {
        if failed.iter().all(|(given, _)| *given != seed) {
            let why = format!("Failed to join {seed}: no response within {timeout:?}");
            failed.push((seed, why));
        }
    }
    failed
}
