//! A simulated or recorded member as the source for the web UI.
//!
//! The node lives on the thread of its [`Player`]. The page sends it requests, which the player
//! serves between steps.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use thane::access::Principal;
use thane::recording::{Happening, Node};
use thane::sync::lock;
use thane::{CollectExt, Error, Event, Evidence, LastAnswer, Member, State, Time};
use thane_api::doctor::diagnosis::Diagnosis;
use thane_api::doctor::{Report, View as DoctorView};
use thane_api::places::{Measured, Places};
use thane_http::BoxFuture;
use thane_wire::rpc::{Explanation, History, ReadHistory};
use tokio::sync::oneshot;

use super::changes::{ChangeLog, Kind, What};
use super::members::{Follower, member_change, member_event, millis};
use super::{About, Page, Snapshot, Source, Summary};
use crate::events::event::rpc_member;
use crate::history::Journal;
use crate::operations::doctor::add_silences;
use crate::operations::explain::{Clock, Known};

/// A view of the members at one moment.
pub trait View {
    /// Returns the agent's own health score.
    fn health(&self) -> u32;
    /// Returns a member's recent changes.
    fn evidence(&self, name: &str) -> Vec<Evidence>;
    /// Lists all members.
    fn members(&self) -> Vec<Member>;
    /// Lists the names of the unreachable members, in order.
    fn unreachable(&self) -> Vec<Arc<str>>;

    /// Returns a member's last response to a probe.
    fn last_answer(&self, _name: &str) -> Option<LastAnswer> {
        None
    }

    /// Returns when a suspect will be declared failed.
    fn suspicion_ends(&self, _name: &str) -> Option<Time> {
        None
    }

    /// Returns the members' coordinates and round-trip times.
    fn measured(&self) -> Measured {
        Measured::default()
    }
}

impl View for Node {
    fn health(&self) -> u32 {
        self.stats().health_score
    }

    fn evidence(&self, name: &str) -> Vec<Evidence> {
        self.evidence(name)
    }

    fn members(&self) -> Vec<Member> {
        self.members().collect()
    }

    fn unreachable(&self) -> Vec<Arc<str>> {
        self.unreachable_members()
    }

    fn last_answer(&self, name: &str) -> Option<LastAnswer> {
        self.last_answer(name)
    }

    fn suspicion_ends(&self, name: &str) -> Option<Time> {
        self.suspicion_ends(name)
    }

    fn measured(&self) -> Measured {
        let coordinate = |member: Member| {
            Some((
                Arc::clone(&member.name),
                self.cached_coordinate(&member.name)?,
            ))
        };
        let answer =
            |member: Member| Some((Arc::clone(&member.name), self.last_answer(&member.name)?));
        Measured {
            coordinates: self.members().filter_map(coordinate).collect_map(),
            answers: self.members().filter_map(answer).collect_map(),
        }
    }
}

/// Explains a member's state at one moment.
///
/// # Errors
/// If there is no such member. The error suggests a similar name.
pub fn explain(
    view: &dyn View,
    agent: &str,
    clock: Clock,
    name: &str,
) -> Result<Explanation, Error> {
    let known = Known {
        agent: agent.to_owned(),
        clock,
        members: view.members(),
        evidence: view.evidence(name),
        health: view.health(),
        answered: view.last_answer(name),
        suspicion_ends: view.suspicion_ends(name),
        joined_from: None,
    };
    known.explain(name)
}

/// A request from the page, which runs on the player's thread.
type Question = Box<dyn FnOnce(&dyn View, &About, Clock) + Send>;

/// The page's end of the connection to the player.
#[derive(Debug)]
pub struct Played {
    log: Arc<ChangeLog>,
    journal: Arc<Mutex<Journal>>,
    places: Arc<Mutex<Places>>,
    questions: Sender<Question>,
}

/// The playing thread's end of the connection to the page.
pub struct Player {
    about: About,
    log: Arc<ChangeLog>,
    journal: Arc<Mutex<Journal>>,
    places: Arc<Mutex<Places>>,
    questions: Receiver<Question>,
    follower: Follower,
}

impl Played {
    /// Creates a page for a member, and its player. `now` is the start, as Unix time in
    /// milliseconds.
    pub fn page(about: About, now: u64) -> (Page, Player) {
        let (sender, questions) = mpsc::channel();
        let log = Arc::new(ChangeLog::new(now));
        let places = Arc::default();
        let journal = Arc::new(Mutex::new(Journal::new(now)));
        let played = Self {
            log: Arc::clone(&log),
            journal: Arc::clone(&journal),
            places: Arc::clone(&places),
            questions: sender,
        };
        let page = Page::new(Arc::new(played), Arc::clone(&places));
        (
            page,
            Player {
                about,
                log,
                journal,
                places,
                questions,
                follower: Follower::default(),
            },
        )
    }

    fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&dyn View, &About, Clock) -> T + Send + 'static,
    ) -> BoxFuture<'_, T> {
        let (reply, answer) = oneshot::channel();
        let question: Question =
            Box::new(move |view, about, clock| _ = reply.send(question(view, about, clock)));
        let is_asked = self.questions.send(question).is_ok();
        Box::pin(async move {
            match answer.await {
                Ok(answer) if is_asked => answer,
                // The player has stopped, and the process is about to exit.
                _ => std::future::pending().await,
            }
        })
    }
}

impl Source for Played {
    fn log(&self) -> &ChangeLog {
        &self.log
    }

    fn snapshot(&self) -> BoxFuture<'_, Snapshot> {
        self.ask(|view, about, clock| Snapshot {
            about: about.clone(),
            clock,
            members: view.members(),
            unreachable: view.unreachable(),
            inherited: BTreeMap::new(),
            measured: view.measured(),
        })
    }

    fn summary(&self) -> BoxFuture<'_, Summary> {
        let places = Arc::clone(&self.places);
        self.ask(move |view, about, clock| {
            let members = view.members();
            let mut diagnosis = Diagnosis::default();
            add_silences(&lock(&places).silent(&members), &clock, &mut diagnosis);
            let suspects = members
                .iter()
                .filter(|member| member.state == State::Suspect);
            let suspects =
                suspects.map(|member| (member.name.to_string(), member.addr.to_string()));
            diagnosis.suspect = suspects.collect_map();
            diagnosis.unreachable = view
                .unreachable()
                .iter()
                .map(ToString::to_string)
                .collect_set();
            diagnosis.agent.name.clone_from(&about.name);
            let own = DoctorView::new("", diagnosis, members.iter().map(rpc_member).collect());
            let troubled: Vec<_> = own
                .troubled_members()
                .filter_map(|name| explain(view, &about.name, clock, name).ok())
                .collect();
            let findings = Report::of(&own, &troubled, &[], &[], &[]).entries();
            Summary {
                findings,
                until: about.until,
                ..Summary::default()
            }
        })
    }

    fn history(
        &self,
        viewer: Principal,
        request: ReadHistory,
    ) -> BoxFuture<'_, Result<History, Error>> {
        let journal = Arc::clone(&self.journal);
        self.ask(move |_, about, clock| {
            let excerpt = lock(&journal).excerpt(&about.name, &request, millis(clock.unix_now_ns));
            Ok(excerpt.into_history(&request, &viewer))
        })
    }

    fn explain(&self, name: String) -> BoxFuture<'_, Result<Explanation, Error>> {
        self.ask(move |view, about, clock| explain(view, &about.name, clock, &name))
    }
}

impl Player {
    /// Selects the member whose view is shown. Switching members resets the history.
    pub fn watch(&mut self, name: &str, view: &dyn View, clock: Clock) {
        if self.about.name != name {
            name.clone_into(&mut self.about.name);
            self.follower.catch_up(&view.members(), &view.unreachable());
            self.log.begin_anew(millis(clock.unix_now_ns));
            *lock(&self.journal) = Journal::new(millis(clock.unix_now_ns));
        }
    }

    /// Records the initial members as already known.
    pub fn begin(&mut self, view: &dyn View) {
        self.follower.catch_up(&view.members(), &view.unreachable());
    }

    pub fn take(&mut self, happening: &Happening, clock: Clock) {
        let event = match happening.clone() {
            Happening::Member { what, change } => member_event(what, change),
            Happening::Reachability {
                is_reachable: true,
                change,
            } => Event::Reachable(change),
            Happening::Reachability {
                is_reachable: false,
                change,
            } => Event::Unreachable(change),
            Happening::UserEvent { name, .. } => return self.note(&name, "", clock),
            _ => return,
        };
        let Some((kind, change)) = member_change(&event) else {
            return;
        };
        lock(&self.journal).record(&event, millis(clock.unix_now_ns));
        let spot = lock(&self.places).spot(&change.member.name);
        self.follower
            .take(kind, change, &self.log, &clock, |_name| spot);
    }

    /// Adds an event to the history.
    pub fn note(&self, name: &str, payload: &str, clock: Clock) {
        let name = name.to_owned();
        let payload = payload.to_owned();
        self.log.add(
            millis(clock.unix_now_ns),
            Kind::Event,
            What::Event { name, payload },
        );
    }

    /// Serves the page's requests for the duration of `span`.
    pub fn answer(&self, view: &dyn View, clock: Clock, span: Duration) {
        let until = Instant::now() + span;
        loop {
            match self
                .questions
                .recv_timeout(until.saturating_duration_since(Instant::now()))
            {
                Ok(question) => question(view, &self.about, clock),
                Err(RecvTimeoutError::Timeout) => return,
                Err(RecvTimeoutError::Disconnected) => {
                    std::thread::sleep(until.saturating_duration_since(Instant::now()));
                    return;
                }
            }
        }
    }

    /// Freezes time at the end of playback, and keeps serving the page's requests. Does not return
    /// while the page is served.
    pub fn stand_still(&mut self, view: &dyn View, clock: Clock) {
        self.about.until = Some(millis(clock.unix_now_ns));
        while let Ok(question) = self.questions.recv() {
            question(view, &self.about, clock);
        }
    }
}
