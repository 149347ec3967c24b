//! Checks for locations whose members failed together.

use std::time::Duration;

use thane_term::format::span;

use super::diagnosis::SilentPlace;
use super::finding::Finding;
use super::view::View;

const REMEDY: &str = "Either the network link to this location is down, or the whole site is. Check what an agent \
     in that location sees.";

pub(super) fn checks(view: &View) -> impl Iterator<Item = Finding> {
    view.diagnosis.silent_place.iter().map(
        |SilentPlace {
             place,
             failed,
             members,
             seconds_ago,
             since_ms,
         }| {
            let share = if failed == members {
                format!("all {members}")
            } else {
                format!("{failed} of {members}")
            };
            let ago = Duration::from_secs(*seconds_ago);
            let what = format!(
                "{share} members stopped responding together, {} ago",
                span(ago)
            );
            let headline = format!(
                "{} members in {place} stopped responding together",
                capitalised(&share)
            );
            Finding::error("place-silent", format!("location {place}"), what, REMEDY)
                .in_short(place, headline, REMEDY, *since_ms)
        },
    )
}

fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters
        .next()
        .map_or_default(|first| first.to_uppercase().chain(letters).collect())
}
