//! Limits on the wire formats. Sizes are in bytes.

/// Maximum number of entries in a list or map. An entry may take one byte on the wire but a hundred
/// in memory.
pub const LIST_ENTRIES_MAX: usize = 1 << 17;

/// Maximum payload of a UDP datagram, and the size of the receive buffer.
pub const PACKET_BYTES_MAX: usize = 65_536;
/// Maximum number of messages in one compound that every version of memberlist reads correctly.
pub const COMPOUND_PARTS_MAX: usize = 127;
/// Maximum decompressed size of a packet. (memberlist allows 40 MiB, which no legitimate datagram
/// needs.)
pub const PACKET_EXPANDED_BYTES_MAX: usize = 1 << 20;
/// Maximum total number of compound parts, and therefore of messages, in one packet. (A legitimate
/// compound has up to 255.)
pub const PACKET_PARTS_MAX: usize = 4096;
/// Maximum number of compressed messages in one packet. Legitimate packets have one. Each has a
/// setup cost, however short it is.
pub const PACKET_COMPRESSED_MAX: usize = 16;
/// Decoding a packet of n bytes uses at most this much memory, plus n times
/// [`PACKET_MEMORY_PER_BYTE`]. This covers twice the decompressed size while the buffer grows, the
/// LZW tables, and the lists of messages and errors.
pub const PACKET_MEMORY_FIXED: usize = 3 << 20;
/// See [`PACKET_MEMORY_FIXED`]. A plaintext is as long as its packet.
pub const PACKET_MEMORY_PER_BYTE: usize = 2;
/// Maximum decompressed size of a stream. Same as memberlist's limit.
pub const STREAM_EXPANDED_BYTES_MAX: usize = 40 << 20;
/// Maximum size of an encrypted frame, user state or user message on a stream. Same as memberlist's
/// limit.
pub const STREAM_FRAME_BYTES_MAX: usize = 20 << 20;
/// Maximum size of an unencrypted stream. A peer cannot send more this way than it could with
/// compression.
pub const STREAM_BYTES_MAX: usize = STREAM_EXPANDED_BYTES_MAX;
/// Maximum size of one msgpack value on a stream: a push/pull header or record, a ping, an ack or
/// an error. A legitimate record is much smaller than a packet.
pub const STREAM_VALUE_BYTES_MAX: usize = 65_536;
/// After n bytes of an uncompressed stream have arrived, decoding it uses at most this much memory,
/// plus n times [`STREAM_MEMORY_PER_BYTE`].
pub const STREAM_MEMORY_FIXED: usize = 64 << 10;
/// See [`STREAM_MEMORY_FIXED`]. Covers the buffer, and its previous allocation while it grows.
pub const STREAM_MEMORY_PER_BYTE: usize = 4;
/// The additional memory for a compressed stream: twice [`STREAM_EXPANDED_BYTES_MAX`] while the
/// buffer grows.
pub const STREAM_MEMORY_EXPANSION: usize = 2 * STREAM_EXPANDED_BYTES_MAX + (1 << 20);
/// Maximum number of node records in one push/pull. Same as memberlist's limit.
pub const PUSH_PULL_NODES_MAX: usize = 1 << 20;
/// Maximum nesting depth of compound and compress messages in one packet.
pub const PACKET_NESTING_MAX: usize = 4;
/// Maximum nesting depth of msgpack containers in one value.
pub const NESTING_MAX: usize = 16;
/// Maximum length of a label.
pub const LABEL_BYTES_MAX: usize = 255;
/// Maximum size of the encoded tags (memberlist's node metadata).
pub const META_BYTES_MAX: usize = 512;
/// Maximum size of an RPC request or response body.
pub const RPC_BODY_BYTES_MAX: usize = 20 << 20;
