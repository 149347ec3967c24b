//! Reading what happened in a recording without replaying the node's decisions.

use super::frames::Piece;
use super::{End, Happening, Header, Recording, RecordingError};
use crate::input::Input;
use crate::migrate::v0_1_0::MessageObserver;
use crate::node::codec;
use crate::util::time::Time;

/// Reads the inputs and outcomes stored in a recording from any release.
///
/// A [`super::Replay`] gives more detail, but only if this release would make the same decisions.
#[derive(Debug)]
pub struct Story<'a> {
    recording: Recording<'a>,
    /// Used only for recordings without outcomes.
    overheard: Option<MessageObserver>,
    /// The part of the next passage that has been read, or `None` at the end.
    next: Option<Passage>,
    /// The error that follows the last passage.
    damage: Option<RecordingError>,
}

/// One input with its outcomes.
#[derive(Debug, Clone, PartialEq)]
pub struct Passage {
    /// The time of the input.
    pub at: Time,
    /// The input, or `None` for the start of the node or an input that this release does not know.
    pub input: Option<Input>,
    /// The outcomes.
    pub happened: Vec<Happening>,
}

impl<'a> Story<'a> {
    /// Opens a recording and reads its header.
    ///
    /// # Errors
    /// Same as [`Recording::open`].
    pub fn open(file: &'a [u8]) -> Result<Self, RecordingError> {
        let recording = Recording::open(file)?;
        let config = &recording.header().config;
        // If the settings do not yield a valid codec, messages cannot be decoded.
        let listen = || {
            codec(config)
                .ok()
                .map(|codec| MessageObserver::new(codec, config.bind_port))
        };
        let overheard = if recording.has_outcomes() {
            None
        } else {
            listen()
        };
        let start = Passage {
            at: Time::ZERO,
            input: None,
            happened: Vec::new(),
        };
        Ok(Self {
            recording,
            overheard,
            next: Some(start),
            damage: None,
        })
    }

    /// Returns the next passage, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the recording is corrupt. All earlier passages are valid.
    pub fn next_passage(&mut self) -> Result<Option<Passage>, RecordingError> {
        let Some(mut passage) = self.next.take() else {
            return self.damage.take().map_or(Ok(None), Err);
        };
        loop {
            let piece = self.recording.next_piece().unwrap_or_else(|damage| {
                self.damage = Some(damage);
                None
            });
            match piece {
                None => return Ok(Some(passage)),
                Some(Piece::Happened(more)) => passage.happened.extend(more),
                // Entropy belongs to the input that follows.
                Some(
                    Piece::Input {
                        input: Ok(Input::Entropy(_)),
                        ..
                    }
                    | Piece::Outputs { .. }
                    | Piece::End(_)
                    | Piece::Unknown(_),
                ) => {}
                Some(Piece::Input { at, input }) => {
                    let input = input.ok();
                    let heard = self.overheard.as_mut().zip(input.as_ref());
                    let happened =
                        heard.map_or_default(|(overheard, input)| overheard.observe(input));
                    self.next = Some(Passage {
                        at,
                        input,
                        happened,
                    });
                    return Ok(Some(passage));
                }
            }
        }
    }

    /// Returns the recording's header.
    pub fn header(&self) -> &Header {
        self.recording.header()
    }

    /// Returns whether the recording contains outcomes. Format 1 recordings have only inputs.
    pub fn has_outcomes(&self) -> bool {
        self.recording.has_outcomes()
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
