//! Members that hold only the keys that they use, and what members cost each other.

use thane::Freshness;
use thane::access::Principal;
use thane::consistent::{
    ConsistentKv, ConsistentStore, NamesQuery, NamesWatch, NamesWatches, Part, Scope, Session,
    Usage,
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

async fn member(net: &Network, name: &str) -> Node {
    let builder = Node::builder().name(name).test_network(net);
    let node = builder.seeds(VOTERS).locks(true).start().await.unwrap();
    node.keep_consistent_prefixes(&[]);
    node
}

async fn open(node: &Node, key: &str, usage: Usage) -> Result<ConsistentKv, Error> {
    let parts = [Part::Key(key.into())];
    Ok(node.consistent_parts(&parts, usage).await?)
}

/// Starts the voters, and writes `key`.
async fn start_with_key(net: &Network) -> ([Voter; 3], ConsistentKv) {
    let voters = start_all(net).await;
    lead(&voters[0].node).await.release().await.unwrap();
    let keys = voters[0].node.consistent_kv().await.unwrap();
    keys.put("key", "first").await.unwrap();
    (voters, keys)
}

async fn bytes_during(net: &Network, name: &str, work: impl Future<Output = ()>) -> u64 {
    let before = net.usage(name);
    work.await;
    (net.usage(name) - before).bytes()
}

#[tokio::test(start_paused = true)]
async fn a_member_pays_nothing_for_the_keys_and_sessions_of_others() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let watcher = member(&net, "watcher").await;
    let watched = open(&watcher, "key", Usage::Client).await.unwrap();
    sleep(60 * SECOND).await;
    let idle = bytes_during(&net, "watcher", sleep(30 * SECOND)).await;

    let work = async {
        for number in 0..100 {
            keys.put(&format!("bulk/{number}"), vec![1; 20_000])
                .await
                .unwrap();
            let session = keys.open_session(Session::default()).await.unwrap();
            keys.renew_session(session).await.unwrap();
        }
    };
    let busy = bytes_during(&net, "watcher", async {
        tokio::join!(work, sleep(30 * SECOND));
    });
    let busy = busy.await;
    assert!(busy < idle * 3 / 2, "{busy} bytes, and {idle} when idle");

    let mut changes = watched.changes(Scope::Key("key".to_owned()));
    keys.put("key", "second").await.unwrap();
    timeout(SECOND / 10, changes.next()).await.unwrap();
    assert_eq!(watched.get_stale("key").unwrap().value, "second");
    assert_eq!(watched.read(|store| store.cached_pairs().len()), 1);
    assert_eq!(
        watched.read(ConsistentStore::len),
        101,
        "the totals are the cluster's"
    );
}

#[tokio::test(start_paused = true)]
async fn an_unused_replica_stops_following_and_later_reads_are_current() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let node = member(&net, "member").await;
    drop(open(&node, "key", Usage::Client).await.unwrap());
    assert_eq!(node.consistent_freshness(), Some(Freshness::Current));
    sleep(130 * SECOND).await;
    assert_eq!(node.consistent_freshness(), None);

    keys.put("key", "second").await.unwrap();
    let reopened = open(&node, "key", Usage::StaleRead).await.unwrap();
    assert_eq!(reopened.get_stale("key").unwrap().value, "second");
}

