//! Reconciliation of two replicas, in both directions.
//!
//! The initiator compares the digest, then the sum of each bucket, then the fingerprints in the
//! buckets that differ. It then delivers and fetches the differing records, a page at a time.

use std::collections::BTreeSet;

use bytes::Bytes;
use thane_wire::{CollectExt, DecodeError, wire};

use super::contents::Contents;
use super::limits::PAGE_RECORDS_MAX;
use super::messages::{Forgets, Request, Response};
use super::view::View;
use crate::trust::record::{Fingerprint, Record, page_len};

/// Buckets are added to an offer until it has at least this many fingerprints, which take about 150
/// KB.
const OFFER_FINGERPRINTS: usize = 8192;

/// The initiator's side of a reconciliation. It does no I/O: the caller carries each request to the
/// other replica, and merges the records of each [`Step`].
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate fact")]
pub struct Session {
    awaiting: Awaiting,
    /// The first bucket that has not been compared, if any.
    next_bucket: Option<u8>,
    wanted: Vec<Fingerprint>,
    to_deliver: Vec<Record>,
    is_peer_current: bool,
    has_gaps: bool,
    has_rejections: bool,
    has_traded: bool,
}

/// The response that the last request calls for.
#[derive(Debug, Clone, Copy)]
enum Awaiting {
    Digest,
    Offer { first: u8 },
    Traded { asked: usize },
}

/// The result of one response.
#[derive(Debug)]
pub struct Step {
    /// Records of the other replica, which have not been verified.
    pub records: Vec<Record>,
    /// The next request, or `None` if the session is over.
    pub request: Option<Bytes>,
}

impl Session {
    /// Returns a new session and its first request.
    pub fn begin(view: &View) -> (Self, Bytes) {
        let contents = view.read();
        let digest = contents.digest();
        let session = Self {
            awaiting: Awaiting::Digest,
            next_bucket: Some(0),
            wanted: Vec::new(),
            to_deliver: Vec::new(),
            is_peer_current: false,
            has_gaps: false,
            has_rejections: false,
            has_traded: false,
        };
        (
            session,
            wire::encode(&Request::Digest {
                digest,
                forgets: Forgets,
            })
            .into(),
        )
    }

    /// Returns a request that delivers one [page](Record::pages) of records, outside any session.
    pub fn delivery(page: &[Record]) -> Bytes {
        wire::encode(&Request::Trade {
            records: page.to_vec(),
            wanted: Vec::new(),
        })
        .into()
    }

    /// Decodes the response to a [`Session::delivery`], and returns the number of records that were
    /// rejected.
    ///
    /// # Errors
    /// If the response is malformed.
    pub fn rejected(response: &Bytes) -> Result<u32, DecodeError> {
        match wire::decode(response)? {
            Response::Traded { rejected, .. } => Ok(rejected),
            _ => Err(MISMATCH),
        }
    }

    /// Handles the response to the last request.
    ///
    /// # Errors
    /// If the response is malformed, or makes no progress. The session is then over.
    pub fn step(&mut self, view: &View, response: &Bytes) -> Result<Step, DecodeError> {
        let response: Response = wire::decode(response)?;
        let contents = view.read();
        let mut received = Vec::new();
        self.has_traded = matches!(response, Response::Traded { .. });
        match (self.awaiting, response) {
            (
                Awaiting::Digest,
                Response::Digest {
                    is_same,
                    is_current,
                    ..
                },
            ) => {
                self.is_peer_current = is_current;
                self.next_bucket = (!is_same).then_some(0);
            }
            (
                Awaiting::Offer { first },
                Response::Offer {
                    last,
                    buckets,
                    fingerprints,
                },
            ) if last >= first => {
                self.next_bucket = last.checked_add(1);
                self.compare(
                    &contents,
                    buckets.into_iter().collect_set(),
                    fingerprints.into_iter().collect_set(),
                );
            }
            (
                Awaiting::Traded { asked },
                Response::Traded {
                    handled,
                    records,
                    rejected,
                },
            ) if (asked.min(1)..=asked).contains(&(handled as usize)) => {
                self.wanted.drain(..handled as usize);
                self.has_gaps |= records.len() < handled as usize;
                self.has_rejections |= rejected > 0;
                received = records;
            }
            _ => return Err(MISMATCH),
        }
        let request = self
            .next_request(&contents)
            .map(|request| wire::encode(&request).into());
        Ok(Step {
            records: received,
            request,
        })
    }

