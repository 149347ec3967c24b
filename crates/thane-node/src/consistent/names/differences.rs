//! Updates a listing that a member already has. The member sends a digest of each run of its names,
//! and the voter returns the runs that differ, so the voter need not remember anything.

use std::sync::Arc;

use thane_core::consistent::Pairs;
use thane_wire::wire::wire;

use super::{Names, NamesQuery, PAGE_BYTES_MAX};

/// Fewer names are hardly larger than their digests.
const NAMES_MIN: usize = 64;
/// Maximum size of a listing that is compared, in pages. It bounds a voter's work for one request.
const PAGES_MAX: usize = 16;
/// Maximum size of the differing names. More of them arrive in pages, which adapt to the line.
const DIFFERENCES_BYTES_MAX: usize = 64 << 10;

/// Consecutive names of a listing. A run ends where the next starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    first: Arc<str>,
    digest: u64,
}

wire! {
    struct Run { first, digest }
}

/// `salt` differs between requests, so that no collision lasts.
fn digest(names: &[Arc<str>], salt: u64) -> u64 {
    let mut bytes = salt.to_le_bytes().to_vec();
    for name in names {
        bytes.extend((name.len() as u64).to_le_bytes());
        bytes.extend(name.as_bytes());
    }
    thane_wire::gossip::digest(&bytes)
}

fn bytes_of(names: &[Arc<str>]) -> usize {
    names.iter().map(|name| name.len() + 1).sum()
}

/// With this length, the digests are about as large as one run.
fn chunks(names: &[Arc<str>]) -> impl Iterator<Item = &[Arc<str>]> {
    names.chunks(names.len().isqrt().max(1))
}

/// Whether a voter would compare a listing of this size.
pub(super) fn is_comparable(names: &[Arc<str>]) -> bool {
    bytes_of(names) <= PAGES_MAX * PAGE_BYTES_MAX as usize
}

/// Returns the runs of a listing, or none if a comparison would not pay off.
pub(super) fn runs_of(names: &[Arc<str>], salt: u64) -> Vec<Run> {
    if names.len() < NAMES_MIN {
        return Vec::new();
    }
    let run = |names: &[Arc<str>]| Run {
        first: Arc::clone(&names[0]),
        digest: digest(names, salt),
    };
    chunks(names).map(run).collect()
}

/// Adds the `known` names that the voter has not replaced to its response.
pub(super) fn complete(differences: &mut Names, replaced: &[u64], known: &[Arc<str>]) {
    let runs = (0_u64..).zip(chunks(known));
    let kept = runs.filter(|(number, _)| replaced.binary_search(number).is_err());
    let names = &mut differences.names;
    names.extend(kept.flat_map(|(_, run)| run).cloned());
    names.sort();
}

impl NamesQuery {
    /// Returns the names in the runs that differ, and the numbers of those runs. Returns `None` if
    /// the names must be listed in pages instead.
    pub fn differences(&self, pairs: &Pairs, runs: &[Run], salt: u64) -> Option<(Names, Vec<u64>)> {
        if runs.is_empty() {
            return None;
        }
        let mut listing = self.list_within(pairs, PAGES_MAX)?;
        let all = std::mem::take(&mut listing.names);
        let mut rest = &all[..];
        let mut replaced = Vec::new();
        for (number, run) in runs.iter().enumerate() {
            let length = match runs.get(number + 1) {
                Some(next) => rest.partition_point(|name| *name < next.first),
                None => rest.len(),
            };
            let names;
            (names, rest) = rest.split_at(length);
            if digest(names, salt) != run.digest {
                listing.names.extend_from_slice(names);
                replaced.push(number as u64);
            }
        }
        (bytes_of(&listing.names) <= DIFFERENCES_BYTES_MAX).then_some((listing, replaced))
    }
}
