//! Tests of the decisions about external services, on catalogs that the tests populate directly.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_core::kv::command::KvCommand;
use thane_core::kv::{Kv, SYSTEM_NUMBER, Watch};
use thane_core::services::Change;
use thane_core::{Answer, Capabilities, Config, Input, Member, Status, Time};

use super::item::Item;
use super::*;
use crate::kv::Update;
use crate::services::{Health, Index, MEMBER_CHECK, NodeRecord, Record, RecordId};

/// A catalog with a real system store behind it, and the records of imaginary members.
struct Replica {
    core: thane_core::Node,
    watch: Watch,
    index: Index,
    records: BTreeMap<(Arc<str>, Arc<str>), Bytes>,
}

impl Replica {
    fn new() -> Self {
        let mut config = Config::lan("local", SocketAddr::from(([10, 0, 0, 1], 7946)));
        config.abilities = config.abilities | Capabilities::layer(SYSTEM_NUMBER);
        let store = Kv::system();
        let watch = store.view().watch("").unwrap();
        let core =
            thane_core::Node::with_layers(config, 7.into(), Time::ZERO, vec![Box::new(store)])
                .unwrap();
        Self {
            core,
            watch,
            index: Index::default(),
            records: BTreeMap::new(),
        }
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let mut updates = Vec::new();
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        while let std::task::Poll::Ready(Some(update)) = self.watch.poll(context) {
            updates.push(update);
        }
        let records_of = |member: &str| {
            let records = self
                .records
                .iter()
                .filter(|((owner, _), _)| **owner == *member);
            records
                .map(|((_, id), record)| (Arc::clone(id), record.clone()))
                .collect()
        };
        self.index.apply_all(changes, updates, records_of, 1);
    }

    fn write(&mut self, edits: Vec<Edit>) {
        let command = KvCommand::Write { now: 1000, edits }.encode();
        let answer = self.core.handle(
            Time::ZERO,
            Input::Layer {
                layer: SYSTEM_NUMBER,
                command,
            },
        );
        assert!(matches!(answer, Answer::Layer(Ok(_))), "{answer:?}");
        self.apply(Vec::new());
    }

