//! Calls between cells carry the lowest role along their way, and calls about locks avoid members
//! that may not lock.

use std::time::Duration;

use thane_core::cells::{self, CallError, Cell, Command, Notification, Request};
use thane_core::identity::{Mode, Role};
use thane_sim::Quality;

use super::cluster::{Cluster, SECOND, host, with_gossip_key};

/// Starts members named `CELL-MEMBER`, each of which joins the previous one.
fn fleet(members: &[(&str, (Mode, Role))]) -> Cluster {
    let mut cluster = Cluster::empty(1, Quality::good(), |config| {
        let (cell, member) = config.name.split_once('-').unwrap();
        let mut cell = Cell::assign(cell, &config.name).unwrap();
        cell.is_gateway = member == "gateway";
        config.cell = Some(cell);
        with_gossip_key(config);
    });
    for (at, &(name, (mode, role))) in members.iter().enumerate() {
        cluster.add(name, role);
        cluster.start(at, mode);
        cluster.join(at, at.saturating_sub(1));
        cluster.world.run_for(30 * SECOND);
    }
    cluster
}

fn request() -> Request {
    Request {
        cell: "eu".into(),
        service: 32,
        body: "x".into(),
        retry_for: Duration::ZERO,
    }
}

fn send(cluster: &mut Cluster, caller: usize, command: &Command) {
    let command = command.encode();
    cluster
        .world
        .command(host(caller), |node, now| {
            node.command_layer(now, cells::NUMBER, &command)
        })
        .unwrap()
        .unwrap();
    cluster.world.run_for(5 * SECOND);
}

fn calls_at(cluster: &Cluster, at: usize) -> usize {
    let is_call = |told: &&_| matches!(Notification::decode(told), Ok(Notification::Called { .. }));
    cluster.told(at, cells::NUMBER).filter(is_call).count()
}

/// Calls from a member of one cell, through its gateway, to a cell that requires identities.
/// Returns the role with which the call arrives, if it does.
fn role_across(caller: (Mode, Role), gateway: (Mode, Role)) -> Option<Role> {
    let mut cluster = fleet(&[
        ("eu-contact", (Mode::Required, Role::Voter)),
        ("us-gateway", gateway),
        ("us-caller", caller),
    ]);
    send(
        &mut cluster,
        2,
        &Command::Call {
            id: 1,
            request: Request {
                retry_for: SECOND,
                ..request()
            },
        },
    );
    cluster
        .told(0, cells::NUMBER)
        .find_map(|told| match Notification::decode_with_role(told) {
            Ok((Notification::Called { .. }, role)) => {
                Some(role.expect("the cell requires identities"))
            }
            _ => None,
        })
}

#[test]
fn a_call_has_the_lower_role_of_its_caller_and_its_gateway() {
    for (caller, gateway) in [
        (Role::Member, Role::Voter),
        (Role::Voter, Role::Member),
        (Role::Voter, Role::Locks),
    ] {
        assert_eq!(
            role_across((Mode::Required, caller), (Mode::Required, gateway)),
            Some(caller.min(gateway))
        );
    }
}

#[test]
fn a_cell_that_stays_optional_reaches_the_others_with_the_roles_that_it_can_prove() {
    let gateway = (Mode::Optional, Role::Locks);
    assert_eq!(
        role_across((Mode::Optional, Role::Locks), gateway),
        Some(Role::Locks)
    );
    assert_eq!(
        role_across((Mode::Off, Role::Locks), gateway),
        Some(Role::Member)
    );
}

#[test]
fn a_cell_without_identities_cannot_call_one_that_requires_them() {
    assert_eq!(
        role_across((Mode::Off, Role::Locks), (Mode::Off, Role::Locks)),
        None
    );
}

const MEMBER: (Mode, Role) = (Mode::Required, Role::Member);
const LOCKS: (Mode, Role) = (Mode::Required, Role::Locks);

fn for_locks(id: u64) -> Command {
    Command::StreamForLocks {
        id,
        request: request(),
        is_repeatable: id.is_multiple_of(2),
    }
}

#[test]
fn a_call_about_locks_skips_contacts_with_the_role_member() {
    for caller in [
        &[("us-caller", LOCKS)][..],
        &[("us-gateway", LOCKS), ("us-caller", LOCKS)],
    ] {
        let members = [
            &[
                ("eu-a", MEMBER),
                ("eu-b", MEMBER),
                ("eu-c", MEMBER),
                ("eu-d", LOCKS),
            ],
            caller,
        ]
        .concat();
        let mut cluster = fleet(&members);
        for id in 1..=6 {
            send(&mut cluster, members.len() - 1, &for_locks(id));
        }
        assert_eq!([0, 1, 2, 3].map(|at| calls_at(&cluster, at)), [0, 0, 0, 6]);
    }
}

#[test]
fn a_call_about_locks_fails_rather_than_pass_through_a_member() {
    for (contact, gateway) in [(MEMBER, LOCKS), (LOCKS, MEMBER)] {
        let mut cluster = fleet(&[
            ("eu-contact", contact),
            ("us-gateway", gateway),
            ("us-caller", LOCKS),
        ]);
        // Any other call takes this path, and leaves its links open.
        send(
            &mut cluster,
            2,
            &Command::Stream {
                id: 9,
                request: request(),
                is_repeatable: true,
            },
        );
        assert_eq!(calls_at(&cluster, 0), 1);
        send(&mut cluster, 2, &for_locks(1));
        send(&mut cluster, 2, &for_locks(2));
        assert_eq!(calls_at(&cluster, 0), 1);
        let refusals = cluster.told(2, cells::NUMBER).filter(|told| {
            matches!(
                Notification::decode(told),
                Ok(Notification::Ended { answer: Err(CallError::Unreached(reason)), .. }) if reason.contains("has the role member")
            )
        });
        assert_eq!(refusals.count(), 2);
    }
}
