//! Network coordinates, as carried in probe acks and the RPC. (Serf: `ping_delegate.go`,
//! `coordinate/coordinate.go`.)

use crate::DecodeError;
use crate::msgpack::{Reader, Writer, fields};
use crate::serf::{list, write_list};

/// The first byte of an ack's payload.
pub const PING_VERSION: u8 = 1;

/// The version byte of the Thane-only short form, which uses four bytes per number.
pub const SHORT_VERSION: u8 = 200;

/// Maximum number of dimensions decoded, to bound memory. Serf uses 8, and the receiver is
/// responsible for rejecting other counts.
pub const DIMENSIONS_MAX: usize = 64;

/// A point in Vivaldi space. The receiver must check that the numbers are finite and the number of
/// dimensions is right.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Coordinate {
    /// The position, in seconds. An empty vector is encoded as nil.
    pub vec: Vec<f64>,
    /// The error estimate of the position: 0 means certain, and the initial value is 1.5.
    pub error: f64,
    /// Added to a distance, in seconds.
    pub adjustment: f64,
    /// Length of the access link, in seconds.
    pub height: f64,
}

impl Coordinate {
    /// Decodes the payload of an ack. Returns `None` for an empty payload, which means that the
    /// peer has no coordinates. Unknown keys and trailing bytes are ignored.
    ///
    /// # Errors
    /// [`DecodeError::UnknownType`] for an unknown version byte, or another error if the coordinate
    /// is malformed.
    pub fn decode_ack(payload: &[u8]) -> Result<Option<Self>, DecodeError> {
        match payload.split_first() {
            None => Ok(None),
            Some((&PING_VERSION, body)) => Self::read(&mut Reader::new(body)).map(Some),
            Some((&SHORT_VERSION, body)) => Self::read_short(body).map(Some),
            Some((&version, _)) => Err(DecodeError::UnknownType(version)),
        }
    }

    /// Appends the payload of an ack.
    pub fn encode_ack(&self, out: &mut Vec<u8>) {
        out.push(PING_VERSION);
        self.write(&mut Writer::gossip(out));
    }

    /// Appends the short form. Decoding and re-encoding it produces the same bytes.
    pub fn encode_short(&self, out: &mut Vec<u8>) {
        out.push(SHORT_VERSION);
        let numbers = [self.error, self.adjustment, self.height]
            .into_iter()
            .chain(self.vec.iter().copied());
        out.extend(numbers.flat_map(|number| (number as f32).to_le_bytes()));
    }

    fn read_short(body: &[u8]) -> Result<Self, DecodeError> {
        let (numbers, rest) = body.as_chunks::<4>();
        let numbers: Vec<f64> = numbers
            .iter()
            .take(3 + DIMENSIONS_MAX)
            .map(|bytes| f32::from_le_bytes(*bytes).into())
            .collect();
        match (numbers.as_slice(), rest) {
            ([error, adjustment, height, vec @ ..], []) => Ok(Self {
                vec: vec.to_vec(),
                error: *error,
                adjustment: *adjustment,
                height: *height,
            }),
            _ => Err(DecodeError::Truncated),
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut coordinate = Self::default();
        fields!(reader, "coordinate", |r, key| {
            "Vec" => coordinate.vec = list(r, key, DIMENSIONS_MAX, |r| r.f64(key))?.unwrap_or_default(),
            "Error" => coordinate.error = r.f64(key)?,
            "Adjustment" => coordinate.adjustment = r.f64(key)?,
            "Height" => coordinate.height = r.f64(key)?,
        })?;
        Ok(coordinate)
    }

    pub(crate) fn write(&self, writer: &mut Writer<'_>) {
        writer
            .map(4)
            .str("Adjustment")
            .f64(self.adjustment)
            .str("Error")
            .f64(self.error);
        writer.str("Height").f64(self.height).str("Vec");
        write_list(
            writer,
            Some(&self.vec[..]).filter(|vec| !vec.is_empty()),
            |w, axis| _ = w.f64(*axis),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_form_is_read_as_it_was_written_and_written_as_it_was_read() {
        let coordinate = Coordinate {
            vec: vec![0.012_345, -3.0e-5, 0.0],
            error: 0.7,
            adjustment: -1e-4,
            height: 1e-5,
        };
        let mut once = Vec::new();
        let mut twice = Vec::new();
        coordinate.encode_short(&mut once);
        assert_eq!(once.len(), 1 + 6 * 4);
        let read = Coordinate::decode_ack(&once).unwrap().unwrap();
        for (ours, theirs) in read.vec.iter().zip(&coordinate.vec) {
            assert!((ours - theirs).abs() < 1e-8, "{ours} {theirs}");
        }
        read.encode_short(&mut twice);
        assert_eq!(once, twice);
        for cut in 1..once.len() {
            let is_whole = cut >= 13 && cut % 4 == 1;
            assert_eq!(
                Coordinate::decode_ack(&once[..cut]).is_ok(),
                is_whole,
                "{cut} bytes"
            );
        }
    }
}
