//! Requests to the leader of a group that are not writes: reads of a topic's end, and the
//! operator's commands.

use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::SessionId;
use thane_core::topics::settings::Shard;
use thane_core::{CommandError, Error};
use tokio::time::Instant;

use super::POLL_INTERVAL;
use super::exchange::Voters;
use super::leader_route::{Failed, LeaderRoute};
use super::proposer::{CALL_TIMEOUT, NO_LEADER, RETRY_DELAY, TIMEOUT, in_doubt_if, no_quorum};
use super::routing::group_of_topic;
use crate::node::Node;
use crate::topics::authority::{
    Answer, Card, KEYS_TOPIC, Question, Reply, Request, Route, SessionReport,
};
use crate::topics::{Notifications, Topic};

/// The timeout for changing the voters. A new voter must first receive the whole log.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(70);

/// Drives a [`LeaderRoute`].
struct Asker<'a> {
    node: &'a Node,
    group: u32,
    voters: &'a [String],
    route: LeaderRoute,
    /// The last response, with its trailers.
    response: Bytes,
}

impl<'a> Asker<'a> {
    fn new(node: &'a Node, group: u32, card: &'a Card) -> Self {
        let mut route = LeaderRoute::default();
        route.share_last_write(node.last_write(group));
        Self {
            node,
            group,
            voters: &card.voters,
            route,
            response: Bytes::new(),
        }
    }

    async fn ask(&mut self, question: &Question, timeout: Duration) -> Result<Answer, Failed> {
        loop {
            self.route.set_marks(self.node.marks());
            let highest_revision = self.node.highest_revision();
            let (voter, request) =
                self.route
                    .request(Instant::now(), self.voters, question, highest_revision);
            let voters = Voters {
                group: self.group,
                names: self.voters,
            };
            let response = self.node.call_voter(&voter, voters, request, timeout).await;
            self.response = response.clone().unwrap_or_default();
            if let Some(result) = self
                .route
                .receive(Instant::now(), self.voters, voter, response)
            {
                return result;
            }
        }
    }

    /// Like [`Asker::ask`], but follows redirects, and tries other voters if one does not respond.
    async fn ask_leader(
        &mut self,
        question: &Question,
        timeout: Duration,
    ) -> Result<Answer, CommandError> {
        let is_change = matches!(question, Question::Change(_));
        // A change may run for longer than the timeout before its leader is replaced.
        let mut first_redirect = None;
        let mut is_in_doubt = false;
        let mut failures = 0;
        let error = loop {
            match self.ask(question, timeout).await {
                Ok(Answer::Led(_) | Answer::Busy)
                    if first_redirect.get_or_insert_with(Instant::now).elapsed() < TIMEOUT =>
                {
                    self.node.pause(RETRY_DELAY).await;
                }
                Ok(Answer::Led(Some(leader))) if self.route.avoids(&leader, Instant::now()) => {
                    break Error::unavailable(format!(
                        "this member cannot reach {leader}, which leads the voters; run the \
                         command on another agent"
                    ));
                }
                Ok(Answer::Led(_)) => break Error::unavailable(NO_LEADER),
                Ok(Answer::NoQuorum { reached, voters }) => break no_quorum(reached, voters),
                Ok(answer) => return Ok(answer),
                Err(Failed::Refused(error)) => break error,
                Err(Failed::Silent {
                    problem,
                    may_have_arrived,
                }) => {
                    is_in_doubt |= is_change && may_have_arrived;
                    failures += 1;
                    if failures >= self.voters.len() {
                        break Error::unavailable(problem);
                    }
                }
            }
        };
        Err(CommandError::Typed(in_doubt_if(is_in_doubt, error)))
    }
}

impl Node {
    /// Sends one request to the leader of a group.
    ///
    /// # Errors
    /// [`CommandError::Typed`] with a description of the problem.
    #[doc(hidden)]
    pub async fn ask_authority(
        &self,
        group: u32,
        question: &Question,
    ) -> Result<Answer, CommandError> {
        let Some(card) = self.authority().await? else {
            return Err(self.no_authority().await);
        };
        let mut asker = Asker::new(self, group, &card);
        if matches!(question, Question::Change(_)) {
            // Find the leader first, so that only a live leader gets the long timeout.
            asker
                .ask_leader(&Question::Ends(Vec::new()), CALL_TIMEOUT)
                .await?;
            return asker.ask_leader(question, CHANGE_TIMEOUT).await;
        }
        asker.ask_leader(question, CALL_TIMEOUT).await
    }

