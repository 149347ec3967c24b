//! The state machine that keeps a member's writes to the voters in the order of their requests.
//!
//! A write takes a numbered place when its request arrives, which can be long before the write is
//! ready: a server may hold a large request back, or check its permissions first. Writes leave the
//! line in the order of their places, and nothing after the line reorders them. A write that has
//! timed out therefore never takes effect after a later one.
//!
//! A place that is empty holds up all later writes, so there are two ways to lose it: its owner
//! [steps aside](Line::step_aside), for example while it waits for a slow client, or it expires.
//!
//! The line owns no clock or task. [`queue`](super::queue) drives it.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// How long a place may stay empty. A server holds a request back for at most this long.
const EMPTY_MAX: Duration = Duration::from_secs(15);

/// What happens to a write that has lost its place, if a later write has left in the meantime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfOvertaken {
    /// It is sent anyway. Its client was still sending it, so the two writes are concurrent.
    Send,
    /// It is refused. Its client may have given up on it before it sent the later write.
    Refuse,
}

/// The error for a write that is [refused](IfOvertaken::Refuse).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Overtaken;

/// How a write uses its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The write leaves in order, and frees the place.
    Last,
    /// The write leaves in order, but the place stays, because another write may have to follow
    /// before any later one.
    More,
}

/// The right to a place. Each request has one.
#[derive(Debug)]
pub(super) struct Claim {
    number: u64,
    standing: Standing,
    if_overtaken: IfOvertaken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The claim has its place, unless that has expired.
    InLine,
    Aside,
    /// The place is used or given up. A further write goes to the end of the line.
    Spent,
}

impl Claim {
    pub(super) const fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn is_spent(&self) -> bool {
        self.standing == Standing::Spent
    }

    /// Decides the fate of this claim's next write, in case its place expires.
    pub(super) const fn set_if_overtaken(&mut self, if_overtaken: IfOvertaken) {
        self.if_overtaken = if_overtaken;
    }

    /// Lets a write that was refused be repeated in its original position.
    pub(super) const fn revive(&mut self) {
        self.standing = Standing::Aside;
        self.if_overtaken = IfOvertaken::Send;
    }
}

#[derive(Debug)]
pub(super) struct Line<W> {
    places: BTreeMap<u64, Place<W>>,
    /// The number of the latest place.
    issued: u64,
    /// The highest number from which a write has left.
    passed: u64,
    /// The number of places that have a write.
    filled: usize,
}

#[derive(Debug)]
struct Place<W> {
    write: Option<W>,
    /// Whether the claim still needs the place once its write has left.
    is_claimed: bool,
    /// When the place was taken, or its last write left.
    since: Instant,
}

impl<W> Place<W> {
    const fn new(now: Instant) -> Self {
        Self {
            write: None,
            is_claimed: true,
            since: now,
        }
    }
}

impl<W> Default for Line<W> {
    fn default() -> Self {
        Self {
            places: BTreeMap::new(),
            issued: 0,
            passed: 0,
            filled: 0,
        }
    }
}

impl<W> Line<W> {
    /// Takes the place at the end of the line.
    pub(super) fn claim(&mut self, now: Instant) -> Claim {
        self.issued += 1;
        self.places.insert(self.issued, Place::new(now));
        Claim {
            number: self.issued,
            standing: Standing::InLine,
            if_overtaken: IfOvertaken::Refuse,
        }
    }

    /// Makes sure that a claim has a place, and that no place up to `number` comes after it. If
    /// necessary, the claim moves to the end of the line.
    pub(super) fn stand_behind(&mut self, claim: &mut Claim, number: u64, now: Instant) {
        let is_behind = self.has_place(claim) && claim.number >= number;
        if !is_behind && !claim.is_spent() {
            self.give_up(claim);
            *claim = self.claim(now);
        }
    }

    /// Lets later writes pass, until the claim [returns](Self::return_to_place).
    pub(super) fn step_aside(&mut self, claim: &mut Claim, if_overtaken: IfOvertaken) {
        if claim.is_spent() {
            return;
        }
        self.vacate(claim.number);
        claim.standing = Standing::Aside;
        claim.if_overtaken = if_overtaken;
    }

