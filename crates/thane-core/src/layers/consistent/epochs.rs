//! Epochs: the history of leaders, which lets a replica detect that it has seen commands that the
//! voters have lost.

use std::collections::VecDeque;

use thane_wire::wire::wire;

use super::limits::EPOCHS_MAX;

/// One leader's term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Epoch {
    /// A random number.
    pub id: u64,
    /// The revision of the epoch's first command.
    pub first: u64,
}

/// A position in the command history. A revision alone would be ambiguous after the voters are
/// restored from a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// The ID of the last [`Epoch`], or 0 before the first.
    pub epoch: u64,
    /// The revision of the last command.
    pub revision: u64,
}

/// The most recent epochs, each with the last revision that preceded it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Epochs {
    all: VecDeque<(Epoch, u64)>,
}

wire! {
    struct Epoch { id, first }
    struct Position { epoch, revision }
}

impl Epochs {
    pub(super) fn begin(&mut self, epoch: Epoch, before: u64) {
        self.all.push_back((epoch, before));
        if self.all.len() > EPOCHS_MAX {
            self.all.pop_front();
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.all.back().map_or(0, |(epoch, _)| epoch.id)
    }

    pub(super) fn includes(&self, position: Position, revision: u64) -> bool {
        if position == Position::default() {
            // An empty replica counts as a prefix of this history only if no epochs have been
            // forgotten.
            return self.all.front().is_none_or(|(_, before)| *before == 0);
        }
        let Some(at) = self
            .all
            .iter()
            .position(|(epoch, _)| epoch.id == position.epoch)
        else {
            return false;
        };
        let last = self.all.get(at + 1).map_or(revision, |(_, before)| *before);
        (self.all[at].0.first..=last).contains(&position.revision)
    }

    pub(super) fn skips(&self, revision: u64) -> bool {
        self.all
            .iter()
            .any(|(epoch, before)| *before < revision && revision < epoch.first)
    }

    pub(super) fn to_list(&self) -> Vec<(Epoch, u64)> {
        self.all.iter().copied().collect()
    }
}

impl From<Vec<(Epoch, u64)>> for Epochs {
    fn from(all: Vec<(Epoch, u64)>) -> Self {
        Self { all: all.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_has_seen_lost_commands_is_detected() {
        let mut epochs = Epochs::default();
        epochs.begin(Epoch { id: 7, first: 1 }, 0);
        // The voters roll back to revision 5, and continue with another leader.
        epochs.begin(Epoch { id: 9, first: 1000 }, 5);
        for (epoch, revision, is_included) in [
            (0, 0, true),
            (7, 1, true),
            (7, 5, true),
            (7, 6, false),
            (7, 1000, false),
            (9, 1000, true),
            (9, 1003, true),
            (9, 1004, false),
            (9, 5, false),
            (8, 5, false),
        ] {
            let position = Position { epoch, revision };
            assert_eq!(epochs.includes(position, 1003), is_included, "{position:?}");
        }
    }

    #[test]
    fn old_epochs_are_forgotten() {
        let mut epochs = Epochs::default();
        for id in 1..=EPOCHS_MAX as u64 + 1 {
            epochs.begin(Epoch { id, first: 10 * id }, 10 * id - 1);
        }
        let end = 10 * (EPOCHS_MAX as u64 + 2);
        assert!(!epochs.includes(
            Position {
                epoch: 1,
                revision: 10
            },
            end
        ));
        assert!(epochs.includes(
            Position {
                epoch: 2,
                revision: 20
            },
            end
        ));
        assert!(!epochs.includes(Position::default(), end));
    }
}
