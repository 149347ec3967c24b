//! Replaying a recording by feeding its inputs to a node with the same settings and seed.

use std::fmt;

use thiserror::Error;

use super::{End, Entry, Header, Recording, RecordingError};
use crate::api::output::Output;
use crate::api::output_hash::OutputHash;
use crate::config::ConfigError;
use crate::input::{Answer, Input};
use crate::layer::Layer;
use crate::node::Node;
use crate::util::time::Time;

/// A replay in progress.
#[derive(Debug)]
pub struct Replay<'a> {
    recording: Recording<'a>,
    node: Node,
    hash: OutputHash,
    /// The number of outputs since the last comparison, and the number verified so far.
    outputs: u64,
    checked: u64,
    inputs: u64,
    /// The outputs from startup, until the first step returns them.
    start: Option<Vec<Output>>,
    /// The next input, if it has been peeked.
    next: Option<(Time, Input)>,
    /// The last step, for reporting a difference.
    last: Option<(Time, String)>,
}

/// One input and its results.
#[derive(Debug)]
pub struct Step {
    /// The time of the input.
    pub at: Time,
    /// The input, or `None` for the start of the node.
    pub input: Option<Input>,
    /// The return value, if the input was a command.
    pub answer: Answer,
    /// The node's outputs.
    pub outputs: Vec<Output>,
}

/// The reason a replay cannot start or continue.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The recording cannot be read.
    #[error(transparent)]
    Recording(#[from] RecordingError),
    /// The recorded settings are invalid.
    #[error("the settings in the recording are invalid: {}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Config(Vec<ConfigError>),
    /// The node's decisions differ from the recording.
    #[error("{0}")]
    Difference(Box<Difference>),
}

/// The first point at which the decisions differ from the recording.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The number of the input, counted from 1. 0 is the start of the node.
    pub input: u64,
    /// The time of the input.
    pub at: Time,
    /// A description of the input.
    pub what: String,
    /// The number of outputs recorded for the input.
    pub recorded: u64,
    /// The number of outputs in the replay.
    pub replayed: u64,
    /// The release that made the recording.
    pub version: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            input,
            at,
            what,
            recorded,
            replayed,
            version,
        } = self;
        write!(
            f,
            "the replay diverges at input {input}, {at} after the start ({what}): "
        )?;
        if recorded == replayed {
            write!(
                f,
                "the number of outputs matches the recording ({recorded}), but their contents \
                 differ"
            )?;
        } else {
            write!(
                f,
                "{recorded} outputs were recorded, but the replay produced {replayed}"
            )?;
        }
        let here = env!("CARGO_PKG_VERSION");
        if *version == here {
            write!(
                f,
                ". Replay it with the build of {version} that recorded it; if that is this \
                 binary, please report a bug"
            )
        } else {
            write!(
                f,
                ". It was recorded by version {version}, but this is {here}; replay it with the \
                 version that recorded it"
            )
        }
    }
}

impl<'a> Replay<'a> {
    /// Starts a node in the same way as the recorded node.
    ///
    /// # Errors
    /// Fails if the file is not a recording or its settings are invalid.
    pub fn new(file: &'a [u8]) -> Result<Self, ReplayError> {
        Self::with_layers(file, Vec::new())
    }

    /// Starts a replay of a node that had layers. They must be in the same state as when that node
    /// started.
    ///
    /// # Errors
    /// Same as [`Replay::new`].
    pub fn with_layers(file: &'a [u8], layers: Vec<Box<dyn Layer>>) -> Result<Self, ReplayError> {
        let recording = Recording::open(file)?;
        let header = recording.header();
        let node = Node::with_layers(header.config.clone(), header.seed, Time::ZERO, layers)
            .map_err(ReplayError::Config)?;
        let mut replay = Self {
            hash: OutputHash::default(),
            outputs: 0,
            checked: 0,
            inputs: 0,
            start: None,
            next: None,
            last: None,
            recording,
            node,
        };
        replay.start = Some(replay.drain());
        Ok(replay)
    }

    /// Returns the time of the next step without playing it, or `None` at the end.
    ///
    /// # Errors
    /// Same as [`Replay::step`].
    pub fn next_at(&mut self) -> Result<Option<Time>, ReplayError> {
        if self.start.is_some() {
            return Ok(Some(Time::ZERO));
        }
        if self.next.is_none() {
            self.next = self.next_input()?;
        }
        Ok(self.next.as_ref().map(|(at, _input)| *at))
    }

    /// Reads up to the next input, verifying the previous input's outputs along the way.
    fn next_input(&mut self) -> Result<Option<(Time, Input)>, ReplayError> {
        loop {
            match self.recording.next_entry()? {
                None => return Ok(None),
                Some(Entry::End(_)) => {}
                Some(Entry::Outputs { count, hash }) => self.compare(count, hash)?,
                // Entropy belongs to the input that follows, and is not a separate step.
                Some(Entry::Input {
                    at,
                    input: input @ Input::Entropy(_),
                }) => {
                    self.node.handle(at, input);
                }
                Some(Entry::Input { at, input }) => return Ok(Some((at, input))),
            }
        }
    }