    /// Gives a claim back the place that it has lost. Does nothing if the claim is spent.
    pub(super) fn return_to_place(
        &mut self,
        claim: &mut Claim,
        now: Instant,
    ) -> Result<(), Overtaken> {
        if claim.is_spent() || self.has_place(claim) {
            return Ok(());
        }
        if claim.if_overtaken == IfOvertaken::Refuse && self.passed > claim.number {
            return Err(Overtaken);
        }
        let place = self.places.entry(claim.number);
        place.or_insert_with(|| Place::new(now)).is_claimed = true;
        claim.standing = Standing::InLine;
        claim.if_overtaken = IfOvertaken::Refuse;
        Ok(())
    }

    /// Ends a claim. A write that is in its place stays there.
    pub(super) fn give_up(&mut self, claim: &mut Claim) {
        if !claim.is_spent() {
            self.vacate(claim.number);
            claim.standing = Standing::Spent;
        }
    }

    fn vacate(&mut self, number: u64) {
        match self.places.get_mut(&number) {
            Some(place) if place.write.is_some() => place.is_claimed = false,
            Some(_) => _ = self.places.remove(&number),
            None => {}
        }
    }

    fn has_place(&self, claim: &Claim) -> bool {
        claim.standing == Standing::InLine && self.places.contains_key(&claim.number)
    }

    /// Puts a write into the place of a claim, or at the end of the line if that place is used.
    pub(super) fn fill(
        &mut self,
        claim: &mut Claim,
        write: W,
        turn: Turn,
        now: Instant,
    ) -> Result<(), Overtaken> {
        let is_occupied = |place: &Place<W>| place.write.is_some();
        if claim.is_spent() || self.places.get(&claim.number).is_some_and(is_occupied) {
            self.give_up(claim);
            *claim = self.claim(now);
        }
        self.return_to_place(claim, now)?;

        let place = self.places.entry(claim.number);
        let place = place.or_insert_with(|| Place::new(now));
        place.write = Some(write);
        self.filled += 1;
        if turn == Turn::Last {
            place.is_claimed = false;
            claim.standing = Standing::Spent;
        }
        Ok(())
    }

    /// Whether at least `count` writes are waiting, and the claim is not among the first `count`.
    /// The first places are never crowded out, because all other writes wait for them.
    pub(super) fn is_crowded(&self, claim: &Claim, count: usize) -> bool {
        let first = self.places.keys().next().copied().unwrap_or_default();
        let number = if claim.is_spent() {
            self.issued
        } else {
            claim.number
        };
        self.filled >= count && number.saturating_sub(first) >= count as u64
    }

    /// Whether any write has yet to leave.
    pub(super) const fn has_writes(&self) -> bool {
        self.filled > 0
    }

    /// Returns the next write that may leave.
    pub(super) fn pop(&mut self, now: Instant) -> Option<W> {
        let mut first = self.places.first_entry()?;
        let write = first.get_mut().write.take()?;
        first.get_mut().since = now;
        self.filled -= 1;
        self.passed = self.passed.max(*first.key());
        if !first.get().is_claimed {
            first.remove();
        }
        Some(write)
    }

    /// Removes the places that have been empty for too long. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let before = self.places.len();
        self.places
            .retain(|_, place| place.write.is_some() || now < place.since + EMPTY_MAX);
        self.places.len() < before
    }

    /// Removes and returns the writes that must not be sent any more.
    pub(super) fn extract(&mut self, now: Instant, is_obsolete: impl Fn(&W) -> bool) -> Vec<W> {
        let mut obsolete = Vec::new();
        self.places.retain(|_, place| {
            let Some(write) = place.write.take_if(|write| is_obsolete(write)) else {
                return true;
            };
            obsolete.push(write);
            place.since = now;
            place.is_claimed
        });
        self.filled -= obsolete.len();
        obsolete
    }
}
