use std::net::SocketAddr;

use thane_core::Status;
use thane_core::services::Change;

use super::*;
use crate::services::record::RecordId;

fn member(name: &str, status: Status) -> Change {
    let mut config = thane_core::Config::lan(name, SocketAddr::from(([10, 0, 0, 1], 7946)));
    config.tags = [("rack".to_owned(), "r1".to_owned())].into();
    let node = thane_core::Node::new(config, 7.into(), thane_core::Time::ZERO).unwrap();
    Change::Member(Member {
        status,
        ..node.local()
    })
}

fn service(id: &str, name: &str, health: Health, output: &str) -> Change {
    let check = Check {
        id: "c".to_owned(),
        health,
        output: output.to_owned(),
        ..Check::default()
    };
    let service = Service {
        id: id.to_owned(),
        name: name.to_owned(),
        checks: vec![check],
        ..Service::default()
    };
    let id = RecordId::service(id).encode();
    let record = Record::Service(service).encode();
    Change::Written {
        owner: "a".into(),
        id,
        record,
    }
}

fn touched(index: &mut Index, change: Change) -> Vec<Subject> {
    let changed = index
        .apply(vec![change], 5)
        .subjects
        .into_iter()
        .map(|(subject, _)| subject);
    changed.filter(|subject| *subject != Subject::Any).collect()
}

#[test]
fn a_change_concerns_only_its_subjects() {
    let index = &mut Index::new(3);
    let web = Subject::service("Web");
    let db = Subject::service("db");
    let node = Subject::Node("a".into());
    touched(index, member("a", Status::Alive));
    assert_eq!(
        touched(index, service("1", "Web", Health::Passing, "at 5")),
        [Subject::Names, Subject::Checks, node.clone(), web.clone()]
    );
    assert_eq!(
        touched(index, service("1", "Web", Health::Passing, "at 6")),
        []
    );
    assert_eq!(
        index.service("WEB").next().unwrap().service.checks[0].output,
        "at 6"
    );
    assert_eq!(
        touched(index, service("1", "Web", Health::Critical, "")),
        [Subject::Checks, node.clone(), web.clone()]
    );
    assert_eq!(
        touched(index, service("1", "db", Health::Critical, "")),
        [Subject::Names, node.clone(), db.clone(), web.clone()],
        "watchers of the old name are woken too"
    );
    assert_eq!(
        (index.service("web").count(), index.service("db").count()),
        (0, 1)
    );
    assert_eq!(
        touched(index, member("a", Status::Failed)),
        [Subject::Checks, node.clone(), db.clone()]
    );
    assert_eq!(
        index.service("db").next().unwrap().health(),
        Health::Critical
    );
    let before = index.changed(&db);
    assert_eq!(
        touched(index, Change::MemberGone("a".into())),
        [
            Subject::Names,
            Subject::Nodes,
            Subject::Checks,
            node,
            db.clone()
        ]
    );
    assert!(index.changed(&db) > before && index.services().next().is_none());
    assert_eq!(index.changed(&Subject::service("none")), 3);
}

#[test]
fn events_report_changes_to_instances() {
    let index = &mut Index::new(0);
    let mut told = |change: Change| -> Vec<String> {
        let word = |event: &InstanceEvent| match event {
            InstanceEvent::Registered(it) => format!("{} registered", it.service.name),
            InstanceEvent::HealthChanged(it) => {
                format!("{} {}", it.service.name, Health::worst(&it.service.checks))
            }
            InstanceEvent::Deregistered(it) => format!("{} deregistered", it.service.name),
        };
        index
            .apply(vec![change], 1)
            .events
            .iter()
            .map(word)
            .collect()
    };
    told(member("a", Status::Alive));
    assert_eq!(
        told(service("1", "web", Health::Passing, "at 5")),
        ["web registered"]
    );
    assert!(told(service("1", "web", Health::Passing, "at 6")).is_empty());
    assert_eq!(
        told(service("1", "web", Health::Critical, "")),
        ["web critical"]
    );
    assert!(
        told(member("a", Status::Failed)).is_empty(),
        "the instance's own checks are unchanged"
    );
    assert!(
        told(service("2", "old", Health::Passing, "")).is_empty(),
        "a failed member's records are old news"
    );
    told(member("a", Status::Alive));
    assert_eq!(
        told(service("1", "db", Health::Critical, "")),
        ["web deregistered", "db registered"]
    );
    assert_eq!(
        told(Change::MemberGone("a".into())),
        ["db deregistered", "old deregistered"]
    );
}

#[test]
fn a_machine_without_an_agent_has_services_too() {
    let index = &mut Index::new(0);
    let id = |service: &str| {
        RecordId {
            node: "ext".to_owned(),
            service: service.to_owned(),
            ..RecordId::default()
        }
        .encode()
    };
    let node = NodeRecord {
        address: "10.9.9.9".to_owned(),
        ..NodeRecord::default()
    };
    let mail = Service {
        id: "e1".to_owned(),
        name: "mail".to_owned(),
        ..Service::default()
    };
    let written = |service: &str, record: Record| {
        let id = id(service);
        let record = record.encode();
        Change::Written {
            owner: "a".into(),
            id,
            record,
        }
    };
    index.apply(
        vec![
            written("", Record::Node(node)),
            written("e1", Record::Service(mail)),
        ],
        1,
    );
    assert_eq!(index.service("mail").next().unwrap().address(), "10.9.9.9");
    assert!(!index.node("ext").unwrap().is_member());
    touched(
        index,
        Change::Removed {
            owner: "a".into(),
            id: id(""),
        },
    );
    assert!(index.node("ext").is_none() && index.instances().next().is_none());
}

#[test]
fn a_long_output_joins_its_check_whichever_comes_first() {
    let output = |text: &str| {
        let id = RecordId {
            service: "1".to_owned(),
            check: "c".to_owned(),
            ..RecordId::default()
        };
        let record = Record::Output(text.to_owned()).encode();
        Change::Written {
            owner: "a".into(),
            id: id.encode(),
            record,
        }
    };
    let shown = |index: &Index| {
        index.service("web").next().unwrap().service.checks[0]
            .output
            .clone()
    };
    let index = &mut Index::new(0);
    index.apply(vec![member("a", Status::Alive), output("long")], 1);
    index.apply(vec![service("1", "web", Health::Critical, "")], 2);
    assert_eq!(shown(index), "long");
    assert_eq!(touched(index, output("longer")), []);
    assert_eq!(shown(index), "longer");
}