#[tokio::test(start_paused = true)]
async fn renewals_need_no_log_entry_and_survive_a_new_leader() {
    let net = Network::new(7);
    let (_voters, _) = start_with_key(&net).await;
    let holder = member(&net, "holder").await;
    let options = LockOptions::default().lease(30 * SECOND);
    let lock = Lock::acquire_with(&holder, "job", options).await.unwrap();
    let keys = open(&holder, "key", Usage::Client).await.unwrap();
    sleep(60 * SECOND).await;

    let revision = keys.read(ConsistentStore::revision);
    let commits = net.usage("a").commits;
    sleep(120 * SECOND).await;
    keys.catch_up().await.unwrap();
    assert_eq!(keys.read(ConsistentStore::revision), revision);
    assert_eq!(net.usage("a").commits, commits);

    net.crash(&keys.leader().unwrap()).await;
    sleep(120 * SECOND).await;
    assert!(!lock.is_lost());
    lock.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_first_stale_read_needs_a_voter_that_was_confirmed_since_the_member_started() {
    let net = Network::new(7);
    let (_voters, _) = start_with_key(&net).await;
    let partial = member(&net, "partial").await;
    let builder = Node::builder().name("full").test_network(&net);
    let full = builder.seeds(VOTERS).locks(true).start().await.unwrap();
    sleep(10 * SECOND).await;
    net.crash("b").await;
    net.crash("c").await;
    sleep(10 * SECOND).await;

    for node in [&partial, &full] {
        assert!(open(node, "key", Usage::Client).await.is_err());
        let stale = open(node, "key", Usage::StaleRead).await.unwrap();
        assert_eq!(stale.get_stale("key").unwrap().value, "first");
        assert!(matches!(stale.freshness(), Freshness::Stale { .. }));
        assert!(stale.catch_up().await.is_err());
    }
    let other = open(&partial, "other", Usage::StaleRead).await.unwrap();
    assert_eq!(other.get_stale("other"), None);

    // It might have served newer data before it restarted.
    let late = member(&net, "late").await;
    assert!(open(&late, "key", Usage::StaleRead).await.is_err());

    net.crash("a").await;
    let error = open(&partial, "third", Usage::StaleRead).await.unwrap_err();
    assert!(error.message().contains("keep_prefixes"), "{error}");
    let held = open(&partial, "key", Usage::StaleRead).await.unwrap();
    assert_eq!(held.get_stale("key").unwrap().value, "first");
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_becomes_full_keeps_its_watchers_and_never_goes_back() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let node = member(&net, "member").await;
    let watched = open(&node, "key", Usage::Client).await.unwrap();
    for number in 0..50 {
        keys.put(&format!("bulk/{number}"), vec![1; 400_000])
            .await
            .unwrap();
    }
    watched.catch_up().await.unwrap();
    let mut revision = watched.read(ConsistentStore::revision);
    let mut changes = watched.changes(Scope::Key("key".to_owned()));

    node.load_consistent_keys();
    keys.put("key", "second").await.unwrap();
    while watched.get_stale("key").unwrap().value != "second" {
        timeout(10 * SECOND, changes.next()).await.unwrap();
        let before = std::mem::replace(&mut revision, watched.read(ConsistentStore::revision));
        assert!(revision >= before);
    }
    let all = node.consistent_kv_if_there().unwrap();
    assert_eq!(all.list_stale("bulk/").len(), 50);
}

#[tokio::test(start_paused = true)]
async fn all_keys_load_for_one_handle_and_are_freed_afterward() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    for number in 0..20 {
        keys.put(&format!("bulk/{number}"), vec![1; 400_000])
            .await
            .unwrap();
    }
    let node = member(&net, "member").await;
    let lock = Lock::acquire(&node, "job").await.unwrap();
    let all = node.consistent_kv().await.unwrap();
    all.catch_up().await.unwrap();
    assert_eq!(all.backup().pairs, keys.backup().pairs);

    drop(all);
    sleep(30 * SECOND).await;
    let held = node.peek_consistent_keys(|store| store.cached_pairs().len());
    assert_eq!(held, Some(1), "only the lock remains");
    assert!(!lock.is_lost());
}

#[tokio::test(start_paused = true)]
async fn members_spread_over_the_voters_again_after_restarts() {
    const MEMBERS: usize = 24;

    let net = Network::new(7);
    let (voters, _) = start_with_key(&net).await;
    let mut watchers = Vec::new();
    for number in 0..MEMBERS {
        let node = member(&net, &format!("member-{number}")).await;
        watchers.push(open(&node, "key", Usage::Client).await.unwrap());
    }
    let mut restarted = Vec::new();
    for name in VOTERS {
        restarted.push(net.restart(name, async || start(&net, name).await).await);
        sleep(6 * SECOND).await;
    }
    drop(voters);
    sleep(60 * SECOND).await;

    let before = VOTERS.map(|name| net.usage(name));
    let value: Vec<_> = (0..20_000_u64)
        .flat_map(|n| (n * n * 2_654_435_761).to_le_bytes())
        .collect();
    watchers[0].put("key", value.clone()).await.unwrap();
    sleep(SECOND).await;
    let sent = |at: usize| (net.usage(VOTERS[at]) - before[at]).bytes_sent;
    let shares = [0, 1, 2].map(sent);
    let total: u64 = shares.iter().sum();
    assert!(shares.iter().all(|share| *share > total / 8), "{shares:?}");
}

