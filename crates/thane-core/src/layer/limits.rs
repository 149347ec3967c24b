//! Per-layer limits, which protect membership and the other layers.

/// The fraction (1/n) of gossip packets in which layers get the first claim on the space. In the
/// other packets, layers get what is left.
pub const PACKET_SHARE: u32 = 4;
/// Maximum number of a layer's messages queued for gossip. Beyond it, the most transmitted messages
/// are dropped.
pub const SPREADING_MAX: usize = 4096;
/// Maximum number of packets that a layer can send to individual members during one input.
pub const SENDS_MAX: usize = 64;
/// Maximum number of pending timers per layer.
pub const TIMERS_MAX: usize = 1024;
/// Maximum number of a layer's records waiting to be written to disk.
pub const KEEPING_MAX: usize = 1024;
/// Maximum size of a layer's message in a state exchange or on a stream: 1 MiB, plus 64 KiB for
/// framing.
pub const SECTION_BYTES_MAX: usize = (1 << 20) + (64 << 10);
/// Maximum number of messages from each side in one state exchange.
pub const TURNS_MAX: u32 = 32;
/// Maximum number of streams that a layer may open. Five voters with eight groups use 64.
pub const TALKS_MAX: usize = 256;