    /// Returns whether the session has fetched everything that the other replica had. The result is
    /// false if a record was replaced after it was offered but before it was requested.
    pub fn is_complete(&self) -> bool {
        !self.has_gaps
    }

    /// Whether the other replica has rejected any record that this session delivered.
    pub(super) fn has_rejections(&self) -> bool {
        self.has_rejections
    }

    /// Whether any records have moved in the last step.
    pub(super) fn has_traded(&self) -> bool {
        self.has_traded
    }

    /// Returns whether the other replica was current when the session began.
    pub fn is_peer_current(&self) -> bool {
        self.is_peer_current
    }

    fn compare(
        &mut self,
        contents: &Contents,
        buckets: BTreeSet<u8>,
        offered: BTreeSet<Fingerprint>,
    ) {
        let own = buckets
            .into_iter()
            .flat_map(|bucket| contents.bucket(bucket));
        self.to_deliver = own
            .filter(|record| !offered.contains(&record.fingerprint()))
            .cloned()
            .collect();
        self.wanted = offered
            .into_iter()
            .filter(|offer| contents.shared(offer).is_none())
            .collect();
    }

    fn next_request(&mut self, contents: &Contents) -> Option<Request> {
        if self.wanted.is_empty() && self.to_deliver.is_empty() {
            let first = self.next_bucket?;
            self.awaiting = Awaiting::Offer { first };
            let sums = (first..=u8::MAX)
                .map(|bucket| contents.sum(bucket))
                .collect();
            return Some(Request::Sums {
                first,
                sums,
                forgets: Forgets,
            });
        }
        let wanted: Vec<_> = self.wanted.iter().take(PAGE_RECORDS_MAX).copied().collect();
        let records = self
            .to_deliver
            .drain(..page_len(self.to_deliver.iter()))
            .collect();
        self.awaiting = Awaiting::Traded {
            asked: wanted.len(),
        };
        Some(Request::Trade { records, wanted })
    }
}

const MISMATCH: DecodeError = DecodeError::Malformed("the response does not match the request");

/// Responds to [`Request::Sums`].
pub(super) fn offer(contents: &Contents, first: u8, sums: &[Fingerprint]) -> Response {
    let mut last = u8::MAX;
    let mut buckets = Vec::new();
    let mut fingerprints = Vec::new();
    for (bucket, _) in (first..=u8::MAX)
        .zip(sums)
        .filter(|(bucket, sum)| contents.sum(*bucket) != **sum)
    {
        buckets.push(bucket);
        fingerprints.extend(contents.bucket(bucket).map(Record::fingerprint));
        if fingerprints.len() >= OFFER_FINGERPRINTS {
            last = bucket;
            break;
        }
    }
    Response::Offer {
        last,
        buckets,
        fingerprints,
    }
}

/// Responds to [`Request::Trade`].
pub(super) fn trade(contents: &Contents, wanted: &[Fingerprint], rejected: u32) -> Response {
    let found: Vec<_> = wanted
        .iter()
        .map(|fingerprint| contents.shared(fingerprint))
        .collect();
    let fitting = page_len(found.iter().flatten().copied());
    let mut positions = found
        .iter()
        .enumerate()
        .filter(|(_, record)| record.is_some());
    let handled = positions
        .nth(fitting)
        .map_or(wanted.len(), |(first_unsent, _)| first_unsent);
    let records = found.into_iter().flatten().take(fitting).cloned().collect();
    Response::Traded {
        handled: handled as u32,
        records,
        rejected,
    }
}
