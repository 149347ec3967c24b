use std::fs;
use std::path::Path;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::{TempDir, tempdir};
use thane::consistent::{Command, Session, SessionId, Step};
use thane::{Host, Node};

use super::*;
use crate::disk::{FILE, File};

async fn node() -> Node {
    Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .start()
        .await
        .unwrap()
}

fn open(node: Node, directory: &Path) -> (Log, StateMachine<Node>) {
    let mut file = File::open(directory).unwrap();
    let content = file.read().unwrap();
    let disk = Disk::start(
        &Host::default(),
        file,
        directory,
        tokio::sync::mpsc::channel(1).0,
    )
    .unwrap();
    let log = Log::open(0, u64::MAX, disk.clone(), &content).unwrap();
    (
        log.clone(),
        StateMachine::open(0, node, (disk, log), &content).unwrap(),
    )
}

/// Adds what a group does around its state machine: it prepares each snapshot, and sends the
/// current state in place of the saved one.
struct Driven(StateMachine<Node>);

impl RaftStateMachine<TypeConfig> for Driven {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateMachine<Node>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.0.shared.prepare_snapshot().await;
        self.0.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        data: SnapshotData,
    ) -> io::Result<()> {
        self.0.install_snapshot(meta, data).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshot = Some(self.0.shared.capture().await.1);
        Ok(self.0.saved().map(|saved| Snapshot { snapshot, ..saved }))
    }
}

struct OnDisk(Node);

impl StoreBuilder<TypeConfig, Log, Driven, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, Log, Driven), StorageError<TypeConfig>> {
        let directory = tempdir().unwrap();
        let (log, state_machine) = open(self.0.clone(), directory.path());
        Ok((directory, log, Driven(state_machine)))
    }
}

#[tokio::test]
async fn the_storage_passes_the_suite_of_openraft() {
    Box::pin(Suite::test_all(OnDisk(node().await)))
        .await
        .unwrap();
}

/// Three locks with values of this size.
fn state(bytes: usize) -> GroupState {
    let mut state = GroupState::default();
    let id = SessionId::from_bytes([7; 16]);
    state.keys.apply(
        1,
        0,
        &Command::Open {
            id,
            session: Session::default(),
        },
    );
    let steps = ["a", "b", "c"].map(|key| Step::Acquire {
        key: key.into(),
        value: key.repeat(bytes).into(),
        flags: 0,
        session: id,
    });
    state.keys.apply(2, 0, &Command::Transact(steps.into()));
    state
}

/// Opens a copy of the files, as after a crash.
async fn keys_in(database: &Path) -> ConsistentStore {
    let copy = tempdir().unwrap();
    for extension in ["redb", "journal"] {
        fs::copy(
            database.with_extension(extension),
            copy.path().join(FILE).with_extension(extension),
        )
        .unwrap();
    }
    open(node().await, copy.path())
        .1
        .shared
        .replica
        .read(Clone::clone)
}

#[tokio::test]
async fn large_and_small_snapshots_replace_each_other() {
    let directory = tempdir().unwrap();
    let (_log, state_machine) = open(node().await, directory.path());
    for bytes in [4000, 500_000, 5000, 10, 400_000] {
        state_machine
            .save(SnapshotMeta::default(), Arc::new(state(bytes)), [])
            .await
            .unwrap();
        assert!(
            keys_in(&directory.path().join(FILE)).await == state(bytes).keys,
            "{bytes}"
        );
    }
}

#[tokio::test]
async fn the_first_snapshot_with_separate_keys_opens() {
    assert!(keys_in(Path::new("tests/data/separate-keys")).await == state(4000).keys);
}

#[test]
fn a_snapshot_without_its_keys_never_opens_as_empty() {
    let (head, _keys) = state(4000).encode_stored();
    assert!(GroupState::decode_stored(&head, None).is_err());
    assert!(
        GroupState::decode(&head).is_err(),
        "earlier releases decode it this way"
    );
}
