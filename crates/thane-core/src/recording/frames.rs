//! The file format: length-prefixed entries, each followed by a checksum that is chained to the
//! previous entry's.

use std::time::Duration;

use crc32fast::Hasher;

use super::values::{Malformed, Reader, Taken, Value, malformed, put_slice};
use super::{End, Happening, Header, MAGIC, RecordingError};
use crate::api::output::Output;
use crate::api::output_hash::OutputHash;
use crate::config::Config;
use crate::input::Input;
use crate::util::rng::Seed;
use crate::util::time::Time;

/// Kinds of entries.
const HEADER: u8 = 0;
const INPUT: u8 = 1;
const OUTPUTS: u8 = 2;
const END: u8 = 3;
const HAPPENED: u8 = 4;

/// The first format has no [`HAPPENED`].
const FORMATS: std::ops::RangeInclusive<u16> = 1..=2;

const CHECKSUM_BYTES: usize = 4;
/// Maximum duration of a recording. It is far below the clock's limit, where timers would saturate
/// and fire in an endless loop.
const LONGEST: Duration = Duration::from_hours(100 * 366 * 24);

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// An input to the node.
    Input {
        /// The time of the input.
        at: Time,
        /// The input.
        input: Input,
    },
    /// A hash of the outputs since the last such entry.
    Outputs {
        /// The number of outputs.
        count: u64,
        /// The hash of all outputs since the node started.
        hash: u64,
    },
    /// The end of the recording, with the reason.
    End(End),
}

/// A decoded entry, or a placeholder for an entry that this release does not understand.
#[derive(Debug)]
pub(super) enum Piece {
    Input { at: Time, input: Taken<Input> },
    Outputs { count: u64, hash: u64 },
    Happened(Vec<Happening>),
    End(End),
    Unknown(Malformed),
}

/// Encodes a node's inputs and outputs. Each method that writes entries appends them to the given
/// vector.
#[derive(Debug)]
pub struct Recorder {
    chain: u32,
    last: Time,
    hash: OutputHash,
    /// The number of outputs since the last outputs entry.
    outputs: u64,
    /// The length-prefixed outcomes since the last input.
    happened: Vec<u8>,
    body: Vec<u8>,
}

impl Recorder {
    /// Begins a recording.
    pub fn new(header: &Header, file: &mut Vec<u8>) -> Self {
        file.extend_from_slice(MAGIC);
        let mut recorder = Self {
            chain: crc32fast::hash(MAGIC),
            last: Time::ZERO,
            hash: OutputHash::default(),
            outputs: 0,
            happened: Vec::new(),
            body: Vec::new(),
        };
        recorder.entry(file, |body| {
            body.push(HEADER);
            header.version.put(body);
            header.started_unix_ns.put(body);
            body.extend(header.seed.0);
            header.config.put(body);
        });
        recorder
    }

    /// Records an input, after flushing the previous input's outputs.
    pub fn input(&mut self, now: Time, input: &Input, file: &mut Vec<u8>) {
        self.settle(file);
        let since = now.since(self.last).as_nanos() as u64;
        self.last = self.last.max(now);
        self.entry(file, |body| {
            body.push(INPUT);
            since.put(body);
            input.put(body);
        });
    }

    /// Records an output.
    pub fn output(&mut self, output: &Output) {
        self.hash.output(output);
        self.outputs += 1;
        if let Some(happening) = Happening::to_record(output) {
            self.body.clear();
            happening.put(&mut self.body);
            put_slice(&self.body, &mut self.happened);
        }
    }

    /// Flushes the outputs produced since the last input.
    pub fn settle(&mut self, file: &mut Vec<u8>) {
        let count = std::mem::take(&mut self.outputs);
        if !self.happened.is_empty() {
            let mut happened = std::mem::take(&mut self.happened);
            self.entry(file, |body| {
                body.push(HAPPENED);
                body.extend_from_slice(&happened);
            });
            happened.clear();
            self.happened = happened;
        }
        if count > 0 {
            self.outputs_entry(count, self.hash.value(), file);
        }
    }

