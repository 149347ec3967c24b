//! The first inputs of a node, which start its built-in layers and restore their state.

use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;

use super::built_in::is_enabled;
use crate::api::identity::Mode;
use crate::config::Config;
use crate::input::{Answer, IdentityInput, Input};
use crate::layers::handover;
use crate::layers::kv::{self, command::KvCommand};
use crate::layers::operator::{self, command::OperatorCommand};
use crate::layers::services::{self, command::ServicesCommand};
use crate::layers::topics::{self, command::TopicCommand};
use crate::trust::credential::Identity;
use crate::trust::signature::PublicKey;
use crate::util::rng::Seed;
use crate::util::time::{Time, milliseconds};

type Rows = Vec<(Bytes, Bytes)>;

/// The sequence of inputs with which every driver starts a node.
///
/// Run it right after creating the node, before [`Input::Restore`] and any traffic. Each step is an
/// ordinary input, so a recording includes it.
///
/// ```
/// use thane_core::{Config, Node, Seed, Startup, Time};
///
/// let mut config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
/// config.topics = true;
/// let startup = Startup::new(&config, Time::ZERO, 1_790_000_000_000, [8; 32]);
/// let mut node = Node::new(config, Seed::from(7), Time::ZERO).unwrap();
/// startup.run(|_layer, _from| Ok(None), |input| node.handle(Time::ZERO, input))?;
/// # Ok::<(), thane_core::StartupError>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct Startup {
    /// The keys whose [operator records](crate::operator) the node trusts. If there are any, the
    /// node must run that layer.
    pub operator_keys: Vec<PublicKey>,
    /// The member's [identity](crate::identity), unless identities are off.
    pub identity: Option<(Identity, Mode)>,
    /// How long the layers wait for a join. See [`Input::ExpectJoin`].
    pub join_timeout: Option<Duration>,
    /// See [`Input::SkipEarlierEvents`].
    pub skips_earlier_events: bool,
    /// See [`Input::LimitTopicMemory`]. The limit already applies while rows are restored.
    pub topic_memory: Option<u64>,
    layers: Vec<u8>,
    hands_over: bool,
    unix_ms: u64,
    /// The Unix time of [`Time::ZERO`], in milliseconds.
    epoch: u64,
    key_seed: Seed,
}

/// The reason a [`Startup`] failed. Discard the node, because its state is incomplete.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StartupError {
    /// A layer could not be started, usually because its rows are unreadable.
    #[error("{0}")]
    Layer(String),
    /// The node rejected its identity.
    #[error(transparent)]
    Identity(thane_wire::Error),
}

impl Startup {
    /// Prepares the start of a node with these settings. `unix_ms` is the wall-clock time at `now`.
    /// The secret `key_seed` becomes the member's key for signed topics, unless one is stored.
    pub fn new(config: &Config, now: Time, unix_ms: u64, key_seed: [u8; 32]) -> Self {
        let mut layers = vec![
            topics::NUMBER,
            kv::NUMBER,
            services::NUMBER,
            kv::SYSTEM_NUMBER,
            kv::SHARED_NUMBER,
        ];
        layers.retain(|layer| is_enabled(*layer, config));
        Self {
            operator_keys: Vec::new(),
            identity: None,
            join_timeout: None,
            skips_earlier_events: false,
            topic_memory: None,
            layers,
            hands_over: is_enabled(handover::NUMBER, config),
            unix_ms,
            epoch: unix_ms.saturating_sub(milliseconds(now.since_start())),
            key_seed: Seed(key_seed),
        }
    }

