//! Calls between cells carry the lowest role along their way.

use thane_core::cells::{self, Cell, Command, Notification, Request};
use thane_core::identity::{Mode, Role};
use thane_sim::Quality;

use super::cluster::{Cluster, SECOND, host, with_gossip_key};

/// Calls from a member of one cell, through its gateway, to a cell that requires identities. Returns the role with which
/// the call arrives, if it does.
fn role_across(caller: (Mode, Role), gateway: (Mode, Role)) -> Option<Role> {
    let mut cluster = Cluster::empty(1, Quality::good(), |config| {
        let (cell, member) = config.name.split_once('-').unwrap();
        let mut cell = Cell::assign(cell, &config.name).unwrap();
        cell.is_gateway = member == "gateway";
        config.cell = Some(cell);
        with_gossip_key(config);
    });
    let members =
        [("eu-contact", (Mode::Required, Role::Voter)), ("us-gateway", gateway), ("us-caller", caller)];
    for (at, (name, (mode, role))) in members.into_iter().enumerate() {
        cluster.add(name, role);
        cluster.start(at, mode);
        cluster.join(at, at.saturating_sub(1));
        cluster.world.run_for(30 * SECOND);
    }
    let request = Request { cell: "eu".into(), service: 32, body: "x".into(), retry_for: SECOND };
    let call = Command::Call { id: 1, request }.encode();
    cluster
        .world
        .command(host(2), |node, now| node.command_layer(now, cells::NUMBER, &call))
        .unwrap()
        .unwrap();
    cluster.world.run_for(5 * SECOND);
    cluster.told(0, cells::NUMBER).find_map(|told| match Notification::decode_with_role(told) {
        Ok((Notification::Called { .. }, role)) => Some(role.expect("the cell requires identities")),
        _ => None,
    })
}

#[test]
fn a_call_has_the_lower_role_of_its_caller_and_its_gateway() {
    for (caller, gateway) in
        [(Role::Member, Role::Voter), (Role::Voter, Role::Member), (Role::Voter, Role::Locks)]
    {
        assert_eq!(
            role_across((Mode::Required, caller), (Mode::Required, gateway)),
            Some(caller.min(gateway))
        );
    }
}

#[test]
fn a_cell_that_stays_optional_reaches_the_others_with_the_roles_that_it_can_prove() {
    let gateway = (Mode::Optional, Role::Locks);
    assert_eq!(role_across((Mode::Optional, Role::Locks), gateway), Some(Role::Locks));
    assert_eq!(role_across((Mode::Off, Role::Locks), gateway), Some(Role::Member));
}

#[test]
fn a_cell_without_identities_cannot_call_one_that_requires_them() {
    assert_eq!(role_across((Mode::Off, Role::Locks), (Mode::Off, Role::Locks)), None);
}
