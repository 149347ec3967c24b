//! Writes msgpack in the dialect of gossip or of the RPC.

/// Space for the short fields that follow a long value. Without it, they would make the buffer
/// double.
const TRAILER_BYTES: usize = 96;

/// How a [`Writer`] writes text and bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Gossip,
    Rpc,
}

/// Appends values to a buffer, each in its shortest form. The caller is responsible for sorting map
/// keys.
///
/// # Panics
/// If a string, byte array or container has 2³² or more bytes or elements. msgpack cannot express
/// that, so it is a bug in the caller.
#[derive(Debug)]
pub struct Writer<'o> {
    out: &'o mut Vec<u8>,
    dialect: Dialect,
}

impl<'o> Writer<'o> {
    /// Creates a writer for the dialect that every memberlist and Serf release reads: the raw
    /// family for strings and bytes, never `str8` or `bin`.
    pub fn gossip(out: &'o mut Vec<u8>) -> Self {
        Self {
            out,
            dialect: Dialect::Gossip,
        }
    }

    /// Creates a writer for modern msgpack: the `str` family with `str8` for strings, and the `bin`
    /// family for bytes.
    pub fn rpc(out: &'o mut Vec<u8>) -> Self {
        Self {
            out,
            dialect: Dialect::Rpc,
        }
    }

    /// Writes nil.
    pub fn nil(&mut self) -> &mut Self {
        self.out.push(0xc0);
        self
    }

    /// Writes a boolean.
    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.out.push(0xc2 | u8::from(value));
        self
    }

    /// Writes an unsigned integer.
    pub fn uint(&mut self, value: impl Into<u64>) -> &mut Self {
        let value = value.into();
        match value {
            0..=0x7f => self.out.push(value as u8),
            0x80..=0xff => self.marked(0xcc, &[value as u8]),
            0x100..=0xffff => self.marked(0xcd, &(value as u16).to_be_bytes()),
            0x1_0000..=0xffff_ffff => self.marked(0xce, &(value as u32).to_be_bytes()),
            _ => self.marked(0xcf, &value.to_be_bytes()),
        }
        self
    }

    /// Writes a signed integer. Nonnegative values use the unsigned form, as old peers do.
    pub fn int(&mut self, value: i64) -> &mut Self {
        if let Ok(value) = u64::try_from(value) {
            return self.uint(value);
        }
        if value >= -32 {
            self.out.push(value as u8);
        } else if let Ok(value) = i8::try_from(value) {
            self.marked(0xd0, &value.to_be_bytes());
        } else if let Ok(value) = i16::try_from(value) {
            self.marked(0xd1, &value.to_be_bytes());
        } else if let Ok(value) = i32::try_from(value) {
            self.marked(0xd2, &value.to_be_bytes());
        } else {
            self.marked(0xd3, &value.to_be_bytes());
        }
        self
    }

    /// Writes a floating-point number, always in 64 bits.
    pub fn f64(&mut self, value: f64) -> &mut Self {
        self.marked(0xcb, &value.to_be_bytes());
        self
    }

    /// Writes a string or a map key.
    pub fn str(&mut self, value: &str) -> &mut Self {
        self.text(value.as_bytes())
    }

    /// Writes a string that need not be UTF-8.
    pub fn text(&mut self, value: &[u8]) -> &mut Self {
        let marker8 = (self.dialect == Dialect::Rpc).then_some(0xd9);
        self.length(value.len(), Some((0xa0, 31)), marker8, 0xda, 0xdb);
        self.out.extend_from_slice(value);
        self
    }

    /// Writes bytes.
    pub fn bytes(&mut self, value: &[u8]) -> &mut Self {
        if self.dialect == Dialect::Gossip {
            return self.text(value);
        }
        self.reserve(value.len()).bytes_header(value.len());
        self.out.extend_from_slice(value);
        self
    }

    /// Writes the header of a byte string, in the RPC's dialect. The bytes must follow.
    pub fn bytes_header(&mut self, length: usize) -> &mut Self {
        self.length(length, None, Some(0xc4), 0xc5, 0xc6);
        self
    }

    /// Makes room for about this many bytes, so that the buffer grows only once.
    pub fn reserve(&mut self, bytes: usize) -> &mut Self {
        if self.out.capacity() - self.out.len() < bytes {
            self.out.reserve(bytes + TRAILER_BYTES);
        }
        self
    }

    /// Writes bytes, or nil for `None`.
    pub fn opt_bytes(&mut self, value: Option<&[u8]>) -> &mut Self {
        match value {
            Some(value) => self.bytes(value),
            None => self.nil(),
        }
    }

    /// Writes an array header. The elements must follow.
    pub fn array(&mut self, elements: usize) -> &mut Self {
        self.length(elements, Some((0x90, 15)), None, 0xdc, 0xdd);
        self
    }

    /// Writes a map header. Alternating keys and values must follow.
    pub fn map(&mut self, entries: usize) -> &mut Self {
        self.length(entries, Some((0x80, 15)), None, 0xde, 0xdf);
        self
    }

    /// Writes a length: inside the marker up to `fix`'s limit, and otherwise after the shortest
    /// suitable marker.
    fn length(
        &mut self,
        length: usize,
        fix: Option<(u8, usize)>,
        marker8: Option<u8>,
        marker16: u8,
        marker32: u8,
    ) {
        match (fix, marker8) {
            (Some((marker, limit)), _) if length <= limit => self.out.push(marker | length as u8),
            (_, Some(marker)) if length <= 0xff => self.marked(marker, &[length as u8]),
            _ => match (u16::try_from(length), u32::try_from(length)) {
                (Ok(length), _) => self.marked(marker16, &length.to_be_bytes()),
                (_, Ok(length)) => self.marked(marker32, &length.to_be_bytes()),
                _ => panic!("a msgpack value of {length} bytes or elements cannot be expressed"),
            },
        }
    }

    fn marked(&mut self, marker: u8, digits: &[u8]) {
        self.out.push(marker);
        self.out.extend_from_slice(digits);
    }
}
