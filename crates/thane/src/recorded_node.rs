//! The core with a single way in, so that every input can be recorded.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thane_core::{Answer, Config, Entropy, Input, Measurements, Node as Core, Output, Seed, StreamId, Time};

use crate::error::StartError;
use crate::layer::Layer;
use crate::recorder::{Opened, Recorder};

/// A core, and the recorder of its inputs. It dereferences to the core for reading.
#[derive(Debug)]
pub(crate) struct RecordedNode {
    /// Boxed, because its several kilobytes would otherwise be part of every future and stack frame that it moves through.
    core: Box<Core>,
    recorder: Option<Recorder>,
    /// The number of inputs.
    revision: Arc<AtomicU64>,
}

impl RecordedNode {
    pub(crate) fn new(
        config: Config,
        seed: Seed,
        layers: Vec<Box<dyn Layer>>,
        recording: Option<Opened>,
    ) -> Result<Self, StartError> {
        let recorder = recording.map(|opened| opened.start(&config, seed)).transpose()?;
        let core = Core::with_layers(config, seed, Time::ZERO, layers).map_err(StartError::Config)?;
        Ok(Self { core: Box::new(core), recorder, revision: Arc::default() })
    }

    /// See [`Core::use_typed_errors`].
    pub(crate) fn use_typed_errors(&mut self) {
        self.core.use_typed_errors();
    }

    /// Passes an input to the core. Its outputs must be taken next.
    pub(crate) fn handle(&mut self, now: Time, input: Input) -> Answer {
        // The input is settled: of a virtual machine that is copied from here on, each copy does the same with it.
        if self.core.wants_entropy(&input) {
            self.tell(now, Input::Entropy(entropy()));
        }
        self.tell(now, input)
    }

    fn tell(&mut self, now: Time, input: Input) -> Answer {
        if let Some(recorder) = &mut self.recorder {
            recorder.input(now, &input);
        }
        let answer: Answer = self.core.handle(now, input);
        // This comes before any output is visible, so that a caller that reacts to one sees a new revision.
        self.revision.fetch_add(1, Ordering::Release);
        answer
    }

    /// A number that is another one after each input, to be read from anywhere.
    pub(crate) fn revision(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.revision)
    }

    /// As [`RecordedNode::handle`], for [`Input::StreamAccepted`].
    pub(crate) fn accept(&mut self, now: Time, input: Input) -> Option<StreamId> {
        match self.handle(now, input) {
            Answer::Stream(stream) => stream,
            other => unreachable!("a stream was answered with {other:?}"),
        }
    }

    /// The next task for the driver, if there is one.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        let output = self.core.poll_output();
        if let (Some(recorder), Some(output)) = (&mut self.recorder, &output) {
            recorder.output(output);
        }
        output
    }

    /// See [`Core::take_measurements`]; they decide nothing and are not recorded.
    pub(crate) fn take_measurements(&mut self) -> Measurements {
        self.core.take_measurements()
    }

    /// The number of inputs after the end of the recording, if there was one.
    pub(crate) fn unrecorded(&self) -> u64 {
        self.recorder.as_ref().map_or(0, Recorder::unrecorded)
    }

    /// The core alone, when all that was recorded is on the disk.
    pub(crate) async fn finish(self) -> Box<Core> {
        if let Some(recorder) = self.recorder {
            recorder.finish().await;
        }
        self.core
    }
}

/// Fresh randomness of the operating system. It must not come from a generator or a cache in this process, since a
/// copy of the machine's memory would have the same.
fn entropy() -> Entropy {
    let mut bytes = [0; 16];
    // The system has provided randomness for the seed, and does not stop to. If it did, the seed and the plaintext
    // would still make nonces differ.
    _ = getrandom::fill(&mut bytes);
    Entropy(bytes)
}

impl Deref for RecordedNode {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}
