//! The application on each member. It resolves seeds, calls other cells, and serves their calls.

use std::time::Duration;

use bytes::Bytes;
use thane_core::cells::{self, CallError, Command, Notification, Request};
use thane_core::{Output, Time};

use super::{Fleet, Promise, Violation, cell_name};
use crate::world::HostId;

/// The service numbers of calls between cells. The body of a call is an event name for the first
/// service, and a member name for the second.
const EVENT: u8 = 1;
const FIND: u8 = 2;
/// Matches how long the library waits for a cell's new contacts.
const EVENT_RETRY: Duration = Duration::from_secs(30);
/// Long enough for every member to have had a periodic state exchange, even in a cell of thousands.
const DELIVERY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Ended {
    at: Time,
    answer: Result<Bytes, CallError>,
}

/// An event that is being sent to all cells.
#[derive(Debug)]
pub struct Broadcast {
    name: String,
    begun: Time,
    /// The ID and target cell of each call.
    calls: Vec<(u64, String)>,
}

/// The outcome of a broadcast.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reach {
    /// The delivery delay for each member, in ascending order.
    pub delays: Vec<Duration>,
    /// The cells that the sender reports as missed.
    pub missed: Vec<String>,
}

/// The result of searching all cells for a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Search {
    /// The cells that list the member.
    pub found_in: Vec<String>,
    /// The time until the last cell responded.
    pub took: Duration,
}

impl Fleet {
    pub(super) fn serve(&mut self) {
        while let Some((host, output)) = self.world.observer.inbox.pop_front() {
            let Output::Told { what, .. } = output else {
                self.world.command(host, |node, now| {
                    node.handle_seeds_looked_up(now, &self.seeds);
                });
                continue;
            };
            match Notification::decode(&what) {
                Ok(Notification::Called {
                    stream,
                    service,
                    body,
                }) => {
                    let answer = self.execute(host, service, &String::from_utf8_lossy(&body));
                    self.command(host, &Command::Answer { stream, answer });
                }
                Ok(Notification::Ended { id, answer, .. }) => {
                    _ = self.calls.insert(
                        id,
                        Ended {
                            at: self.world.now(),
                            answer,
                        },
                    );
                }
                Ok(Notification::Abandoned { .. }) | Err(_) => {}
            }
        }
    }

    fn command(&mut self, host: HostId, command: &Command) {
        self.world.command(host, |node, now| {
            node.command_layer(now, cells::NUMBER, &command.encode())
        });
    }

    fn execute(&mut self, host: HostId, service: u8, name: &str) -> Result<Bytes, CallError> {
        let done = self.world.command(host, |node, now| match service {
            EVENT => node
                .user_event(now, name, &[], false)
                .map(|_ltime| Bytes::new()),
            _ => Ok(node
                .member(name)
                .map_or_default(|it| it.addr.to_string().into())),
        });
        done.ok_or(CallError::Uncertain)?
            .map_err(|refused| CallError::Failed(refused.to_string()))
    }

    fn call_all(
        &mut self,
        from: HostId,
        service: u8,
        name: &str,
        retry_for: Duration,
    ) -> Vec<(u64, String)> {
        let now = self.world.now();
        let own = cell_name(self.world.observer.cell_of(from));
        let mut calls = Vec::new();
        for listing in self.directory(from).all(now) {
            self.next_call += 1;
            let id = self.next_call;
            let cell = listing.name;
            calls.push((id, cell.clone()));
            if cell == own {
                let answer = self.execute(from, service, name);
                self.calls.insert(id, Ended { at: now, answer });
            } else {
                let request = Request {
                    cell,
                    service,
                    body: name.to_owned().into(),
                    retry_for,
                };
                self.command(from, &Command::Call { id, request });
            }
        }
        calls
    }

    fn wait_for_calls(&mut self, calls: &[(u64, String)]) -> Result<(), Violation> {
        let pending = |fleet: &Self| {
            let (_, cell) = calls.iter().find(|(id, _)| !fleet.calls.contains_key(id))?;
            Some(format!("the call to {cell} never completed"))
        };
        self.demand(Promise::DeliversOnce, EVENT_RETRY * 3, pending)
            .map(drop)
    }

    /// Sends a user event to all cells.
    pub fn broadcast(&mut self, from: HostId) -> Broadcast {
        let name = format!("event-{}", self.next_call);
        let begun = self.world.now();
        Broadcast {
            calls: self.call_all(from, EVENT, &name, EVENT_RETRY),
            name,
            begun,
        }
    }

    /// Runs until an event has reached every member that has been running since it was sent, except
    /// in the cells that the sender reports as missed.
    ///
    /// # Errors
    /// If the event is not delivered in time, or another guarantee is violated first.
    pub fn deliver(
        &mut self,
        Broadcast { name, begun, calls }: Broadcast,
    ) -> Result<Reach, Violation> {
        self.wait_for_calls(&calls)?;
        let missed = calls
            .into_iter()
            .filter(|(id, _)| self.calls[id].answer.is_err());
        let missed: Vec<_> = missed.map(|(_, cell)| cell).collect();
        self.demand(Promise::DeliversOnce, DELIVERY_MAX, |fleet| {
            let auditor = &fleet.world.observer;
            let is_named = |host| missed.contains(&cell_name(auditor.cell_of(host)));
            let (_, node) = fleet
                .living()
                .find(|(host, _)| auditor.is_owed(*host, &name, begun) && !is_named(*host))?;
            Some(format!(
                "{} did not receive {name}, and its cell was not reported as missed",
                node.config().name
            ))
        })?;
        let mut delays: Vec<_> = self
            .world
            .observer
            .deliveries(&name)
            .map(|at| at.since(begun))
            .collect();
        delays.sort_unstable();
        Ok(Reach { delays, missed })
    }

    /// Asks one cell whether it has a member with this name. Returns `None` if the call fails.
    pub(super) fn is_member_of(
        &mut self,
        from: HostId,
        cell: usize,
        member: &str,
    ) -> Result<Option<bool>, Violation> {
        self.next_call += 1;
        let id = self.next_call;
        let cell = cell_name(cell);
        let request = Request {
            cell: cell.clone(),
            service: FIND,
            body: member.to_owned().into(),
            retry_for: Duration::ZERO,
        };
        self.command(from, &Command::Call { id, request });
        self.run_for(super::CHECK_PERIOD);
        self.wait_for_calls(&[(id, cell)])?;
        Ok(self.calls[&id]
            .answer
            .as_ref()
            .ok()
            .map(|addr| !addr.is_empty()))
    }

    /// Searches all cells for the member with this name.
    ///
    /// # Errors
    /// If a guarantee is violated during the search.
    pub fn search(&mut self, from: HostId, member: &str) -> Result<Search, Violation> {
        let begun = self.world.now();
        let calls = self.call_all(from, FIND, member, Duration::ZERO);
        self.wait_for_calls(&calls)?;
        let took = calls
            .iter()
            .map(|(id, _)| self.calls[id].at.since(begun))
            .max()
            .unwrap_or_default();
        let found = calls.into_iter().filter(|(id, _)| {
            self.calls[id]
                .answer
                .as_ref()
                .is_ok_and(|it| !it.is_empty())
        });
        Ok(Search {
            found_in: found.map(|(_, cell)| cell).collect(),
            took,
        })
    }
}