    /// Records the end of the recording, with the reason.
    pub fn end(&mut self, end: End, file: &mut Vec<u8>) {
        self.entry(file, |body| {
            body.push(END);
            body.push(match end {
                End::Stopped => 0,
                End::SizeLimit => 1,
                End::Behind => 2,
            });
        });
    }

    /// Appends the number of outputs since the last input, and the hash of all outputs so far.
    pub(super) fn outputs_entry(&mut self, count: u64, hash: u64, file: &mut Vec<u8>) {
        self.entry(file, |body| {
            body.push(OUTPUTS);
            count.put(body);
            body.extend(hash.to_le_bytes());
        });
    }

    fn entry(&mut self, file: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        self.body.clear();
        write(&mut self.body);
        self.body.len().put(file);
        file.extend_from_slice(&self.body);
        self.chain = chained(self.chain, &self.body);
        file.extend(self.chain.to_le_bytes());
    }
}

/// Computes an entry's checksum: CRC-32 over the previous checksum and the entry's bytes, so that
/// entries cannot be dropped or reordered unnoticed.
fn chained(before: u32, body: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&before.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// Reads a recording, entry by entry.
#[derive(Debug)]
pub struct Recording<'a> {
    file: &'a [u8],
    format: u16,
    at: usize,
    entries: u64,
    chain: u32,
    last: Time,
    header: Header,
    torn: Option<usize>,
    end: Option<End>,
}

impl<'a> Recording<'a> {
    /// Opens a recording and reads its header.
    ///
    /// # Errors
    /// Fails if the file is not a recording, has an unsupported format, or has a corrupt header.
    pub fn open(file: &'a [u8]) -> Result<Self, RecordingError> {
        let Some(magic) = file.first_chunk::<10>() else {
            return Err(RecordingError::NotARecording);
        };
        let [.., low, high] = *magic;
        if magic[..8] != MAGIC[..8] {
            return Err(RecordingError::NotARecording);
        }
        let format = u16::from_le_bytes([low, high]);
        if !FORMATS.contains(&format) {
            return Err(RecordingError::Format(format));
        }
        let config = Config::lan("", std::net::SocketAddr::from(([0, 0, 0, 0], 0)));
        let mut recording = Self {
            file,
            format,
            at: MAGIC.len(),
            entries: 0,
            chain: crc32fast::hash(magic),
            last: Time::ZERO,
            header: Header::new(config, Seed([0; 32]), 0),
            torn: None,
            end: None,
        };
        let begun = recording.at;
        let Some(body) = recording.body()? else {
            return Err(RecordingError::Empty);
        };
        recording.header = read_header(body).map_err(|what| recording.malformed(begun, what))?;
        Ok(recording)
    }

