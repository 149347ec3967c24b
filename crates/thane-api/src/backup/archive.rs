//! The container of a backup: a gzip-compressed tar archive of `meta.json`, `state.bin` and
//! `SHA256SUMS`.
//!
//! `consul snapshot save` verifies this layout before it keeps a file, and rejects any other entry.

use std::fmt::{self, Write as _};
use std::io::{self, BufRead, BufReader, Cursor, Read};

use aws_lc_rs::digest::{Context, SHA256};
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::read::GzEncoder;
use thane::Error;

use super::BYTES_MAX;

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
/// Maximum size of each archive entry other than the state.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// Tar pads each entry to a multiple of this size, and ends with two empty blocks.
const BLOCK: usize = 512;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

type Chunks = Box<dyn Iterator<Item = Vec<u8>> + Send + Sync>;

/// Produces an archive on demand, so that a slow client costs neither a thread nor a second copy of
/// the data.
pub(super) struct Writer(GzEncoder<Tar>);

struct Tar {
    pending: Cursor<Vec<u8>>,
    state: Chunks,
    size: u64,
    written: u64,
    /// The checksums of the metadata and the state. They are kept until they have been written.
    sums: Option<[Context; 2]>,
}

impl Writer {
    /// `size` must be the total length of the chunks of `state`.
    pub(super) fn new(meta: &[u8], size: u64, state: Chunks) -> Self {
        let pending = Cursor::new([small_entry(META, meta), header(STATE, size)].concat());
        let sums = Some([sum_of(meta), sum_of(&[])]);
        Self(GzEncoder::new(
            Tar {
                pending,
                state,
                size,
                written: 0,
                sums,
            },
            Compression::fast(),
        ))
    }

    pub(super) fn percent(&self) -> u64 {
        let tar = self.0.get_ref();
        tar.written * 100 / tar.size.max(1)
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer")
            .field("percent", &self.percent())
            .finish()
    }
}

impl Read for Writer {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Tar {
    fn next_chunk(&mut self) -> Option<Vec<u8>> {
        if let Some(chunk) = self.state.next() {
            self.sums.as_mut()?[1].update(&chunk);
            self.written += chunk.len() as u64;
            return Some(chunk);
        }
        let sums = small_entry(SUMS, sums_file(self.sums.take()?).as_bytes());
        Some([padding(self.size), sums, vec![0; 2 * BLOCK]].concat())
    }
}

impl Read for Tar {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Fill the buffer first, to avoid calling the compressor for each small record.
        let mut filled = self.pending.read(buffer)?;
        while filled < buffer.len()
            && let Some(chunk) = self.next_chunk()
        {
            self.pending = Cursor::new(chunk);
            filled += self.pending.read(&mut buffer[filled..])?;
        }
        Ok(filled)
    }
}

fn header(name: &str, size: u64) -> Vec<u8> {
    let mut header = tar::Header::new_ustar();
    header
        .set_path(name)
        .expect("invariant: the names of the entries are short and relative");
    header.set_size(size);
    header.set_mode(0o600);
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn padding(size: u64) -> Vec<u8> {
    vec![0; (size.next_multiple_of(BLOCK as u64) - size) as usize]
}

fn small_entry(name: &str, content: &[u8]) -> Vec<u8> {
    let size = content.len() as u64;
    [&header(name, size), content, &padding(size)].concat()
}

fn sum_of(bytes: &[u8]) -> Context {
    let mut sum = Context::new(&SHA256);
    sum.update(bytes);
    sum
}

/// The checksums in the format of `sha256sum`.
fn sums_file(sums: [Context; 2]) -> String {
    let mut text = String::new();
    for (sum, name) in sums.into_iter().zip([META, STATE]) {
        // Writing to a string cannot fail.
        sum.finish()
            .as_ref()
            .iter()
            .for_each(|byte| _ = write!(text, "{byte:02x}"));
        _ = writeln!(text, "  {name}");
    }
    text
}

/// Reads a whole archive, and verifies its checksums. `read_state` must consume the whole state.
pub(super) fn read<T>(
    mut file: impl BufRead,
    read_meta: impl FnOnce(&[u8]) -> Result<T, Error>,
    read_state: impl FnOnce(&mut dyn BufRead) -> io::Result<()>,
) -> Result<T, Error> {
    let mut magic = Vec::new();
    (&mut file)
        .take(2)
        .read_to_end(&mut magic)
        .map_err(|error| Error::invalid(error.to_string()))?;
    if magic != GZIP_MAGIC {
        return Err(Error::invalid(match magic.first() {
            None => "the file is empty",
            Some(b'{' | b'[') => {
                "the file is not a backup; if it is an export, load it with 'thane kv import'"
            }
            Some(_) => "the file is not a backup, or its beginning is damaged",
        }));
    }
    let mut archive = tar::Archive::new(MultiGzDecoder::new(GZIP_MAGIC.chain(file)));
    // Use raw mode, so that a malicious archive cannot make us buffer large extension headers.
    let mut entries = archive.entries().map_err(damaged)?.raw(true);
    let mut next = |name: &str, size_max: u64| {
        let entry = entries.next().transpose().map_err(damaged)?;
        let entry = entry
            .filter(|entry| *entry.path_bytes() == *name.as_bytes() && entry.size() <= size_max);
        entry.ok_or_else(|| {
            Error::invalid(format!(
                "the file is damaged or not a backup: it has no valid {name}"
            ))
        })
    };

    let meta = read_all(next(META, SMALL_BYTES_MAX)?)?;
    let parsed = read_meta(&meta)?;
    let mut state = BufReader::new(Summing {
        source: next(STATE, BYTES_MAX)?,
        sum: sum_of(&[]),
    });
    read_state(&mut state).map_err(damaged)?;
    let expected = sums_file([sum_of(&meta), state.into_inner().sum]);
    if read_all(next(SUMS, SMALL_BYTES_MAX)?)? != expected.as_bytes() {
        return Err(damaged("the checksums do not match"));
    }
    // Gzip verifies its own checksum only at the end of the file.
    let rest = read_all(archive.into_inner().take(SMALL_BYTES_MAX))?;
    if rest.len() as u64 == SMALL_BYTES_MAX || rest.iter().any(|byte| *byte != 0) {
        return Err(damaged("unexpected data follows the checksums"));
    }
    Ok(parsed)
}

fn read_all(mut source: impl Read) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes).map_err(damaged)?;
    Ok(bytes)
}

pub(super) fn damaged(reason: impl fmt::Display) -> Error {
    Error::invalid(format!("the backup is damaged or incomplete ({reason})"))
}

/// Computes the checksum of everything that is read through it.
struct Summing<R> {
    source: R,
    sum: Context,
}

impl<R: Read> Read for Summing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.sum.update(&buffer[..count]);
        Ok(count)
    }
}