    /// Plays the next input, or returns `None` at the end.
    ///
    /// # Errors
    /// Fails if the recording is corrupt or the node's decisions differ from it. All earlier steps
    /// are valid.
    pub fn step(&mut self) -> Result<Option<Step>, ReplayError> {
        if let Some(outputs) = self.start.take() {
            return Ok(Some(Step {
                at: Time::ZERO,
                input: None,
                answer: Answer::Nothing,
                outputs,
            }));
        }
        let next = match self.next.take() {
            Some(next) => Some(next),
            None => self.next_input()?,
        };
        let Some((at, input)) = next else {
            return Ok(None);
        };
        self.inputs += 1;
        self.last = Some((at, describe(&input)));
        let answer = self.node.handle(at, input.clone());
        let outputs = self.drain();
        Ok(Some(Step {
            at,
            input: Some(input),
            answer,
            outputs,
        }))
    }

    fn drain(&mut self) -> Vec<Output> {
        let outputs: Vec<Output> = std::iter::from_fn(|| self.node.poll_output()).collect();
        for output in &outputs {
            self.hash.output(output);
        }
        self.outputs += outputs.len() as u64;
        outputs
    }

    fn compare(&mut self, count: u64, hash: u64) -> Result<(), ReplayError> {
        let replayed = std::mem::take(&mut self.outputs);
        if replayed == count && self.hash.value() == hash {
            self.checked += replayed;
            return Ok(());
        }
        let (at, what) = self
            .last
            .clone()
            .unwrap_or_else(|| (Time::ZERO, "the start".to_owned()));
        Err(ReplayError::Difference(Box::new(Difference {
            input: self.inputs,
            at,
            what,
            recorded: count,
            replayed,
            version: self.recording.header().version.clone(),
        })))
    }

    /// The node as it is after the last step.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the recording's header.
    pub fn header(&self) -> &Header {
        self.recording.header()
    }

    /// Returns the number of inputs played so far.
    pub fn inputs(&self) -> u64 {
        self.inputs
    }

    /// Returns the number of outputs verified against the recording.
    pub fn checked(&self) -> u64 {
        self.checked
    }

    /// See [`Recording::torn_bytes`].
    pub fn torn_bytes(&self) -> usize {
        self.recording.torn_bytes()
    }

    /// See [`Recording::end`].
    pub fn end(&self) -> Option<End> {
        self.recording.end()
    }
}

/// Briefly describes an input.
fn describe(input: &Input) -> String {
    match input {
        Input::ExpectJoin { timeout_ms } => format!("expect a join within {timeout_ms} ms"),
        Input::StreamProgress { stream } => format!("stream {} is still sending", stream.0),
        Input::AllowCallers { connections } => format!("allow {connections} more callers"),
        Input::SkipEarlierEvents => "skip the events from before the first join".to_owned(),
        Input::RestoreEventLedger { .. } => "restore the ledger of user events".to_owned(),
        Input::Log(command) => format!("Raft log: {command:?}"),
        Input::LimitTopicMemory { bytes } => format!("limit topics to {bytes} bytes"),
        Input::Entropy(_) => "fresh entropy".to_owned(),
        Input::Timeout => "time passed".to_owned(),
        Input::Packet { from, packet } => format!("a packet of {} bytes from {from}", packet.len()),
        Input::SendFailed { to, error } => format!("a packet to {to} could not be sent: {error}"),
        Input::SendsHeld => "packets cannot be sent for now".to_owned(),
        Input::SendsResumed => "packets can be sent again".to_owned(),
        Input::VisitSeeds => "check the seeds".to_owned(),
        Input::Stopping => "the node is stopping".to_owned(),
        Input::AddressChanged { addr } => format!("the address changed to {addr}"),
        Input::StreamAccepted { from } => format!("a stream from {from}"),
        Input::StreamConnected { stream } => format!("stream {} connected", stream.0),
        Input::StreamData { stream, bytes } => {
            format!("{} bytes on stream {}", bytes.len(), stream.0)
        }
        Input::StreamEnded { stream } => format!("stream {} ended", stream.0),
        Input::StreamFailed { stream, failure } => {
            format!("stream {} failed: {failure:?}", stream.0)
        }
        Input::KeyringPersisted { .. } => "the keyring was written".to_owned(),
        Input::SeedsLookedUp { addrs } => {
            format!("the seeds resolved to {} addresses", addrs.len())
        }
        Input::SeedsChanged { count } => format!("there are {count} seeds"),
        Input::Kept { layer, .. } => format!("a record of layer {layer} was written"),
        Input::Restore(_) => "the snapshot of a previous run".to_owned(),
        Input::Join { addrs, .. } => format!("join {addrs:?}"),
        Input::Leave => "leave".to_owned(),
        Input::ForceLeave { name, .. } => format!("force-leave {name:?}"),
        Input::UserEvent { name, .. } => format!("user event {name:?}"),
        Input::SetTags(_) => "new tags".to_owned(),
        Input::Query { name, .. } => format!("query {name:?}"),
        Input::CancelQuery(_) => "a query was canceled".to_owned(),
        Input::Respond { .. } => "a response to a query".to_owned(),
        Input::Keys { .. } => "a keyring command".to_owned(),
        Input::Layer { layer, .. } => format!("a command for layer {layer}"),
        #[cfg(feature = "layers")]
        Input::Topics(_) => "a topic command".to_owned(),
        #[cfg(feature = "layers")]
        Input::Kv(_) => "a store command".to_owned(),
        #[cfg(feature = "layers")]
        Input::Services(_) => "a service command".to_owned(),
        #[cfg(feature = "layers")]
        Input::Call(_) => "a call".to_owned(),
        Input::Identity(input) => input.describe(),
    }
}