    /// Asks the leader about a session, without renewing it. Returns `None` if the leader cannot be
    /// reached.
    pub(crate) async fn report_on(&self, session: SessionId) -> Option<SessionReport> {
        let card = self.authority().await.ok()??;
        let mut asker = Asker::new(self, 0, &card);
        asker.route.ask_about(vec![session]);
        let question = Question::Ends(vec![KEYS_TOPIC]);
        asker.ask_leader(&question, CALL_TIMEOUT).await.ok()?;
        SessionReport::in_response(&asker.response, 1)
    }
}

impl Topic {
    /// Waits until this member has every message that was published before the call, which makes
    /// the next read linearizable.
    ///
    /// Returns immediately for a topic without a total order, which has no such point.
    ///
    /// # Errors
    /// [`CommandError::Typed`] if the authority is unavailable, the topic does not exist, or this
    /// member does not receive the messages within 10 s.
    pub async fn catch_up(&self) -> Result<(), CommandError> {
        let names = vec![self.name.to_string()];
        let (_, mut card, mut routes) = self.node.routes(names.clone()).await?;
        if let [Route::None(_)] = routes[..] {
            let loaded = self.node.topics_loaded().await;
            loaded.map_err(CommandError::Typed)?;
            (_, card, routes) = self.node.routes(names).await?;
        }
        let (topic, shard) = match routes.pop() {
            Some(Route::Ordered { topic, shard, .. }) => (topic, shard),
            Some(Route::None(why)) => return Err(super::unknown_topic(why)),
            _ => return Ok(()),
        };
        let Some(card) = card else {
            return Err(self.node.no_authority().await);
        };
        let until = Instant::now() + TIMEOUT;
        let groups = match shard {
            Shard::Topic => vec![group_of_topic(topic, card.groups)],
            Shard::Sender | Shard::Key => (0..card.groups).collect(),
        };
        for group in groups {
            let mut asker = Asker::new(&self.node, group, &card);
            let end = loop {
                let error = match asker.ask(&Question::Ends(vec![topic]), CALL_TIMEOUT).await {
                    Ok(Answer::Ends(ends)) => break ends.first().copied().unwrap_or(1),
                    Ok(Answer::NoQuorum { reached, voters }) => no_quorum(reached, voters),
                    Ok(_) => Error::unavailable(NO_LEADER),
                    Err(Failed::Refused(error)) => return Err(CommandError::Typed(error)),
                    Err(Failed::Silent { problem, .. }) => Error::unavailable(problem),
                };
                if Instant::now() > until {
                    return Err(CommandError::Typed(error));
                }
                self.node.pause(RETRY_DELAY).await;
            };
            let notifications = self.node.feature::<Notifications>();
            let mut news = notifications.news(&self.name);
            loop {
                news.borrow_and_update();
                notifications.pacer.note_read();
                let progress = Request::Progress(vec![(group, topic)]);
                let Reply::Progress(progress) = self.node.tell_from_authority(progress).await?
                else {
                    break;
                };
                if progress.first().is_none_or(|first| first.told >= end) {
                    break;
                }
                // The missing messages never arrive if the topic has been deleted, even if its name
                // is used again.
                let route = self.node.routes(vec![self.name.to_string()]).await?.2.pop();
                if !matches!(route, Some(Route::Ordered { topic: current, .. }) if current == topic)
                {
                    return Err(super::unknown_topic(format!(
                        "topic {:?} was deleted",
                        self.name
                    )));
                }
                if Instant::now() > until {
                    let disk = notifications
                        .persisted
                        .as_ref()
                        .map(|it| it.borrow().reason.clone());
                    let name = &self.name;
                    return Err(super::unavailable(
                        match disk.filter(|reason| !reason.is_empty()) {
                            Some(reason) => {
                                format!(
                                    "this member cannot save the latest messages of topic \
                                     {name:?}: {reason}"
                                )
                            }
                            None => {
                                format!(
                                    "this member has not yet received the latest messages of topic \
                                     {name:?}"
                                )
                            }
                        },
                    ));
                }
                _ = self.node.within(POLL_INTERVAL, news.changed()).await;
            }
        }
        Ok(())
    }
}