    /// Returns the recording's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the next entry, or `None` at the end. A truncated final entry, such as after a power
    /// failure, is skipped. Outcomes are skipped too; use a [`super::Story`] to read them.
    ///
    /// # Errors
    /// Fails if the recording is corrupt. Nothing after that point can be read.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, RecordingError> {
        loop {
            let begun = self.at;
            return Ok(Some(match self.next_piece()? {
                None => return Ok(None),
                Some(Piece::Happened(_)) => continue,
                Some(Piece::Input {
                    at,
                    input: Ok(input),
                }) => Entry::Input { at, input },
                Some(Piece::Outputs { count, hash }) => Entry::Outputs { count, hash },
                Some(Piece::End(end)) => Entry::End(end),
                Some(
                    Piece::Input {
                        input: Err(what), ..
                    }
                    | Piece::Unknown(what),
                ) => {
                    return Err(self.malformed(begun, what));
                }
            }));
        }
    }

    /// Returns the next entry of any kind, including unknown entries.
    pub(super) fn next_piece(&mut self) -> Result<Option<Piece>, RecordingError> {
        if self.end.is_some() {
            return Ok(None);
        }
        let Some(body) = self.body()? else {
            return Ok(None);
        };
        let piece = read_piece(body, self.last).unwrap_or_else(Piece::Unknown);
        match piece {
            Piece::Input { at, .. } => self.last = at,
            Piece::End(end) => self.end = Some(end),
            _ => {}
        }
        Ok(Some(piece))
    }

    /// Returns whether the recording contains outcomes.
    pub(super) fn has_outcomes(&self) -> bool {
        self.format > 1
    }

    /// Returns the size in bytes of an incomplete final entry. Valid only after all entries have
    /// been read.
    pub fn torn_bytes(&self) -> usize {
        self.torn.unwrap_or(0)
    }

    /// Returns the recorded reason for the end, or `None` if the process was killed. Valid only
    /// after all entries have been read.
    pub fn end(&self) -> Option<End> {
        self.end
    }

    /// The number of entries that have been read.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// The offset of the next entry.
    #[cfg(test)]
    pub(super) fn position(&self) -> usize {
        self.at
    }

    fn malformed(&self, at: usize, what: Malformed) -> RecordingError {
        RecordingError::Malformed {
            at,
            entry: self.entries - 1,
            what: what.0,
        }
    }

    fn body(&mut self) -> Result<Option<&'a [u8]>, RecordingError> {
        let left = &self.file[self.at..];
        // Some file systems leave zeros where the last bytes did not reach the disk. No entry is
        // empty.
        if left.iter().all(|byte| *byte == 0) {
            self.torn = Some(left.len());
            return Ok(None);
        }
        let mut reader = Reader(left);
        let whole = |reader: &mut Reader<'a>| {
            let body = reader.slice().ok()?;
            let checksum = reader.array::<CHECKSUM_BYTES>().ok()?;
            Some((body, u32::from_le_bytes(checksum)))
        };
        let Some((body, checksum)) = whole(&mut reader) else {
            self.torn = Some(left.len());
            return Ok(None);
        };
        let chain = chained(self.chain, body);
        if chain != checksum {
            return Err(RecordingError::Damaged {
                at: self.at,
                entry: self.entries,
            });
        }
        self.chain = chain;
        self.at = self.file.len() - reader.0.len();
        self.entries += 1;
        Ok(Some(body))
    }
}

fn read_header(body: &[u8]) -> Result<Header, Malformed> {
    let mut reader = Reader(body);
    if reader.byte()? != HEADER {
        return malformed("expected the node's initial state");
    }
    let header = Header {
        version: Value::get(&mut reader)?,
        started_unix_ns: Value::get(&mut reader)?,
        seed: Seed(reader.array()?),
        config: Value::get(&mut reader)?,
    };
    reader.end()?;
    Ok(header)
}

fn read_piece(body: &[u8], last: Time) -> Taken<Piece> {
    let mut reader = Reader(body);
    let piece = match reader.byte()? {
        INPUT => {
            let since = u64::get(&mut reader)?;
            let at = last + Duration::from_nanos(since);
            if at.since_start() > LONGEST {
                return malformed("its time is more than a hundred years after the start");
            }
            let input = Input::get(&mut reader).and_then(|input| reader.end().map(|()| input));
            return Ok(Piece::Input { at, input });
        }
        OUTPUTS => {
            let count = u64::get(&mut reader)?;
            Piece::Outputs {
                count,
                hash: u64::from_le_bytes(reader.array()?),
            }
        }
        HAPPENED => {
            let mut happened = Vec::new();
            while !reader.0.is_empty() {
                // Skip kinds added by a newer release.
                happened.extend(Happening::get(&mut Reader(reader.slice()?)).ok());
            }
            Piece::Happened(happened)
        }
        END => Piece::End(match reader.byte()? {
            0 => End::Stopped,
            1 => End::SizeLimit,
            2 => End::Behind,
            _ => return malformed("unknown reason for ending the recording"),
        }),
        _ => return malformed("unknown entry type"),
    };
    reader.end()?;
    Ok(piece)
}
