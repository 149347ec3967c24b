//! Counters of what actually happened in a world.

/// Defines a counter and a display name for each entry.
macro_rules! tally {
    ($($(#[$what:meta])* $count:ident = $name:literal,)+) => {
        /// Counters of what actually happened. Tests use them to prove that a requested fault took
        /// place.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub struct Tally {
            $($(#[$what])* pub $count: u64,)+
        }

        impl Tally {
            /// All counts by name, in a fixed order.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$(($name, self.$count)),+].into_iter()
            }

            /// Adds another run's counts.
            pub fn add(&mut self, other: &Self) {
                $(self.$count += other.$count;)+
            }
        }
    };
}

tally! {
    /// Inputs handled by nodes.
    inputs = "inputs",
    /// Packets that arrived at a running process.
    packets_delivered = "packets delivered",
    /// Packets lost at random.
    packets_lost = "packets lost",
    /// The subset of lost packets that were lost in a burst.
    packets_lost_in_bursts = "packets lost in bursts",
    /// Packets that exceeded a link's size limit.
    packets_oversized = "packets oversized",
    /// Packets dropped because the queue of a bandwidth-limited link was full.
    packets_overflowed = "packets overflowed",
    /// Packets dropped by a partition or a cut link.
    packets_cut = "packets cut",
    /// Packets that were delivered a second time.
    packets_duplicated = "packets duplicated",
    /// Packets that were overtaken by a later packet from the same sender (counted in worlds of up
    /// to 256 hosts).
    packets_reordered = "packets reordered",
    /// Packets for a process that was not running, or whose buffer was full while it was paused or
    /// slow.
    packets_unheard = "packets unheard",
    /// Streams that were connected.
    streams_opened = "streams opened",
    /// Streams refused because no process was listening.
    streams_refused = "streams refused",
    /// Dials that timed out.
    streams_timed_out = "streams timed out",
    /// Open streams that broke, either at random or because one end crashed.
    streams_broken = "streams broken",
    /// The subset of randomly broken streams that delivered part of a segment first.
    streams_cut_short = "streams cut short",
    /// Stream segments that were split in transit.
    streams_split = "streams split",
    /// Processes started.
    starts = "starts",
    /// Crashes.
    crashes = "crashes",
    /// Pauses.
    pauses = "pauses",
    /// Hosts that became slow.
    slowdowns = "slowdowns",
    /// Inputs that had to wait because a slow process was busy with others.
    inputs_queued = "inputs queued",
    /// The number of processes that started with a skewed clock.
    skewed_starts = "skewed starts",
    /// The number of processes that started with the files of an earlier process.
    restores = "restores",
    /// Writes to disks.
    disk_writes = "disk writes",
    /// Failed disk writes.
    disk_errors = "disk errors",
    /// Hosts that moved to a new address.
    moves = "moves",
    /// Disks that became full or began to fail.
    disk_faults = "disk faults",
    /// Machines that went down before the last lines of a snapshot were on the disk.
    snapshots_torn = "snapshots torn",
    /// Times that a process's network I/O was blocked.
    blocks = "blocks",
    /// Graceful leaves that completed.
    leaves = "leaves",
    /// Partitions and one-way cuts.
    partitions = "partitions",
    /// Link faults, including cuts.
    link_faults = "link faults",
    /// How often a flapping fault came back.
    flaps = "flaps",
    /// Malformed messages from byzantine peers.
    lies_malformed = "malformed messages",
    /// Replayed messages from byzantine peers.
    lies_replayed = "replayed messages",
    /// Forged messages from byzantine peers.
    lies_forged = "forged messages",
    /// Messages from byzantine peers that claimed a false address for a member.
    lies_impersonating = "impersonations",
}
