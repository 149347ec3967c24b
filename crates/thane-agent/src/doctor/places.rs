//! Checks for locations whose members failed together.

use std::time::Duration;

use super::finding::{Finding, Severity};
use super::view::View;
use crate::format::span;

const REMEDY: &str = "Either the network link to this location is down, or the whole site is. Check what an agent in \
    that location sees.";

pub(super) fn checks(view: &View) -> impl Iterator<Item = Finding> {
    view.sections("silent_place").map(|section| {
        let text = |key: &str| section.get(key).map_or("", String::as_str);
        let (place, failed, members) = (text("place"), text("failed"), text("members"));
        let share =
            if failed == members { format!("all {members}") } else { format!("{failed} of {members}") };
        let ago = Duration::from_secs(text("seconds_ago").parse().unwrap_or_default());
        let what = format!("{share} members stopped responding together, {} ago", span(ago));
        let headline = format!("{} members in {place} stopped responding together", capitalised(&share));
        Finding::new(Severity::Error, "place-silent", format!("location {place}"), what, REMEDY).in_short(
            place,
            headline,
            REMEDY,
            text("since_ms").parse().ok(),
        )
    })
}

fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}
