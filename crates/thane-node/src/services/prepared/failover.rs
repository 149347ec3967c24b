//! Decides when to query each cell of a failover list, and which response to use. This state
//! machine has no clock and no I/O.
//!
//! Cells are queried in order, and the first with instances wins. A cell that is down must not use
//! up the client's timeout, so the next cell is queried after a short delay, and a silent cell
//! loses its precedence after a longer one.

use std::time::Duration;

/// How long to wait for a cell before querying the next one concurrently.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long a cell that has not responded takes precedence over a later cell with instances.
const PRECEDENCE: Duration = Duration::from_secs(2);

/// A search through a list of cells, which are identified by their position. Times are relative to
/// its start.
#[derive(Debug)]
pub(super) struct Search {
    cells: usize,
    deadline: Duration,
    /// For each cell that was queried so far, when that happened and the response.
    attempts: Vec<(Duration, Option<Response>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    Instances,
    NoInstances,
    /// The cell is unreachable, or its catalog is loading.
    Failure,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Query(usize),
    /// Wait for a response, but no longer than until this time.
    Wait(Duration),
    /// Use the instances of this cell.
    Use(usize),
    /// Every cell has responded that it has no instances.
    Nothing,
    /// No instances were found, but this cell may have some.
    Unknown(usize),
}

impl Search {
    pub(super) fn new(cells: usize, deadline: Duration) -> Self {
        Self {
            cells,
            deadline,
            attempts: Vec::new(),
        }
    }

    pub(super) fn responded(&mut self, cell: usize, response: Response) {
        self.attempts[cell].1 = Some(response);
    }

    pub(super) fn next(&mut self, now: Duration) -> Step {
        let attempts = &self.attempts;
        let last_pending = |before: usize| {
            attempts[..before]
                .iter()
                .rfind(|(_, response)| response.is_none())
                .map(|(queried, _)| *queried)
        };
        if let Some(found) = attempts
            .iter()
            .position(|(_, response)| *response == Some(Response::Instances))
        {
            let until = last_pending(found)
                .map_or(now, |queried| (queried + PRECEDENCE).min(self.deadline));
            return if now < until {
                Step::Wait(until)
            } else {
                Step::Use(found)
            };
        }
        if now < self.deadline {
            if attempts.len() < self.cells {
                let due = match attempts.last() {
                    Some((queried, None)) => *queried + HEDGE_DELAY,
                    _ => now,
                };
                if now < due {
                    return Step::Wait(due.min(self.deadline));
                }
                self.attempts.push((now, None));
                return Step::Query(self.attempts.len() - 1);
            }
            if last_pending(attempts.len()).is_some() {
                return Step::Wait(self.deadline);
            }
        }
        let is_empty =
            |cell: &usize| matches!(attempts.get(*cell), Some((_, Some(Response::NoInstances))));
        (0..self.cells)
            .find(|cell| !is_empty(cell))
            .map_or(Step::Nothing, Step::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(4);

    /// How a simulated cell responds, and after how long.
    type Behavior = (Response, Duration);

    /// Runs a search in virtual time. Returns its result, its duration and the number of cells that
    /// it has queried.
    fn simulate(cells: &[Behavior]) -> (Step, Duration, usize) {
        let mut search = Search::new(cells.len(), DEADLINE);
        let mut now = Duration::ZERO;
        let mut in_flight = std::collections::BTreeSet::new();
        loop {
            match search.next(now) {
                Step::Query(cell) => _ = in_flight.insert((now + cells[cell].1, cell)),
                Step::Wait(until) => {
                    assert!(until > now, "{cells:?}: a busy loop at {now:?}");
                    now = until;
                    if let Some((at, cell)) =
                        in_flight.first().copied().filter(|(at, _)| *at <= until)
                    {
                        in_flight.pop_first();
                        now = at;
                        search.responded(cell, cells[cell].0);
                    }
                }
                result => return (result, now, search.attempts.len()),
            }
        }
    }

    #[test]
    fn every_combination_of_three_cells_has_a_truthful_result_in_time() {
        let delays = [10, 700, 1900, 2600, 60_000].map(Duration::from_millis);
        let responses = [
            Response::Instances,
            Response::NoInstances,
            Response::Failure,
        ];
        let behaviors: Vec<Behavior> = responses
            .iter()
            .flat_map(|response| delays.map(|delay| (*response, delay)))
            .collect();
        let count = behaviors.len();
        for number in 0..count.pow(3) {
            let cells = [number, number / count, number / count / count]
                .map(|digit| behaviors[digit % count]);
            let (result, took, _) = simulate(&cells);
            let has_instances_within = |limit: Duration| {
                cells.iter().position(|(response, delay)| {
                    *response == Response::Instances && *delay < limit
                })
            };
            let are_all_empty = cells
                .iter()
                .all(|(response, delay)| *response == Response::NoInstances && *delay < DEADLINE);
            assert!(took <= DEADLINE, "{cells:?} took {took:?}");
            assert_eq!(
                result == Step::Nothing,
                are_all_empty,
                "{cells:?}: {result:?}"
            );
            if let Step::Use(cell) = result {
                assert_eq!(cells[cell].0, Response::Instances, "{cells:?}");
                assert!(
                    has_instances_within(PRECEDENCE).is_none_or(|first| cell <= first),
                    "{cells:?}: {cell}"
                );
            } else {
                assert_eq!(
                    has_instances_within(DEADLINE.saturating_sub(2 * HEDGE_DELAY)),
                    None,
                    "{cells:?}: {result:?}"
                );
            }
        }
    }

    #[test]
    fn later_cells_are_spared_while_the_first_responds_promptly() {
        let prompt = (Response::Instances, Duration::from_millis(80));
        assert_eq!(simulate(&[prompt; 3]), (Step::Use(0), prompt.1, 1));
        assert_eq!(
            simulate(&[(Response::Failure, 9 * DEADLINE), prompt, prompt]),
            (Step::Use(1), PRECEDENCE, 2)
        );
        assert_eq!(simulate(&[]), (Step::Nothing, Duration::ZERO, 0));
    }

    #[test]
    fn cells_that_were_never_queried_are_not_reported_as_empty() {
        let slow = (Response::NoInstances, Duration::from_millis(400));
        assert_eq!(simulate(&[slow; 12]).0, Step::Unknown(10));
    }
}
