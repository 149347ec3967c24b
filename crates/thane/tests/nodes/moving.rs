//! Nodes whose machine gets a new address while they run.

use std::net::IpAddr;

use thane::Status;
use thane_test_support::wait_until_async;

use super::own_network::{entered, run};
use super::{builder, in_time, start};

#[tokio::test]
async fn a_selected_address_is_replaced_and_a_configured_one_is_reported() {
    if !entered(
        module_path!(),
        "a_selected_address_is_replaced_and_a_configured_one_is_reported",
    ) {
        return;
    }
    let old = IpAddr::from([10, 5, 0, 1]);
    let new = IpAddr::from([10, 5, 0, 2]);
    run(&format!(
        "ip link add lan type veth peer name far && ip link set far up && ip link set lan up && ip \
         addr add {old}/32 dev lan"
    ));
    let seed = start("seed").await;
    let movers = [
        builder("default").bind("0.0.0.0:0"),
        builder("interface").bind("0.0.0.0:0").interface("lan"),
        builder("bind").bind("10.5.0.0/16:0"),
        builder("advertise")
            .bind("0.0.0.0:0")
            .advertise("10.5.0.0/16"),
    ];
    let mut nodes = Vec::new();
    for mover in movers {
        let node = mover.start().await.unwrap();
        node.join(seed.local_addr()).await.unwrap();
        nodes.push((node.advertise_addr(), node));
    }
    let fixed = builder("fixed").bind((old, 0)).start().await.unwrap();

    run(&format!(
        "ip addr del {old}/32 dev lan && ip addr add {new}/32 dev lan"
    ));
    for (before, node) in &nodes {
        let after = in_time("a new address", node.advertise_addr_changed(*before))
            .await
            .unwrap();
        assert_eq!(
            (before.ip(), after, node.lost_address()),
            (old, (new, before.port()).into(), None)
        );
        wait_until_async(
            &format!("the seed reaches {} at its new address", node.name()),
            async || {
                let member = seed.member(node.name()).await.unwrap();
                (member.status, member.addr) == (Status::Alive, after)
                    && seed.last_answer(node.name()).await.is_some()
            },
        )
        .await;
    }
    wait_until_async("the loss is reported", async || {
        fixed.lost_address() == Some(old)
    })
    .await;
    assert_eq!(fixed.advertise_addr().ip(), old);

    run(&format!("ip addr add {old}/32 dev lan"));
    wait_until_async("the address is back", async || {
        fixed.lost_address().is_none()
    })
    .await;
    assert!(
        nodes
            .iter()
            .all(|(_, node)| node.advertise_addr().ip() == new)
    );
}
