//! Sweeps with random faults, and scenarios for the states that they rarely reach.

use super::*;

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn total_order_holds_and_no_acknowledged_message_is_lost_under_any_fault() {
    let mut acknowledged = 0;
    let mut operations = 0;
    let mut restores = 0;
    let seeds = seeds(200);
    for (seed, run) in simulate_all(seeds.clone(), Bug::None) {
        run.assert_correct(seed);
        acknowledged += run.acknowledged;
        operations += run.operations;
        restores += run.restores;
    }
    let count = seeds.end - seeds.start;
    println!(
        "{acknowledged} messages and {operations} operations in {count} runs from {}",
        seeds.start
    );
    assert!(restores as u64 >= count / 2, "too few restores succeeded");
    assert!(
        operations as u64 > 100 * count,
        "{operations} operations on keys are too few for a test"
    );
    assert!(
        acknowledged as u64 > 100 * count,
        "{acknowledged} messages in {count} runs are too few for a test"
    );
}

/// Runs the sweep above for only a few seeds, as part of the quick test tier.
#[test]
fn total_order_holds_for_a_few_fresh_seeds() {
    for seed in seeds(4).take(4) {
        let run = simulate(seed, Bug::None);
        run.assert_correct(seed);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn voters_that_all_lost_their_disks_do_not_start_a_new_log() {
    let lose_all = |seed, bug| simulate_with(seed, bug, all_disks_lost);
    for seed in seeds(5) {
        let run = lose_all(seed, Bug::None);
        run.assert_correct(seed);
        assert!(
            run.acknowledged > 0,
            "nothing was published before the disks were lost"
        );
        assert!(
            !lose_all(seed, Bug::ForgetsThePast).wrong.is_empty(),
            "the planted bug was not caught"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_leader_that_was_cut_off_under_load_leads_again() {
    for seed in seeds(3) {
        let run = simulate_with(seed, Bug::None, leaders_cut_off);
        run.assert_correct(seed);
    }
}

/// A voter misses committed entries, and is then the only one whose vote requests arrive.
async fn stale_voter_campaigns(world: &Arc<World>) -> bool {
    sleep(FAULTS / 15).await;
    lead(world, "a").await;
    world.cut_off(Some("c"));
    sleep(FAULTS / 30).await;

    world.crash("a");
    world.firewall(&["b"], "c");
    world.cut_off(None);
    sleep(FAULTS / 5).await;

    world.heal();
    world.start("a");
    true
}

#[test]
fn a_voter_that_is_missing_committed_entries_is_not_elected() {
    let campaign = |seed, bug| simulate_with(seed, bug, stale_voter_campaigns);
    let seeds = seeds(5);
    for seed in seeds.clone() {
        campaign(seed, Bug::None).assert_correct(seed);
    }
    let mut planted = seeds.map(|seed| campaign(seed, Bug::GrantsEveryVote));
    assert!(
        planted.any(|run| !run.wrong.is_empty()),
        "the planted bug was not caught"
    );
}

/// Bugs that random faults rarely expose have their own scenarios, such as those in [`doubt`].
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn planted_bugs_are_caught() {
    for (bug, trace) in [
        (Bug::NoFlush, "is lost"),
        (Bug::RepeatsCount, "appears twice"),
        (Bug::LocksTwice, "has the lock"),
        (Bug::InVoters(PlantedBug::AnswersAnyone), ""),
        (
            Bug::InVoters(PlantedBug::ReadsWithoutQuorum),
            "fit no order",
        ),
        (
            Bug::InVoters(PlantedBug::EndsSessionsByClock),
            "has the lock",
        ),
        (Bug::ServesWhileLoading, "went back in time"),
        (Bug::IsNeverStale, "claims to be current"),
    ] {
        let seeds = seeds(300);
        let has_trace = |run: &Run| run.wrong.iter().any(|violation| violation.contains(trace));
        let caught = simulate_all(seeds.clone(), bug)
            .find_map(|(seed, run)| has_trace(&run).then_some(seed));
        println!("{bug:?}: {caught:?} of {seeds:?}");
        assert!(
            caught.is_some(),
            "{bug:?} was not caught from seed {} on",
            seeds.start
        );
    }
}

#[test]
fn a_large_message_crosses_slow_links_and_small_messages_follow() {
    in_virtual_time(async {
        let (world, mut publisher) = three_voters(Bug::None).await;
        world.slow_lines(1_000_000);
        assert!(
            publisher
                .publish(vec![("x".repeat(900_000), Authority::Required)])
                .await
        );
        assert!(publisher.commits("second").await);
    });
}

#[test]
fn snapshots_keep_the_log_short_under_load() {
    in_virtual_time(async {
        let (world, _) = three_voters(Bug::None).await;
        let publishers =
            (0..PUBLISHERS).map(|index| tokio::spawn(publish(Arc::clone(&world), index)));
        let publishers: Vec<_> = publishers.collect();
        sleep(FAULTS).await;
        let entries = VOTERS.map(|name| world.disk(name).entries());
        world.stop_publishing();
        let mut published = 0;
        for it in publishers {
            published += it.await.expect("the publisher does not panic").len();
        }
        assert!(
            published > 800 && entries.iter().all(|count| *count < 300),
            "{entries:?} of {published}"
        );
    });
}

#[test]
fn compaction_does_not_back_off_while_writes_outrun_it() {
    const SECONDS: usize = 10;
    in_virtual_time(async {
        let (world, mut publisher) = three_voters(Bug::None).await;
        let began = Instant::now();
        let mut written = 0;
        let mut longest = 0;
        while began.elapsed() < Duration::from_secs(SECONDS as u64) {
            assert!(publisher.commits("load").await);
            written += 1;
            longest = longest.max(world.disk("a").entries());
        }
        // The log holds about a second of writes, mostly because the topics persist them late.
        // With the longest pause between compactions, it would hold three.
        let per_second = written / SECONDS;
        assert!(longest < 2 * per_second, "{longest} of {written} entries");
    });
}

#[test]
fn a_voter_recovers_from_a_crash_between_two_writes_of_an_earlier_version() {
    let returns = async |bug| {
        let (world, mut publisher) = three_voters(bug).await;
        assert!(publisher.commits("second").await);
        world.crash("b");
        world.disk("b").lose_state();
        world.start("b");
        sleep(PEACE).await;
        let (_, voters) = leader(&world).await.expect("there is a leader");
        let has_all = |voter: &Voter| {
            voter.has_vote && voter.is_reached && voter.behind.is_some_and(|lag| lag < 3)
        };
        voters.len() == 3 && voters.iter().all(has_all)
    };
    assert!(in_virtual_time(returns(Bug::None)));
    assert!(!in_virtual_time(returns(Bug::KeepsHalfAState)));
}

#[test]
fn a_leader_that_removed_itself_and_failed_does_not_block_the_others() {
    let goes_on = async |bug| {
        let (world, mut publisher) = three_voters(bug).await;
        lead(&world, "b").await;
        change(&world, Change::Remove("c".to_owned())).await;
        let removal = tokio::spawn({
            let world = Arc::clone(&world);
            async move { change(&world, Change::Remove("b".to_owned())).await }
        });
        world.disk("a").slow(Duration::from_secs(1));
        while world.disk("b").voter_sets() != [1] {
            sleep(Duration::from_micros(100)).await;
        }
        world.crash("a");
        world.disk("a").slow(Duration::ZERO);
        sleep(Duration::from_millis(100)).await;
        world.crash("b");
        assert_eq!(
            ["a", "b"].map(|name| world.disk(name).voter_sets()),
            [[2], [1]],
            "only b has the entry"
        );
        removal.await.expect("the operator gets a response");
        world.start("a");
        world.start("b");
        publisher.commits("second").await
    };
    assert!(in_virtual_time(goes_on(Bug::None)));
}

/// Random faults can take hundreds of runs to reach this state.
#[test]
fn a_new_leader_completes_a_change_that_its_predecessor_left_half_done() {
    let voter_sets = async |bug| {
        let (world, _) = three_voters(bug).await;
        lead(&world, "a").await;
        // The change cannot proceed until `b` has synced its first entry.
        world.disk("b").slow(Duration::from_millis(300));
        // Replacing a disk takes joint consensus.
        world.crash("c");
        world.disk("c").replace();
        world.start("c");
        while world.disk("a").voter_sets().len() != 2 {
            sleep(Duration::from_millis(1)).await;
        }
        // Long enough for the entry to reach the followers, but shorter than `b`'s sync.
        sleep(Duration::from_millis(50)).await;
        world.crash("a");
        // Otherwise the new leader would simply replace the disk again.
        world.crash("c");
        world.disk("b").slow(Duration::ZERO);
        world.start("a");
        // The same time to recover as after random faults.
        sleep(PEACE).await;
        world.disk("a").voter_sets()
    };
    assert_eq!(in_virtual_time(voter_sets(Bug::None)), [3]);
    assert_eq!(
        in_virtual_time(voter_sets(Bug::InVoters(PlantedBug::LeavesChangesHalfDone))),
        [3, 3]
    );
}

#[test]
fn voters_reject_raft_requests_from_non_voters() {
    in_virtual_time(async {
        let (world, mut publisher) = three_voters(Bug::None).await;
        let (before, _) = leader(&world).await.expect("there is a leader");
        let disk_of_a = disk_of(&world, "a")
            .await
            .expect("a voter reports its disk ID");
        for to in VOTERS {
            let disk = disk_of(&world, to)
                .await
                .expect("a voter reports its disk ID");
            for request in [INTRUDER_DISK, disk, disk_of_a]
                .into_iter()
                .flat_map(|id| requests(50, id))
            {
                let heard = send(&world, INTRUDER, to, &request).await;
                assert!(
                    matches!(heard, Some(VoterResponse::Failed(_))),
                    "{to} responded to {request:?}: {heard:?}"
                );
            }
        }
        // Nor can a voter impersonate another voter.
        for request in requests(50, disk_of_a).iter().filter(|request| {
            matches!(
                request,
                VoterRequest::Vote(_) | VoterRequest::AppendEntries(_)
            )
        }) {
            assert!(
                matches!(
                    send(&world, "b", "c", request).await,
                    Some(VoterResponse::Failed(_))
                ),
                "{request:?}"
            );
        }
        assert_eq!(
            send(&world, "b", "c", &VoterRequest::Heartbeat { term: 1 }).await,
            Some(VoterResponse::Yes)
        );
        assert_eq!(leader(&world).await.map(|it| it.0), Some(before));
        assert!(publisher.commits("second").await);
    });
}

#[test]
fn a_returning_voter_follows_voters_that_it_does_not_know() {
    // The voters in the receiver's configuration either vouch for the new voter, or have all been
    // replaced.
    for are_replaced in [false, true] {
        in_virtual_time(async {
            let (world, mut publisher) = three_voters(Bug::None).await;
            world.crash("c");
            let added = if are_replaced {
                &["d", "e"][..]
            } else {
                &["d"]
            };
            for it in added {
                world.start(it);
                change(&world, Change::Add((*it).to_owned())).await;
            }
            lead(&world, "d").await;
            world.crash("a");
            if are_replaced {
                change(&world, Change::Remove("a".to_owned())).await;
                change(&world, Change::Remove("b".to_owned())).await;
                world.crash("b");
            }
            world.start("c");
            assert!(
                publisher.commits("second").await,
                "all replaced: {are_replaced}"
            );
            sleep(Duration::from_secs(2)).await;
            let (leader, voters) = leader(&world).await.expect("there is a leader");
            let c = voters
                .iter()
                .find(|voter| voter.name == "c")
                .expect("it is a voter");
            assert!(
                leader != "c" && c.is_reached && c.behind == Some(0),
                "{leader} leads {voters:?}"
            );
        });
    }
}
