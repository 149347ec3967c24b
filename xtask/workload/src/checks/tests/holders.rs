use super::*;
use crate::history::{Deletion, Hold, Holder, Removed, Renewal};
use std::ops::Range;

const LEASE: u64 = 15;
const DELETED: u64 = 20;
const DISMISSED: u64 = 40;

/// A holder at agent 0 that works until this time, or until it is dismissed.
fn hold(stopped: impl Into<Option<u64>>) -> Hold {
    Hold {
        acquired: Some(at(0)),
        stopped: stopped.into().map(at),
        dismissed: Some(at(DISMISSED)),
        ..Hold::new(Holder::Python, 0, at(LEASE), at(0))
    }
}

fn deleted(hold: Hold) -> Hold {
    let deletion = Deletion {
        removed: Removed::Key,
        called: at(DELETED - 1),
        returned: at(DELETED),
    };
    Hold {
        deletion: Some(deletion),
        ..hold
    }
}

/// A history with a renewal in each second, except during an outage at agent 0.
fn history(hold: Hold, outage: Range<u64>) -> History {
    let renewal = |agent, time| Renewal {
        agent,
        returned: at(time),
    };
    let own = (0..=DISMISSED).filter(|time| !outage.contains(time));
    let own = own.map(|time| renewal(0, time));
    let elsewhere = (0..=DISMISSED).map(|time| renewal(1, time));
    History {
        holds: vec![hold],
        renewals: own.chain(elsewhere).collect(),
        ..History::default()
    }
}

#[test]
fn the_holder_of_a_deleted_lock_has_one_renewal_to_stop_or_else_one_lease() {
    for (name, stopped, outage, expected) in [
        ("at its next renewal", Some(25), 0..0, true),
        ("at the one after", Some(30), 0..0, false),
        ("never", None, 0..0, false),
        ("within its lease, without renewals", Some(34), 21..30, true),
        ("after its lease, without renewals", Some(36), 21..30, false),
        ("late, after an earlier outage", Some(30), 5..15, false),
    ] {
        let history = history(deleted(hold(stopped)), outage);
        assert_eq!(holds(Check::HoldersStop, &history), expected, "{name}");
    }
    assert!(holds(Check::HoldersStop, &history(hold(None), 0..0)));
}

#[test]
fn no_renewal_after_the_deletion_confirms_the_lock() {
    for (sent, expected) in [(DELETED - 1, true), (DELETED + 1, false)] {
        let hold = Hold {
            confirmed: Some(at(sent)),
            ..deleted(hold(25))
        };
        assert_eq!(
            holds(Check::HoldersStop, &history(hold, 0..0)),
            expected,
            "{sent}"
        );
    }
}

#[test]
fn only_a_deletion_or_failing_renewals_excuse_the_loss_of_a_lock() {
    for (name, hold, outage, expected) in [
        ("no loss", hold(None), 0..0, true),
        ("no reason", hold(30), 0..0, false),
        ("a deletion", deleted(hold(25)), 0..0, true),
        (
            "a deletion in progress",
            deleted(hold(DELETED - 1)),
            0..0,
            true,
        ),
        ("a later deletion", deleted(hold(10)), 0..0, false),
        ("an outage", hold(30), 22..28, true),
        ("one slow renewal", hold(30), 22..23, false),
        (
            "an outage more than a lease earlier",
            hold(30),
            5..12,
            false,
        ),
    ] {
        let history = history(hold, outage);
        assert_eq!(holds(Check::HoldersKeep, &history), expected, "{name}");
    }
}

#[test]
fn a_slow_acquisition_excuses_only_an_early_loss() {
    for (acquired, stopped, expected) in [(9, 10, true), (9, 30, false), (1, 10, false)] {
        let hold = Hold {
            acquired: Some(at(acquired)),
            ..hold(stopped)
        };
        let is_excused = holds(Check::HoldersKeep, &history(hold, 0..0));
        assert_eq!(is_excused, expected, "from {acquired} to {stopped}");
    }
}

#[test]
fn a_loss_during_an_outage_is_counted() {
    assert_eq!(excused_losses(&history(hold(30), 22..28)), 1);
    assert_eq!(excused_losses(&history(hold(30), 0..0)), 0);
    assert_eq!(excused_losses(&history(deleted(hold(30)), 22..28)), 0);
}

#[test]
fn an_agent_must_not_block_all_renewals() {
    assert_eq!(
        Check::HoldersKeep.violations(&history(hold(30), 20..35), PATIENCE),
        ["before 40s, no renewal at agent-000 succeeded for 10s"]
    );
}
