//! Limits on the memory, disk and network that topics can use.

use std::time::Duration;

/// Maximum number of topics in a cluster, including the tombstones of deleted topics. The oldest
/// tombstones are evicted first.
pub const TOPICS_MAX: usize = 1024;
/// Maximum number of archived topics on one member. A member that has missed a rebuild of its
/// cluster may have to archive every topic.
pub const ARCHIVED_MAX: usize = 2 * TOPICS_MAX;
/// Maximum length of a topic's name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Maximum size of an encoded definition, in bytes. All definitions together fit in one
/// anti-entropy message.
pub const DEFINITION_BYTES_MAX: usize = 768;
/// Maximum size of a message, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of messages in a batch.
pub const BATCH_MESSAGES_MAX: usize = 4096;
/// After a recovery, totally ordered topics continue above a multiple of this. It is far more messages
/// than a recovery loses.
#[doc(hidden)]
pub const JUMP_UNIT: u64 = 1_000_000_000;
/// Maximum sequence number, which is never reached in practice.
pub const NUMBER_MAX: u64 = crate::util::interval_set::NUMBER_MAX;
/// Maximum number of direct causal dependencies per batch. If a message has more, empty batches
/// carry the excess first.
pub const CAUSAL_DEPS_MAX: usize = 32;
/// Maximum number of a topic's publishers in one anti-entropy message. Each restart of a member
/// creates a new publisher.
pub const SENDERS_MAX: usize = 4096;
/// Maximum number of publishers that a topic remembers. Beyond it, new publishers wait until others
/// are forgotten.
pub const PUBLISHERS_MAX: usize = 1 << 15;
/// Maximum number of publishers whose messages a topic retains. Beyond it, the oldest messages are
/// trimmed.
pub const RETAINED_PUBLISHERS_MAX: usize = 1 << 14;
/// Minimum number of publishers without a process or a retained message before a topic starts to
/// forget them.
pub const ENDED_PUBLISHERS_MIN: usize = 256;
/// The number of eras for which a publisher is remembered after its last message has been trimmed
/// everywhere.
pub const ERAS_KEPT: u32 = 8;
/// Minimum length of an era.
pub const ERA: Duration = Duration::from_hours(6);
/// Minimum length of an era while [`SENDERS_MAX`] publishers have ended.
pub const ERA_CROWDED: Duration = Duration::from_secs(600);
/// Maximum number of a topic's batches that can wait for dependencies. Any more are dropped, and
/// anti-entropy fetches them again after the missing batches.
pub const WAITING_MAX: usize = 4096;
/// Maximum number of batches in the gossip queue. Beyond it, the oldest are left to anti-entropy.
pub const SPREADING_MAX: usize = crate::layers::replication::HOT_MAX;
/// Maximum number of this member's own batches in the gossip queue. Beyond it, publishing must
/// wait.
pub const OURS_MAX: usize = 512;
/// Maximum total size of this member's own batches in the gossip queue, in bytes.
pub const OURS_BYTES_MAX: usize = 16 << 20;
/// Maximum number of held batches whose topic or publisher key is not known yet.
pub const UNRESOLVED_MAX: usize = 256;
/// Maximum time that such a batch is held.
pub const UNRESOLVED_TIME: Duration = Duration::from_secs(10);
/// Maximum total size of the batches in one anti-entropy message, in bytes. A single batch may
/// exceed it.
pub const TURN_BYTES_MAX: usize = 512 << 10;
/// Maximum value of a topic's `keep-bytes` setting.
pub const KEEP_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of gaps in one publisher's sequence numbers. Beyond it, the oldest gap is
/// abandoned.
pub const GAPS_MAX: usize = crate::util::interval_set::GAPS_MAX;
/// Missing messages are declared lost after this many consecutive comparisons have found none of
/// them. Their publisher is queried too.
pub const FRUITLESS_MAX: u32 = 8;
/// Minimum time between comparisons that count toward that limit.
pub const FRUITLESS_GAP: Duration = Duration::from_secs(1);
/// Per-message overhead that counts toward the history limits, in bytes.
pub const MESSAGE_COST: u64 = 64;
/// Maximum number of members whose keys one comparison lists.
pub const MEMBERS_MAX: usize = 4096;
/// Maximum number of members whose keys are stored. Beyond it, only the voters' keys are accepted.
pub const KEYS_MAX: usize = 1 << 16;
/// Maximum number of absent members without retained messages whose keys are stored. The longest
/// absent is forgotten first.
pub const IDLE_KEYS_MAX: usize = 1024;
/// A member receives the keys of absent members from its peers only while it has fewer keys than
/// this.
pub const INHERITED_KEYS_MAX: usize = TURN_CLAIMS_MAX;
/// Maximum number of recent keys stored per member. A member without a disk creates a new key at
/// each start, and other members still have messages signed with its old keys.
pub const CLAIMS_MAX: usize = 16;
/// Maximum number of trusted keys per member.
pub const BELIEVED_MAX: usize = 16;
/// Maximum number of keys in one anti-entropy message. Verifying a key takes about 50 microseconds.
pub const TURN_CLAIMS_MAX: usize = 128;
/// Maximum number of endorsements of keys in one anti-entropy message. They must fit next to the
/// largest batch.
pub const TURN_ENDORSEMENTS_MAX: usize = 64;
