//! Coordinates in pings and acks.

use std::time::Duration;

use thane_wire::coordinate::Coordinate;
use thane_wire::gossip::{ShortPing, fingerprint, short_name};

use super::Context;
use crate::api::measure::Measure;
use crate::api::notice::{Level, Subsystem};
use crate::membership::entry::Measured;
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::vivaldi;

/// Minimum distance that the coordinate must move before it is resent to members that have the
/// previous value.
const MOVED_MIN: Duration = Duration::from_micros(500);
/// The same threshold for nodes far from the origin, as a fraction of their distance from it.
const MOVED_SHARE: f64 = 0.05;

impl Context {
    /// The payload of acks: this node's coordinate.
    pub(crate) fn ack_payload(&self) -> Option<Vec<u8>> {
        self.vivaldi
            .as_ref()
            .map(|vivaldi| encoded(|out| vivaldi.coordinate().encode_ack(out)))
    }

    // ---- short pings ----

    /// Encodes a short ping. Its fingerprint shows which coordinate of the target this node has, so
    /// that the ack need not repeat it.
    pub(crate) fn encode_short_ping(&self, seq: u32, id: MemberId) -> Vec<u8> {
        let entry = &self.table[id];
        let held = entry
            .measured()
            .map_or(0, |measured| fingerprint(&payload_of(&measured.coordinate)));
        encoded(|out| {
            ShortPing {
                seq,
                target: short_name(&entry.name),
                coordinate: held,
            }
            .encode(out);
        })
    }

    /// Returns the coordinate to send. It changes only when this node has moved by more than the
    /// noise, so it rarely has to be resent to a member.
    pub(crate) fn advertised_coordinate(&mut self) -> Option<Vec<u8>> {
        let now = self.vivaldi.as_ref()?.coordinate();
        let moved = self
            .advertised
            .as_ref()
            .and_then(|advertised| vivaldi::distance(advertised, now));
        if moved.is_none_or(|moved| moved > MOVED_MIN.max(size_of(now).mul_f64(MOVED_SHARE))) {
            self.advertised = Some(now.clone());
        }
        self.advertised.as_ref().map(payload_of)
    }

    /// Updates coordinates after a timely ack to a direct probe. An empty payload means that the
    /// member has coordinates disabled.
    pub(crate) fn round_trip_measured(&mut self, name: &str, rtt: Duration, payload: &[u8]) {
        let Some(vivaldi) = &mut self.vivaldi else {
            return;
        };
        let other = match Coordinate::decode_ack(payload) {
            Ok(Some(other)) => other,
            Ok(None) => return,
            Err(error) => {
                self.counters.coordinate_unreadable += 1;
                self.notice(
                    Level::Warn,
                    Subsystem::Serf,
                    "coordinate_unreadable",
                    Some(name.into()),
                    || format!("cannot read the coordinate of {name}: {error}"),
                );
                return;
            }
        };
        // Store nothing for a member that was erased in the meantime.
        let Some(id) = self
            .table
            .find(name)
            .filter(|id| self.table[*id].status.is_some())
        else {
            return;
        };
        let entry = self.table.aside(id);
        let rng = &mut self.rng;
        let mut filter = entry
            .measured()
            .map_or_default(|measured| measured.filter.clone());
        let before = self
            .measurements
            .is_some()
            .then(|| vivaldi.coordinate().clone());
        match vivaldi.update(&mut filter, &other, rtt, &mut || rng.unit()) {
            Ok(after) => {
                let moved = before.and_then(|before| vivaldi::distance(&before, after));
                self.counters.coordinate_zero_rtt += u64::from(rtt.is_zero());
                entry.set_measured(Measured {
                    coordinate: other,
                    filter,
                });
                if let Some(moved) = moved {
                    self.measure(Measure::CoordinateMoved, moved.as_secs_f64());
                }
                self.note_distance(id, rtt);
            }
            Err(error) => {
                self.counters.coordinate_rejected += 1;
                self.notice(
                    Level::Debug,
                    Subsystem::Serf,
                    "coordinate_rejected",
                    Some(name.into()),
                    || format!("rejected the coordinate of {name}: {error}"),
                );
            }
        }
    }
}

/// Encodes a coordinate in Thane's short format.
pub(crate) fn payload_of(coordinate: &Coordinate) -> Vec<u8> {
    encoded(|out| coordinate.encode_short(out))
}

/// The coordinate's distance from the origin.
pub(crate) fn size_of(coordinate: &Coordinate) -> Duration {
    let middle = Coordinate {
        vec: vec![0.0; coordinate.vec.len()],
        ..Coordinate::default()
    };
    vivaldi::distance(coordinate, &middle).unwrap_or_default()
}
