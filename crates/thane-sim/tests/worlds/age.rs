//! A short version of `thane sim age`.

use thane_sim::age::{Aging, Setup, spread};

fn small(members_per_day: u32) -> Setup {
    let mut setup = Setup::new(1, members_per_day);
    setup.idle_keys_max = Some(16);
    setup
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn months_of_churn_lose_nothing_and_cost_no_more_than_the_first() {
    let mut aging = Aging::new(small(32)).unwrap();
    let months: Vec<_> = (0..5).map(|_| aging.run_month(|_| ()).unwrap()).collect();
    let figures = months.iter().map(|month| [month.disk_bytes, month.idle_bytes, month.join_bytes]);
    for index in 0..3 {
        let monthly: Vec<_> = figures.clone().map(|figures| figures[index]).collect();
        assert!(spread(&monthly).unwrap() < 10.0, "{months:#?}");
    }
}

#[test]
fn evicting_the_key_of_the_voters_is_caught() {
    let mut setup = small(20);
    setup.evicts_voters_key = true;
    let violation = Aging::new(setup).unwrap().run_month(|_| ()).unwrap_err().to_string();
    assert!(violation.contains("ordered") || violation.contains("\"orders\""), "{violation}");
}

#[test]
fn growth_after_the_first_months_counts_as_spread() {
    assert_eq!(spread(&[1, 50, 90, 100]), None);
    assert_eq!(spread(&[1, 50, 90, 100, 100]), Some(0.0));
    assert_eq!(spread(&[1, 50, 90, 75, 100, 125]), Some(25.0));
}
