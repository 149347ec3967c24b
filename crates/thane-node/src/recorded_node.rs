//! Wraps the core in a single entry point, so that every input can be recorded.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thane_core::{
    Answer, Config, Entropy, Input, Measurements, Node as Core, Output, Seed, StreamId, Time,
};

use crate::error::StartError;
use crate::host::Host;
use crate::layer::Layer;
use crate::recorder::{Opened, Recorder};

/// A core and the recorder of its inputs. Dereferences to the core for read access.
#[derive(Debug)]
pub(crate) struct RecordedNode {
    /// Boxed, because its several kilobytes would otherwise be part of every future and stack frame
    /// that it moves through.
    core: Box<Core>,
    recorder: Option<Recorder>,
    /// The number of inputs.
    revision: Arc<AtomicU64>,
    pub(crate) host: Host,
    /// The time that inputs have taken since the driver last reset this.
    pub(crate) busy: Duration,
}

impl RecordedNode {
    pub(crate) fn new(
        host: Host,
        config: Config,
        seed: Seed,
        layers: Vec<Box<dyn Layer>>,
        recording: Option<Opened>,
    ) -> Result<Self, StartError> {
        let recorder = recording
            .map(|opened| opened.start(&config, seed))
            .transpose()?;
        let core =
            Core::with_layers(config, seed, Time::ZERO, layers).map_err(StartError::Config)?;
        Ok(Self {
            core: Box::new(core),
            recorder,
            revision: Arc::default(),
            busy: Duration::ZERO,
            host,
        })
    }

    /// Passes an input to the core. The caller must drain the outputs next.
    pub(crate) fn handle(&mut self, now: Time, input: Input) -> Answer {
        // Draw entropy only once the input is fixed. If a virtual machine is cloned after this
        // point, every clone handles the same input with the same entropy.
        if self.core.wants_entropy(&input) {
            // The system already provided the seed, so this should not fail. Even if it did, the
            // seed and the plaintext would still make nonces differ.
            let entropy = Entropy(self.host.random().unwrap_or_default());
            self.record_and_handle(now, Input::Entropy(entropy));
        }
        self.record_and_handle(now, input)
    }

    fn record_and_handle(&mut self, now: Time, input: Input) -> Answer {
        if let Some(recorder) = &mut self.recorder {
            recorder.input(now, &input);
        }
        let _step = crate::steps::begin(match input {
            #[cfg(feature = "layers")]
            Input::Kv(_) => "a write to the store",
            #[cfg(feature = "layers")]
            Input::Topics(_) => "a request for topics",
            #[cfg(feature = "layers")]
            Input::Services(_) => "a change of services",
            Input::Timeout => "the core's timers, such as expiring keys",
            Input::Packet { .. } | Input::StreamData { .. } => "data from another member",
            _ => "another input of the core",
        });
        let began = tokio::time::Instant::now();
        let answer = self.core.handle(now, input);
        self.busy += began.elapsed();
        // Increment before any output is visible, so that a caller reacting to an output sees a new
        // revision.
        self.revision.fetch_add(1, Ordering::Release);
        answer
    }

    /// A counter that changes with every input, and can be read from any thread.
    pub(crate) fn revision(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.revision)
    }

    /// Like [`RecordedNode::handle`], but for [`Input::StreamAccepted`].
    pub(crate) fn accept(&mut self, now: Time, input: Input) -> Option<StreamId> {
        match self.handle(now, input) {
            Answer::Stream(stream) => stream,
            other => unreachable!("unexpected response to an accepted stream: {other:?}"),
        }
    }

    /// The next output for the driver to handle, if any.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        let output = self.core.poll_output();
        if let (Some(recorder), Some(output)) = (&mut self.recorder, &output) {
            recorder.output(output);
        }
        output
    }

    /// See [`Core::take_measurements`]. Measurements affect no decisions, so they are not recorded.
    pub(crate) fn take_measurements(&mut self) -> Measurements {
        self.core.take_measurements()
    }

    /// The number of inputs since the recording stopped, if there was one.
    pub(crate) fn unrecorded(&self) -> u64 {
        self.recorder.as_ref().map_or(0, Recorder::unrecorded)
    }

    /// Flushes the recording to disk and returns the core.
    pub(crate) async fn finish(self) -> Box<Core> {
        if let Some(recorder) = self.recorder {
            recorder.finish().await;
        }
        self.core
    }
}

impl Deref for RecordedNode {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}
