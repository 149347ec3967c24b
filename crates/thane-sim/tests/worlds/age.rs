//! A short version of `thane sim age`.

use thane_sim::age::{Aging, Setup, growth_per_year, spread};

fn small(members_per_day: u32) -> Setup {
    let mut setup = Setup::new(1, members_per_day);
    setup.idle_keys_max = Some(16);
    setup
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn months_of_churn_lose_nothing_and_leave_idle_traffic_flat() {
    const MEMBERS_PER_DAY: u32 = 8;
    let mut aging = Aging::new(small(MEMBERS_PER_DAY)).unwrap();
    let months: Vec<_> = (0..5).map(|_| aging.run_month(|_| ()).unwrap()).collect();

    let idle: Vec<_> = months.iter().map(|month| month.idle_bytes).collect();
    assert!(spread(&idle).unwrap() < 10.0, "{months:#?}");
    let disk: Vec<_> = months.iter().map(|month| month.disk_bytes).collect();
    let per_member = growth_per_year(&disk).unwrap() / 365 / u64::from(MEMBERS_PER_DAY);
    assert!(
        per_member < 200,
        "{per_member} bytes for each member: {months:#?}"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn evicting_the_key_of_the_voters_is_caught() {
    let mut setup = small(20);
    setup.evicts_voters_key = true;
    let violation = Aging::new(setup)
        .unwrap()
        .run_month(|_| ())
        .unwrap_err()
        .to_string();
    assert!(
        violation.contains("ordered") || violation.contains("\"orders\""),
        "{violation}"
    );
}

#[test]
fn growth_after_the_first_months_counts_as_spread() {
    assert_eq!(spread(&[1, 50, 90, 100]), None);
    assert_eq!(spread(&[1, 50, 90, 100, 100]), Some(0.0));
    assert_eq!(spread(&[1, 50, 90, 75, 100, 125]), Some(25.0));
}

#[test]
fn growth_is_measured_after_the_first_months() {
    assert_eq!(growth_per_year(&[1, 50, 90, 100]), None);
    assert_eq!(growth_per_year(&[1, 50, 90, 100, 0, 160]), Some(365));
}