#[tokio::test(start_paused = true)]
async fn a_prefix_loads_quickly_over_a_fast_line_with_a_long_delay() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    for number in 0..100 {
        let key = format!("charts/{number}");
        keys.put(&key, vec![1; 10_000]).await.unwrap();
    }
    let ship = member(&net, "ship").await;
    let satellite = thane::testing::Line::kilobits(10_000).delay(Duration::from_millis(300));
    net.set_line("ship", satellite);
    sleep(30 * SECOND).await;
    let parts = [Part::Prefix("charts/".into())];
    let began = Instant::now();
    ship.consistent_parts(&parts, Usage::Client).await.unwrap();
    assert!(began.elapsed() < 15 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_write_loads_nothing_and_an_unchanged_value_keeps_its_revision() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let large = keys.put("large", vec![1; 400_000]).await.unwrap();
    let node = member(&net, "member").await;
    let writer = node.consistent_parts(&[], Usage::Write).await.unwrap();
    let before = net.usage("member");
    let written = writer.put("large", vec![1; 400_000]).await.unwrap();
    assert_eq!(written.modified, large.modified);
    assert!((net.usage("member") - before).bytes_received < 50_000);

    writer.put("key", "second").await.unwrap();
    assert_eq!(writer.read(|store| store.cached_pairs().len()), 0);
    let reader = open(&node, "key", Usage::StaleRead).await.unwrap();
    assert_eq!(reader.get_stale("key").unwrap().value, "second");
    writer.put("key", "third").await.unwrap();
    assert_eq!(reader.get_stale("key").unwrap().value, "third");
}

#[tokio::test(start_paused = true)]
async fn a_voter_lists_names_at_one_revision_and_reports_their_changes() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let name = |number| format!("vault/{number:03}{}/", "x".repeat(200));
    for number in 0..300 {
        let key = name(number) + "secret";
        keys.put(&key, vec![1; 10_000]).await.unwrap();
    }
    let node = member(&net, "member").await;
    let parts = [Part::Changes("vault/".into())];
    let kv = node.consistent_parts(&parts, Usage::Client).await.unwrap();
    let principal = Principal::internal();
    let query = NamesQuery::new("vault/", "/", &principal);
    kv.catch_up().await.unwrap();

    let before = net.usage("member");
    let deletion = async {
        sleep(Duration::from_millis(3)).await;
        keys.transact(vec![Step::DeleteTree("vault/2".into())])
            .await
    };
    let (listed, _) = tokio::join!(kv.names(&query, &principal, Usage::Client), deletion);
    let listed = listed.unwrap();
    assert!(
        listed
            .names
            .iter()
            .map(ToString::to_string)
            .eq((0..300).map(name))
    );
    assert!((net.usage("member") - before).bytes() < 120_000);
    assert_eq!(kv.read(|store| store.cached_pairs().len()), 0);

    sleep(SECOND).await;
    let mut changes = kv.changes(Scope::Prefix("vault/".to_owned()));
    let written = keys.put("vault/new", "").await.unwrap();
    timeout(SECOND / 10, changes.next()).await.unwrap();
    let index = kv.index_of_names(&query, &principal, Usage::Client).await;
    assert_eq!(index, Ok(written.modified));
}

fn job(number: usize) -> String {
    format!("jobs/{number:03}{}", "x".repeat(100))
}

/// Writes 900 jobs, and returns the handle of a member that is notified of their changes.
async fn follow_jobs(net: &Network, keys: &ConsistentKv) -> ConsistentKv {
    for number in 0..900 {
        keys.put(&job(number), "").await.unwrap();
    }
    let node = member(net, "member").await;
    let parts = [Part::Changes("jobs/".into()), Part::Key(job(0).into())];
    let kv = node.consistent_parts(&parts, Usage::Client).await.unwrap();
    kv.catch_up().await.unwrap();
    kv
}