    /// Passes each input to `handle`, which calls [`Node::handle`](crate::Node::handle).
    ///
    /// `read(layer, from)` returns any number of a layer's [rows](crate::layer::rows), in order,
    /// starting at the key `from`. It returns an empty list after the last row, and `None` if the
    /// driver does not persist the layer.
    ///
    /// # Errors
    /// If `read` fails, or the node rejects an input.
    pub fn run(
        mut self,
        mut read: impl FnMut(u8, &[u8]) -> Result<Option<Rows>, String>,
        mut handle: impl FnMut(Input) -> Answer,
    ) -> Result<(), StartupError> {
        let mut send = |input| check(handle(input));
        if !self.operator_keys.is_empty() {
            self.layers.push(operator::NUMBER);
        }
        if let Some(bytes) = self.topic_memory
            && self.layers.contains(&topics::NUMBER)
        {
            send(Input::LimitTopicMemory { bytes })?;
        }
        let mut has_replicas = false;
        for &layer in &self.layers {
            send(self.input(layer, Step::Begin))?;
            let mut from = Vec::new();
            while let Some(rows) = read(layer, &from).map_err(StartupError::Layer)? {
                let Some((last, _)) = rows.last() else {
                    send(self.input(layer, Step::Keep))?;
                    break;
                };
                from = [&last[..], &[0]].concat();
                has_replicas = true;
                send(self.input(layer, Step::Restore(rows)))?;
            }
            if layer == topics::NUMBER {
                send(Input::Topics(TopicCommand::Key {
                    seed: self.key_seed.0,
                    made: self.unix_ms,
                    renews: false,
                }))?;
            }
        }

        if self.hands_over
            && let Some(rows) =
                read_all(&mut read, handover::NUMBER).map_err(StartupError::Layer)?
        {
            let layer = handover::NUMBER;
            let command = handover::Command::Restore { rows, has_replicas }.encode();
            send(Input::Layer { layer, command })?;
        }
        if let Some((identity, mode)) = self.identity {
            send(Input::Identity(IdentityInput::Start { identity, mode }))?;
        }
        if let Some(timeout) = self.join_timeout
            && !self.layers.is_empty()
        {
            let timeout_ms = milliseconds(timeout);
            send(Input::ExpectJoin { timeout_ms })?;
        }
        if self.skips_earlier_events {
            send(Input::SkipEarlierEvents)?;
        }
        Ok(())
    }

    fn input(&self, layer: u8, step: Step) -> Input {
        let epoch = self.epoch;
        match layer {
            topics::NUMBER => Input::Topics(match step {
                Step::Begin => TopicCommand::Begin { epoch },
                Step::Restore(rows) => TopicCommand::Restore { rows },
                Step::Keep => TopicCommand::Keep,
            }),
            services::NUMBER => Input::Services(match step {
                Step::Begin => ServicesCommand::Begin { epoch },
                Step::Restore(rows) => ServicesCommand::Restore { rows },
                Step::Keep => ServicesCommand::Keep,
            }),
            operator::NUMBER => {
                let command = match step {
                    Step::Begin => OperatorCommand::Trust {
                        keys: self.operator_keys.clone(),
                    },
                    Step::Restore(rows) => OperatorCommand::Restore { rows },
                    Step::Keep => OperatorCommand::Keep,
                };
                Input::Layer {
                    layer,
                    command: command.encode(),
                }
            }
            _store => {
                let command = match step {
                    Step::Begin => KvCommand::Begin { epoch },
                    Step::Restore(rows) => KvCommand::Restore { rows },
                    Step::Keep => KvCommand::Keep,
                };
                match layer {
                    kv::NUMBER => Input::Kv(command),
                    _ => Input::Layer {
                        layer,
                        command: command.encode(),
                    },
                }
            }
        }
    }
}

/// The steps that start each layer.
enum Step {
    Begin,
    Restore(Rows),
    /// Makes the layer persist its changes.
    Keep,
}

/// Returns all rows of a layer, or `None` if the driver does not persist it.
fn read_all(
    read: &mut impl FnMut(u8, &[u8]) -> Result<Option<Rows>, String>,
    layer: u8,
) -> Result<Option<Rows>, String> {
    let mut all = Rows::new();
    let mut from = Vec::new();
    while let Some(rows) = read(layer, &from)? {
        let Some((last, _)) = rows.last() else {
            return Ok(Some(all));
        };
        from = [&last[..], &[0]].concat();
        all.extend(rows);
    }
    Ok(None)
}

fn check(answer: Answer) -> Result<(), StartupError> {
    match answer {
        Answer::Topics(Err(error))
        | Answer::Kv(Err(error))
        | Answer::Services(Err(error))
        | Answer::Layer(Err(error)) => Err(StartupError::Layer(error.to_string())),
        Answer::Identity(Err(error)) => Err(StartupError::Identity(error)),
        _ => Ok(()),
    }
}