    fn plan<T>(&self, decide: impl FnOnce(&mut Plan<'_>) -> T) -> (T, Vec<Edit>) {
        let mut plan = Plan::new(&self.index, 1000, REMOVAL_MARGIN);
        (decide(&mut plan), plan.edits)
    }

    fn change<T>(&mut self, decide: impl FnOnce(&mut Plan<'_>) -> T) -> T {
        let (result, edits) = self.plan(decide);
        self.write(edits);
        result
    }

    fn register(&mut self, registration: Registration) {
        self.change(|plan| plan.adopt(&registration.node.name));
        self.change(|plan| plan.register(registration)).unwrap();
    }

    fn member(&self, name: &str, status: Status) -> Member {
        Member {
            name: name.into(),
            status,
            ..self.core.local()
        }
    }

    fn set_status(&mut self, name: &str, status: Status) {
        self.apply(vec![Change::Member(self.member(name, status))]);
    }

    fn set_record(&mut self, owner: &str, id: &RecordId, record: Option<Bytes>) {
        let owner = Arc::<str>::from(owner);
        let id = id.encode();
        let key = (Arc::clone(&owner), Arc::clone(&id));
        let change = if let Some(record) = record {
            self.records.insert(key, record.clone());
            Change::Written { owner, id, record }
        } else {
            self.records.remove(&key);
            Change::Removed { owner, id }
        };
        self.apply(vec![change]);
    }

    /// Makes `owner` announce a service. An empty `node` means the owner itself.
    fn announce(&mut self, owner: &str, node: &str, service: Service) {
        let id = |service: &str| RecordId {
            node: node.to_owned(),
            ..RecordId::service(service)
        };
        let about = NodeRecord {
            address: "192.0.2.1".to_owned(),
            ..NodeRecord::default()
        };
        self.set_record(owner, &id(""), Some(Record::Node(about).encode()));
        self.set_record(
            owner,
            &id(&service.id.clone()),
            Some(Record::Service(service).encode()),
        );
    }

    /// Each instance as `node/ID:port`, followed by its checks.
    fn shown(&self) -> Vec<String> {
        let describe = |instance: &crate::services::Instance| {
            let checks = instance
                .service
                .checks
                .iter()
                .map(|check| format!(" {}", check.id));
            let Service { id, port, .. } = &*instance.service;
            format!(
                "{}/{id}:{port}{}",
                instance.node.name,
                checks.collect::<Vec<_>>().concat()
            )
        };
        self.index.instances().map(describe).collect()
    }

    fn passing(&self) -> usize {
        self.index
            .instances()
            .filter(|instance| instance.health() == Health::Passing)
            .count()
    }

    /// The edits with which `old` would import a node after its upgrade.
    fn import_of(&self, name: &str) -> Vec<Edit> {
        let node = self
            .index
            .nodes_named(name)
            .find(|node| &*node.owner == "old")
            .unwrap();
        plan::items_of(&self.index, node, Stamped::IMPORTED)
            .map(Stamped::put)
            .collect()
    }
}

fn service(id: &str, port: i64) -> Service {
    Service {
        id: id.to_owned(),
        name: id.to_owned(),
        port,
        ..Service::default()
    }
}

fn check(id: &str) -> Check {
    Check {
        id: id.to_owned(),
        health: Health::Passing,
        ..Check::default()
    }
}

fn registration(node: &str, service: Service, checks: &[&str]) -> Registration {
    let checks = checks
        .iter()
        .map(|id| ExternalCheck::new(service.id.clone(), check(id)))
        .collect();
    Registration {
        service: Some(service),
        checks,
        ..Registration::new(ExternalNode::new(node, "192.0.2.7"))
    }
}

fn check_only(node: &str, service: &str, id: &str) -> Registration {
    let checks = vec![ExternalCheck::new(service.to_owned(), check(id))];
    Registration {
        keeps_node: true,
        checks,
        ..Registration::new(ExternalNode::new(node, ""))
    }
}

#[test]
fn values_of_the_first_version_are_still_read() {
    let node = b"\x01\x07\x01\xa2db\xa0\xa1h\x81\xa3wan\xa1w\x80\x80";
    let tagged_addresses = [("wan".to_owned(), "w".to_owned())].into();
    let item = Item::Node(ExternalNode {
        tagged_addresses,
        ..ExternalNode::new("db", "h")
    });
    assert_eq!(item.key(), "catalog/db/node");
    assert_eq!(
        Stamped::decode(&Bytes::from_static(node)),
        Some(Stamped::new(7, item))
    );
    let removal = b"\x01\x07\x04\xa1a\xa1a\x02\xa3w/1";
    assert_eq!(
        Stamped::decode(&Bytes::from_static(removal))
            .unwrap()
            .item
            .key(),
        "removed/a/a/service/w%2F1"
    );
    assert_eq!(
        Stamped::decode(&[b"\x02", &node[1..]].concat().into()),
        None,
        "a later version"
    );
}

#[test]
fn names_with_slashes_and_long_names_stay_apart() {
    let mut replica = Replica::new();
    let long = "é/".repeat(300);
    let names = [
        "a".to_owned(),
        "a/service".to_owned(),
        "a%2Fservice".to_owned(),
        long.clone() + "1",
        long + "2",
    ];
    for name in &names {
        replica.register(registration(name, service(name, 1), &[name]));
    }
    for (removed, name) in names.iter().enumerate() {
        assert_eq!(replica.shown().len(), names.len() - removed);
        replica.change(|plan| plan.deregister(name, &Part::Node));
    }
    assert!(replica.index.external().is_empty());
}

#[test]
fn the_order_in_which_keys_arrive_does_not_matter() {
    let (_, edits) =
        Replica::new().plan(|plan| plan.register(registration("db", service("sql", 1), &["up"])));
    for order in [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ] {
        let mut replica = Replica::new();
        for at in order {
            replica.write(vec![edits[at].clone()]);
            assert!(
                replica
                    .index
                    .instances()
                    .all(|instance| instance.address() == "192.0.2.7"),
                "{order:?}"
            );
        }
        assert_eq!(replica.shown(), ["db/sql:1 up"], "{order:?}");
    }
}

#[test]
fn an_instance_never_passes_without_its_critical_check() {
    for parent in ["sql", ""] {
        let mut critical = check_only("db", parent, "down");
        critical.checks[0].check.health = Health::Critical;
        let mut origin = Replica::new();
        origin.register(registration("db", service("sql", 1), &[]));
        origin.register(critical);
        let stored: Vec<_> = origin
            .index
            .external()
            .on_node("db")
            .cloned()
            .map(Stamped::put)
            .collect();
        for order in [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ] {
            let mut replica = Replica::new();
            let deletions =
                order.map(|at| item::edit(stored[at].key.clone(), crate::kv::Action::Delete));
            for edit in order
                .map(|at| stored[at].clone())
                .into_iter()
                .chain(deletions)
            {
                replica.write(vec![edit]);
                assert_eq!(replica.passing(), 0, "{parent:?} {order:?}");
            }
        }

        let (_, concurrent) =
            origin.plan(|plan| plan.register(registration("db", service("sql", 2), &[])));
        origin.change(|plan| plan.deregister("db", &Part::Node));
        origin.write(concurrent);
        origin.register(registration("db", service("sql", 3), &[]));
        assert_eq!(
            (origin.shown().len(), origin.passing()),
            (1, 0),
            "{parent:?}"
        );
        origin.change(|plan| plan.deregister("db", &Part::Check("down".to_owned())));
        assert_eq!(origin.passing(), 1, "{parent:?}");
    }
}

#[test]
fn a_deregistered_check_stays_gone_and_leaves_nothing_behind() {
    let mut replica = Replica::new();
    let update = || registration("db", service("sql", 2), &[]);
    replica.register(registration("db", service("sql", 1), &["up"]));
    let (_, concurrent) = replica.plan(|plan| plan.register(update()));
    replica.change(|plan| plan.deregister("db", &Part::Check("up".to_owned())));
    replica.write(concurrent);
    assert_eq!(replica.shown(), ["db/sql:2"]);
    replica.register(update());
    assert_eq!(
        (
            replica.passing(),
            replica.index.external().on_node("db").count()
        ),
        (1, 2)
    );
}

#[test]
fn a_node_that_is_created_in_passing_loses_against_any_registration() {
    let mut replica = Replica::new();
    replica.register(Registration {
        keeps_node: true,
        ..registration("db", service("sql", 1), &[])
    });
    assert_eq!(
        replica
            .index
            .external()
            .get("db", &Part::Node)
            .unwrap()
            .stamp,
        Stamped::PROVISIONAL
    );
}

#[test]
fn a_deregistration_ignores_case_unless_a_name_matches_exactly() {
    let mut replica = Replica::new();
    for id in ["Mail", "SQL", "sql"] {
        replica.register(registration("DB", service(id, 1), &["Up"]));
    }
    replica.change(|plan| plan.deregister("db", &Part::Check("up".to_owned())));
    assert_eq!(replica.shown(), ["DB/Mail:1", "DB/SQL:1", "DB/sql:1"]);
    for id in ["mail", "sql"] {
        replica.change(|plan| plan.deregister("db", &Part::Service(id.to_owned())));
    }
    assert_eq!(replica.shown(), ["DB/SQL:1"]);
}

#[test]
fn a_member_that_never_knew_a_dead_machine_can_deregister_it() {
    let mut replica = Replica::new();
    replica.set_status("a", Status::Alive);
    replica.announce("a", "", service("web", 1));
    replica.set_status("a", Status::Failed);
    replica.write(
        Replica::new()
            .plan(|plan| plan.deregister("a", &Part::Node))
            .1,
    );
    assert!(replica.index.node("a").is_none());
}

#[test]
fn an_import_replaces_the_services_that_were_adopted_from_its_member() {
    let mut replica = Replica::new();
    replica.set_status("old", Status::Alive);
    replica.announce("old", "db", service("mail", 25));
    replica.announce("old", "db", service("sql", 7));
    let import = replica.import_of("db");
    replica.announce("old", "db", service("sql", 1));
    replica.set_status("old", Status::Failed);
    replica.register(registration("db", service("web", 80), &[]));

    replica.change(|plan| plan.deregister("db", &Part::Service("mail".to_owned())));
    replica.records.clear();
    replica.apply(vec![Change::MemberGone("old".into())]);
    replica.write(import);
    replica.change(|plan| plan.settle_removals("old"));
    let mut shown = replica.shown();
    shown.sort();
    assert_eq!(shown, ["db/sql:7", "db/web:80"]);
}

#[test]
fn a_check_moves_between_services_and_does_not_outlive_its_own() {
    let mut replica = Replica::new();
    replica.register(registration("db", service("a", 1), &["up"]));
    replica.register(registration("db", service("b", 2), &["up"]));
    assert_eq!(replica.shown(), ["db/a:1", "db/b:2 up"]);

    let (_, concurrent_update) = replica.plan(|plan| plan.register(check_only("db", "b", "up")));
    replica.change(|plan| plan.deregister("db", &Part::Service("b".to_owned())));
    replica.write(concurrent_update);
    assert_eq!(replica.shown(), ["db/a:1"]);
    let refused = replica.plan(|plan| plan.register(check_only("db", "b", "up")));
    assert_eq!(
        refused,
        (
            Err(ExternalError::UnknownService("b".to_owned())),
            Vec::new()
        )
    );
    replica.register(registration("db", service("b", 3), &[]));
    assert_eq!(replica.shown(), ["db/a:1", "db/b:3"]);
}

#[test]
fn a_known_id_under_a_new_name_replaces_the_node() {
    let mut replica = Replica::new();
    for (name, id) in [
        ("other", ""),
        ("without-id", ""),
        ("before", "1"),
        ("after", "1"),
    ] {
        let mut registration = registration(name, service("sql", 1), &[]);
        registration.node.id = id.to_owned();
        replica.register(registration);
    }
    assert_eq!(
        replica.shown(),
        ["after/sql:1", "other/sql:1", "without-id/sql:1"]
    );
}

#[test]
fn keys_that_an_overflowed_watch_does_not_repeat_are_gone() {
    let mut replica = Replica::new();
    replica.register(registration("db", service("sql", 1), &[]));
    replica
        .index
        .apply_all(Vec::new(), vec![Update::Again], |_| Vec::new(), 2);
    assert_eq!(replica.shown(), ["db/sql:1"]);
    replica
        .index
        .apply_all(Vec::new(), vec![Update::Complete], |_| Vec::new(), 3);
    assert!(replica.shown().is_empty() && replica.index.node("db").is_none());
}

#[test]
fn the_records_of_a_member_are_hidden_only_while_it_is_failed() {
    let mut replica = Replica::new();
    replica.set_status("a", Status::Alive);
    replica.announce(
        "a",
        "",
        Service {
            checks: vec![check("up")],
            ..service("api", 1)
        },
    );
    replica.announce("a", "", service("web", 2));
    let all = ["a/api:1 up", "a/web:2"];
    assert_eq!(
        replica.plan(|plan| plan.deregister("a", &Part::Node)).1,
        [],
        "the member is alive"
    );

    replica.set_status("a", Status::Failed);
    for (part, left) in [
        (Part::Service("unknown".to_owned()), &all[..]),
        (Part::Service("web".to_owned()), &["a/api:1 up"]),
        (Part::Check("up".to_owned()), &["a/api:1"]),
        (Part::Check(MEMBER_CHECK.to_owned()), &[]),
    ] {
        replica.change(|plan| plan.deregister("a", &part));
        assert_eq!(replica.shown(), left, "{part:?}");
        assert!(
            replica
                .index
                .instances()
                .all(|instance| instance.health() == Health::Critical)
        );
    }
    assert!(replica.index.node("a").is_none());

    replica.set_status("a", Status::Alive);
    assert_eq!(replica.shown(), all);
    replica.change(|plan| plan.settle_removals("a"));
    replica.set_status("a", Status::Failed);
    assert_eq!(
        replica.shown(),
        all,
        "the second failure starts with no removals"
    );
}

#[test]
fn a_registration_takes_over_the_node_of_a_failed_earlier_release() {
    let mut replica = Replica::new();
    replica.set_status("old", Status::Alive);
    replica.announce("old", "db", service("mail", 25));
    replica.announce("old", "db", service("sql", 1));
    replica.set_status("old", Status::Failed);
    replica.register(registration("db", service("sql", 2), &[]));
    assert_eq!(replica.shown(), ["db/mail:25", "db/sql:2"]);
    assert_eq!(replica.index.nodes_named("db").count(), 1);
}

#[test]
fn an_import_does_not_undo_a_deregistration_from_while_its_member_was_down() {
    let mut replica = Replica::new();
    replica.set_status("old", Status::Alive);
    replica.announce("old", "db", service("mail", 25));
    replica.announce("old", "db", service("sql", 1));
    let import = replica.import_of("db");
    replica.set_status("old", Status::Failed);
    replica.change(|plan| plan.deregister("db", &Part::Service("sql".to_owned())));

    replica.records.clear();
    replica.apply(vec![Change::MemberGone("old".into())]);
    replica.write(import);
    replica.change(|plan| plan.settle_removals("old"));
    assert_eq!(replica.shown(), ["db/mail:25"]);
}