#[tokio::test(start_paused = true)]
async fn the_watchers_of_a_large_listing_share_its_differences() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let kv = follow_jobs(&net, &keys).await;
    let principal = Principal::internal();
    let query = NamesQuery::new("jobs/", "", &principal);
    let watches = NamesWatches::default();
    let [first, second] = [(); 2].map(|()| watches.watch(&query));
    first.names(&kv, &principal, Usage::Client).await.unwrap();

    let deletion = Step::DeleteTree(job(450).into());
    keys.transact(vec![deletion]).await.unwrap();
    kv.catch_up().await.unwrap();
    let before = net.usage("member");
    let (first, second) = tokio::join!(
        first.names(&kv, &principal, Usage::Client),
        second.names(&kv, &principal, Usage::Client)
    );
    // All names have 98 kB. Their digests and one run have 7 kB.
    assert!((net.usage("member") - before).bytes() < 12_000);
    assert_eq!(first, second);
    let expected = (0..900).filter(|number| *number != 450).map(job);
    let listed = first.unwrap().names;
    assert!(listed.iter().map(ToString::to_string).eq(expected));
}

#[tokio::test(start_paused = true)]
async fn listings_are_kept_only_within_their_memory() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let kv = follow_jobs(&net, &keys).await;
    let principal = Principal::internal();
    let watches = NamesWatches::with_memory(200_000);
    let [first, second] =
        ["", "+"].map(|it| watches.watch(&NamesQuery::new("jobs/", it, &principal)));
    let is_kept = async |watch: &NamesWatch| {
        let list = async || _ = watch.names(&kv, &principal, Usage::Client).await.unwrap();
        list().await;
        bytes_during(&net, "member", list()).await == 0
    };
    assert!(is_kept(&first).await);
    assert!(!is_kept(&second).await);
    drop(first);
    assert!(is_kept(&second).await);
}

#[tokio::test(start_paused = true)]
async fn the_watchers_of_a_listing_fail_together() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let kv = follow_jobs(&net, &keys).await;
    let query = NamesQuery::new("jobs/", "", &Principal::internal());
    let watches = NamesWatches::default();
    let list = || {
        let (watch, kv) = (watches.watch(&query), kv.clone());
        async move {
            watch
                .names(&kv, &Principal::internal(), Usage::Client)
                .await
        }
    };
    for voter in VOTERS {
        net.cut(voter, "member");
    }
    let clients: JoinSet<_> = (0..50).map(|_| list()).collect();
    let results = timeout(15 * SECOND, clients.join_all()).await.unwrap();
    assert!(results.iter().all(Result::is_err));

    net.heal();
    while kv.catch_up().await.is_err() {
        sleep(SECOND).await;
    }
    assert_eq!(list().await.unwrap().names.len(), 900);
}

#[tokio::test(start_paused = true)]
async fn the_index_of_a_listing_excludes_a_deletion_that_it_does_not_show() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let kv = follow_jobs(&net, &keys).await;
    net.delay(SECOND / 100);
    let principal = Principal::internal();
    let query = NamesQuery::new("jobs/", "", &principal);
    let delete = async {
        keys.transact(vec![Step::DeleteTree(job(0).into())])
            .await
            .unwrap();
        kv.catch_up().await.unwrap();
    };
    let (listed, ()) = tokio::join!(kv.names(&query, &principal, Usage::Client), delete);
    let listed = listed.unwrap();
    assert_eq!(listed.names.len(), 900, "the listing began first");
    let index = kv.index_of_names(&query, &principal, Usage::Client).await;
    assert!(listed.changed < index.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_paused_member_serves_nothing_and_catches_up_when_it_resumes() {
    let net = Network::new(7);
    let (_voters, keys) = start_with_key(&net).await;
    let node = member(&net, "member").await;
    let watched = open(&node, "key", Usage::Client).await.unwrap();
    net.pause("member");
    keys.put("key", "second").await.unwrap();
    timeout(10 * SECOND, node.members()).await.unwrap_err();
    assert_eq!(watched.get_stale("key").unwrap().value, "first");

    net.resume("member");
    sleep(5 * SECOND).await;
    assert_eq!(watched.get("key").await.unwrap().unwrap().value, "second");
}
