use thane::Error;

use super::*;

const LEASE: Duration = Duration::from_secs(12);

/// A claim on a virtual clock.
struct Script {
    claim: Claim,
    now: Instant,
}

fn lock(fence: u64) -> Reply {
    Reply::Lock(LockTaken {
        fence,
        holder: Vec::new(),
    })
}

fn renewed(fence: u64) -> Reply {
    Reply::Renewed {
        revision: fence,
        fence: Some(fence),
    }
}

fn outage() -> Error {
    Error::unavailable("no quorum")
}

fn ended() -> Error {
    Error::coded(ErrorCode::UnknownSession, "ended")
}

impl Script {
    fn new(wait: Option<Duration>) -> Self {
        let now = Instant::now();
        Self {
            claim: Claim::new(LEASE, wait, now),
            now,
        }
    }

    /// A claim with the session "first", and its request for the lock.
    fn waiting(wait: Option<Duration>) -> (Self, (Request, Instant)) {
        let mut script = Self::new(wait);
        script.answer(Ok(Reply::Session("first".into())));
        let take = script.request();
        (script, take)
    }

    /// Advances the clock to the next request.
    fn request(&mut self) -> (Request, Instant) {
        self.now = self.now.max(self.claim.poll_timeout().unwrap());
        (self.claim.poll_request(self.now).unwrap(), self.now)
    }

    fn respond(
        &mut self,
        (request, sent): (Request, Instant),
        result: Result<Reply, Error>,
    ) -> Option<Outcome> {
        self.claim.handle(
            Response {
                request,
                sent,
                result: result.map_err(RpcError::Agent),
            },
            self.now,
        );
        self.claim.poll_outcome(self.now)
    }

    fn answer(&mut self, result: Result<Reply, Error>) -> Option<Outcome> {
        let request = self.request();
        self.respond(request, result)
    }
}

#[test]
fn a_free_lock_takes_two_requests() {
    let (mut script, take) = Script::waiting(None);
    assert!(matches!(
        script.respond(take, Ok(lock(7))),
        Some(Outcome::Acquired(7))
    ));
}

#[test]
fn a_waiter_survives_an_outage_and_renews_before_it_starts() {
    let (mut script, take) = Script::waiting(None);
    let end = script.now + 10 * LEASE;
    while script.now < end {
        assert!(script.answer(Err(outage())).is_none());
    }
    let renewal = script.request();
    assert!(
        script.respond(take, Ok(lock(7))).is_none(),
        "the lease may be about to expire"
    );
    assert!(matches!(
        script.respond(renewal, Ok(renewed(7))),
        Some(Outcome::Acquired(7))
    ));
}

#[test]
fn a_waiter_renews_less_often_than_a_holder() {
    let (mut script, take) = Script::waiting(None);
    let opened = script.now;
    assert_eq!(
        script.claim.poll_timeout(),
        Some(opened + LEASE.saturating_sub(RENEWAL_MARGIN))
    );
    script.now += LEASE / 2;
    assert!(script.respond(take, Ok(lock(7))).is_none());
    assert!(matches!(
        script.answer(Ok(renewed(7))),
        Some(Outcome::Acquired(7))
    ));
    assert_eq!(
        script.now,
        opened + LEASE / 2,
        "the renewal was sent immediately"
    );
    assert_eq!(
        script.claim.session.unwrap().renew_at,
        Some(script.now + LEASE / RENEWALS)
    );
}

#[test]
fn a_waiter_whose_session_has_ended_opens_another() {
    let (mut script, take) = Script::waiting(None);
    assert!(script.answer(Err(ended())).is_none());
    assert!(script.answer(Ok(Reply::Session("second".into()))).is_none());
    assert!(
        script.respond(take, Ok(lock(7))).is_none(),
        "that lock ended with the first session"
    );
    assert!(matches!(script.request().0, Request::Take { session, .. } if session == "second"));
}

#[test]
fn the_wait_is_limited_in_every_state() {
    let wait = Duration::from_secs(30);
    let (mut held, take) = Script::waiting(Some(wait));
    held.now += wait;
    assert!(matches!(
        held.respond(take, Ok(lock(0))),
        Some(Outcome::NotFree(_))
    ));

    let mut silent = Script::new(Some(wait));
    silent.request();
    assert!(matches!(
        silent.claim.poll_outcome(silent.now + wait + SLACK),
        Some(Outcome::Undecided)
    ));

    let mut failing = Script::new(Some(wait));
    let start = failing.now;
    while failing.answer(Err(outage())).is_none() {}
    assert_eq!(failing.now - start, wait);
}

#[test]
fn errors_that_do_not_pass_end_an_unlimited_wait() {
    assert!(matches!(
        Script::new(None).answer(Err(outage())),
        Some(Outcome::Failed(_))
    ));
    let (mut script, take) = Script::waiting(None);
    assert!(matches!(
        script.respond(take, Err(Error::invalid("too long"))),
        Some(Outcome::Failed(_))
    ));

    let (mut full, mut request) = Script::waiting(None);
    let start = full.now;
    while full
        .respond(request, Err(Error::overloaded("full")))
        .is_none()
    {
        request = full.request();
    }
    assert_eq!(full.now - start, DOUBTFUL_MAX);
}

#[test]
fn a_holder_learns_of_every_kind_of_loss_and_is_killed_within_its_lease() {
    let losses: [fn() -> Result<Reply, Error>; 3] =
        [|| Ok(Reply::NotHeld), || Err(ended()), || Err(outage())];
    for loss in losses {
        let (mut script, take) = Script::waiting(None);
        let expires = script.now + LEASE;
        script.respond(take, Ok(lock(7)));
        assert!(!script.claim.is_lost(script.now));
        while !script.claim.is_lost(script.now) {
            script.answer(loss());
        }
        assert!(script.claim.kill_at(script.now) < expires, "{:?}", loss());
    }
}

#[test]
fn a_renewal_reveals_a_loss_that_the_replica_does_not_show() {
    for (revision, fence, is_lost) in [
        (9, Some(7), false),
        (6, None, false),
        (9, None, true),
        (9, Some(8), true),
    ] {
        let (mut script, take) = Script::waiting(None);
        script.respond(take, Ok(lock(7)));
        let renewal = loop {
            match script.request() {
                renewal @ (Request::Renew(_), _) => break renewal,
                verification => script.respond(verification, Ok(Reply::Done)),
            };
        };
        script.respond(renewal, Ok(Reply::Renewed { revision, fence }));
        assert_eq!(
            script.claim.is_lost(script.now),
            is_lost,
            "revision {revision}, fence {fence:?}"
        );
    }
}
