//! Reports the ways in which an agent says that it is exposed.

use super::finding::Finding;
use super::view::View;
use crate::exposure::Exposure;

pub(super) fn checks(view: &View) -> impl Iterator<Item = Finding> {
    view.diagnosis.exposure.iter().map(|exposed| {
        // An agent of a later release may know more kinds.
        let kind = Exposure::KINDS
            .into_iter()
            .find(|kind| *kind == exposed.kind)
            .unwrap_or("exposed");
        Finding::warning(kind, view.name(), &exposed.what, &exposed.remedy)
    })
}
