//! Name resolution through the machine's own configuration, on networks with failing DNS servers.

use std::time::Duration;

use thane::Status;
use thane_test_support::wait_until_async;

use super::dns_server::{DnsServer, Manner, Record};
use super::own_network::{entered, set_resolv_conf};
use super::{in_time, start, wait_for_status};

/// `getent` and Serf manage this too. The system waits 5 s for the first server, for each of the
/// domains.
#[tokio::test]
async fn a_host_is_found_past_a_dead_server_and_failing_domains() {
    if !entered(
        module_path!(),
        "a_host_is_found_past_a_dead_server_and_failing_domains",
    ) {
        return;
    }
    let dead = DnsServer::start_at("127.0.0.53:53");
    let dns = DnsServer::start_at("127.0.0.54:53");
    dead.behave(Manner::Silent);
    dns.fail("one.test");
    dns.set("seed.three.test", [Record::address("127.0.0.1")]);
    set_resolv_conf(
        "nameserver 127.0.0.53\nnameserver 127.0.0.54\nsearch one.test two.test three.test\n",
    );
    let a = start("a").await;
    let c = start("c").await;
    let seed = format!("seed:{}", a.local_addr().port());
    // The first attempt may time out; the second reuses the result that the system has found by
    // then.
    let joined = in_time("a join through a short name", async {
        match c.join([&seed]).await {
            Ok(report) => report.contacted,
            Err(_too_late) => c.join([&seed]).await.unwrap().contacted,
        }
    });
    assert_eq!(joined.await, 1);
    wait_for_status(&c, "a", Status::Alive).await;
}

#[tokio::test]
async fn a_service_is_found_past_a_dead_server_and_failing_domains() {
    if !entered(
        module_path!(),
        "a_service_is_found_past_a_dead_server_and_failing_domains",
    ) {
        return;
    }
    let dead = DnsServer::start_at("127.0.0.53:53");
    let dns = DnsServer::start_at("127.0.0.54:53");
    dead.behave(Manner::Silent);
    dns.fail("one.test");
    let a = start("a").await;
    let c = start("c").await;
    dns.set("here.test", [Record::address("127.0.0.1")]);
    dns.set(
        "_serf.three.test",
        [Record::service("here.test", a.local_addr().port())],
    );
    set_resolv_conf(
        "nameserver 127.0.0.53\nnameserver 127.0.0.54\nsearch one.test two.test three.test\n\
         options timeout:2\n",
    );
    assert_eq!(
        in_time("a join through a short service name", c.join(["_serf"]))
            .await
            .unwrap()
            .contacted,
        1
    );
    wait_for_status(&c, "a", Status::Alive).await;
    // The dead server was waited for once.
    assert_eq!(
        dead.take_asked()
            .iter()
            .filter(|asked| asked.contains("three.test"))
            .count(),
        0
    );
}

/// Blocking tasks write files such as the keyring, so lookups that get no response must not delay
/// them.
#[test]
fn a_silent_server_delays_neither_blocking_tasks_nor_a_join_to_a_resolved_seed() {
    if !entered(
        module_path!(),
        "a_silent_server_delays_neither_blocking_tasks_nor_a_join_to_a_resolved_seed",
    ) {
        return;
    }
    let dead = DnsServer::start_at("127.0.0.53:53");
    dead.behave(Manner::Silent);
    set_resolv_conf("nameserver 127.0.0.53\noptions timeout:30 attempts:5\n");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    runtime.block_on(async {
        let a = start("a").await;
        let c = start("c").await;
        let names = ["one.test", "two.test", "three.test"].map(|name| {
            tokio::spawn(async move {
                tokio::time::timeout(Duration::from_secs(60), thane::look_up(name, 1)).await
            })
        });
        wait_until_async("the server was queried", async || {
            !dead.take_asked().is_empty()
        })
        .await;
        let written = tokio::task::spawn_blocking(|| "written");
        assert_eq!(
            tokio::time::timeout(Duration::from_secs(5), written)
                .await
                .unwrap()
                .unwrap(),
            "written"
        );
        let report = in_time(
            "a join",
            c.join([a.local_addr().to_string(), "four.test".to_owned()]),
        )
        .await
        .unwrap();
        assert_eq!(
            (report.contacted, report.failed.len()),
            (1, 1),
            "{report:?}"
        );
        for name in names {
            name.abort();
        }
    });
    runtime.shutdown_background();
}
