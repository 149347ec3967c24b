//! Blocking queries: a request with `index=N&wait=T` returns once its response differs from the
//! response that had index N.
//!
//! An index holds the time at which this member learned of the last change, and a few bits of the
//! response's hash. Members with the same data compute the same hash, so a client behind a load
//! balancer neither misses a change nor polls in a tight loop.

use std::future::Future;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use thane::access::Principal;
use thane::milliseconds;
use thane_config::duration;
use tokio::time::Instant;

pub(crate) use super::index::index;
use super::index::{CLOCKS_DIFFER_MAX, has_hash, index_after, is_possible, time_of};
use super::payload::Payload;
pub(crate) use super::payload::add_index;
use crate::error::Reply;
use crate::server::size;
use crate::{ApiError, JSON, Params};

/// The wait of a query that has an index and no `wait`.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);
/// Maximum wait.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Each wait is extended by a varying amount, up to the wait divided by this number, so that
/// clients do not all return together.
const SPREAD: u32 = 16;
/// Minimum time between two wakeups of a client. An isolated change is delivered immediately, but a
/// burst of changes, such as a rollout, is combined into a few responses, because clients often do
/// expensive work after each response.
const RESPONSE_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a notification that did not change the response. It bounds the cost of
/// re-evaluating the query.
const RECHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The delay for a response that the client probably already has, because its index comes from a
/// member that is ahead. Without this delay, a client that alternates between members would poll in
/// a tight loop for as long as they differ.
const CATCH_UP: Duration = Duration::from_millis(500);
/// Maximum wait if the client's index matches the hash but is older than the last change, because
/// the hash bits may have collided.
const DOUBTFUL_WAIT: Duration = Duration::from_secs(1);

/// A response that clients can block on.
#[derive(Debug, Clone)]
pub(crate) struct Answer {
    pub(crate) payload: Payload,
    /// A hash of the contents that is equal on all members. It excludes details that should not
    /// wake clients, such as a check's output.
    pub(crate) hash: u64,
    /// When this member learned of the last change, in milliseconds since 1970.
    pub(crate) changed: u64,
}

impl Answer {
    pub(crate) fn new(
        status: StatusCode,
        content_type: &'static str,
        body: Bytes,
        hash: u64,
        changed: u64,
    ) -> Self {
        Self {
            payload: Payload::new(status, content_type, body),
            hash,
            changed,
        }
    }

    /// Creates a JSON response.
    ///
    /// # Errors
    /// If the value cannot be encoded, or is too large.
    pub(crate) fn json(value: &impl Serialize, hash: u64, changed: u64) -> Result<Self, ApiError> {
        Ok(Self {
            payload: Payload::json(value)?,
            hash,
            changed,
        })
    }

    /// Creates a 404 without a body. Clients can block on it until something exists.
    pub(crate) fn nothing(changed: u64) -> Self {
        Self {
            payload: Payload::nothing(),
            hash: 0,
            changed,
        }
    }

    /// Like [`Payload::filtered_by`].
    pub(crate) fn filtered_by(self, principal: &Principal) -> Self {
        Self {
            payload: self.payload.filtered_by(principal),
            ..self
        }
    }

    /// The number in `X-Consul-Index`: at least 1, and below 2^53.
    pub(crate) fn index(&self) -> u64 {
        index(self.changed, self.hash)
    }

    /// Returns an index that is greater than the client's index, which may come from a member whose
    /// clock is ahead.
    fn index_after(&self, known: u64) -> u64 {
        index_after(known, self.changed, self.hash)
    }

    /// Returns whether the client probably has this response, or a newer version, from another
    /// member.
    fn is_old_for(&self, index: u64) -> bool {
        has_hash(index, self.hash) || time_of(index) >= self.changed
    }

    /// Returns whether a client with this index already has the response.
    fn is_known_by(&self, index: u64, now: u64) -> bool {
        has_hash(index, self.hash)
            && time_of(index).saturating_add(CLOCKS_DIFFER_MAX) >= self.changed
            && is_possible(index, now.max(self.changed))
    }
}

/// A source of notifications that a response may have changed.
pub(crate) trait Changes: Send {
    /// Waits for the next change. May return spuriously.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
}

impl Changes for tokio::sync::watch::Receiver<u64> {
    async fn changed(&mut self) {
        if self.changed().await.is_err() {
            // The node has stopped, so there are no more changes.
            std::future::pending::<()>().await;
        }
    }
}

/// The parameters of a blocking query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wanted {
    index: u64,
    wait: Duration,
}

impl Wanted {
    /// Returns `None` if the request does not block.
    fn read(params: &Params) -> Result<Option<Self>, ApiError> {
        let index = known_index(params)?;
        let wait = wait(params)?;
        Ok((index > 0).then_some(Self { index, wait }))
    }
}

/// Reads the index that the client already has, which is 0 if the request does not block.
pub(crate) fn known_index(params: &Params) -> Result<u64, ApiError> {
    let index = params.nonempty("index").map_or(Ok(0), str::parse);
    index.map_err(|_malformed| ApiError::bad_request("Invalid index"))
}

/// Reads the maximum wait of a request. As in Consul, zero or less selects the default.
///
/// # Errors
/// If the parameter is malformed.
pub(crate) fn wait(params: &Params) -> Result<Duration, ApiError> {
    let Some(text) = params.nonempty("wait") else {
        return Ok(WAIT_DEFAULT);
    };
    let signed = || {
        duration::nanoseconds(text).map(|nanos| Duration::from_nanos(nanos.max(0).cast_unsigned()))
    };
    let wait = parse_duration(text).map_or_else(signed, Ok);
    let wait = wait.map_err(|_malformed| {
        ApiError::bad_request("Invalid wait time: add a unit, such as 30s")
    })?;
    Ok(if wait.is_zero() {
        WAIT_DEFAULT
    } else {
        wait.min(WAIT_MAX)
    })
}

/// Parses a duration in a request: `300000ms`, `1m30s`, `15.0s`. Microseconds are `us` or `µs` with
/// the micro sign, not the Greek letter.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    duration::parse_unsigned(text)
        .ok()
        .filter(|_| !text.contains('\u{3bc}'))
}

/// Reads the `max_stale` parameter. As in Consul, zero means no limit.
pub(crate) fn max_stale(params: &Params) -> Result<Option<Duration>, ApiError> {
    let Some(text) = params.nonempty("max_stale").filter(|text| *text != "0") else {
        return Ok(None);
    };
    let age = parse_duration(text)
        .ok_or_else(|| ApiError::bad_request(format!("Invalid max_stale value {text:?}")))?;
    Ok(Some(age).filter(|age| !age.is_zero()))
}

/// Responds immediately, or waits for a change if the client already has the current response. No
/// response body is kept in memory during the wait.
///
/// # Errors
/// If the parameters are malformed, or `evaluate` fails.
pub(crate) async fn respond<F: Future<Output = Result<Answer, ApiError>>>(
    params: &Params,
    mut changes: impl Changes,
    mut evaluate: impl FnMut() -> F,
) -> Reply {
    let wanted = Wanted::read(params)?;
    let mut answer = evaluate().await?;
    let Some(Wanted { index: known, wait }) = wanted else {
        let index = answer.index();
        return Ok(answer.payload.with_index(index));
    };
    if !answer.is_known_by(known, now()) && answer.is_old_for(known) {
        drop(answer);
        // The wait ends early if this member learns of a change.
        _ = tokio::time::timeout(CATCH_UP, changes.changed()).await;
        answer = evaluate().await?;
    }
    let begun = now();
    if !answer.is_known_by(known, begun) {
        let index = if is_possible(known, begun) {
            answer.index_after(known)
        } else {
            answer.index()
        };
        return Ok(answer.payload.with_index(index));
    }
    // The index may come from a member that learned of this change earlier, or it may belong to the
    // previous change.
    let is_doubtful = time_of(known) < answer.changed;
    let wait = if is_doubtful {
        wait.min(DOUBTFUL_WAIT)
    } else {
        with_spread(wait)
    };
    let until = Instant::now() + wait;
    let hash = answer.hash;
    drop(answer);
    let mut pause = RESPONSE_INTERVAL
        .saturating_sub(Duration::from_millis(begun.saturating_sub(time_of(known))));
    loop {
        if !pause.is_zero() {
            // `changes` remembers a notification that arrives in the meantime.
            tokio::time::sleep_until(until.min(Instant::now() + pause)).await;
        }
        _ = tokio::time::timeout_at(until, changes.changed()).await;
        let answer = evaluate().await?;
        if answer.hash != hash || Instant::now() >= until {
            let index = if answer.hash == hash && !is_doubtful {
                known
            } else {
                answer.index_after(known)
            };
            return Ok(answer.payload.with_index(index));
        }
        pause = RECHECK_INTERVAL;
    }
}

/// Returns whether a request blocks, and therefore needs to watch for changes.
///
/// # Errors
/// If the parameters are malformed.
pub(crate) fn waits(params: &Params) -> Result<bool, ApiError> {
    Ok(Wanted::read(params)?.is_some())
}

/// Responds with a value that changes constantly. A blocking query returns after `period`.
///
/// # Errors
/// If the parameters are malformed, or the value cannot be encoded.
pub(crate) async fn respond_after<T: Serialize>(
    params: &Params,
    period: Duration,
    evaluate: impl Future<Output = T> + Send,
) -> Reply {
    let wanted = Wanted::read(params)?.filter(|wanted| is_possible(wanted.index, now()));
    if let Some(Wanted { wait, .. }) = wanted {
        tokio::time::sleep(wait.min(period)).await;
    }
    let answer = Answer::json(&evaluate.await, 0, now())?;
    let index = wanted.map_or_else(|| answer.index(), |wanted| answer.index_after(wanted.index));
    Ok(answer.payload.with_index(index))
}

/// Creates a JSON response without an index.
///
/// # Errors
/// If the value cannot be encoded, or is too large.
pub(crate) fn json(value: &impl Serialize) -> Reply {
    Ok((
        [(header::CONTENT_TYPE, HeaderValue::from_static(JSON))],
        size::json(value)?,
    )
        .into_response())
}

/// Like [`json`] for the result of a write, which needs no encoder.
pub(crate) fn verdict(has_succeeded: bool) -> Response {
    let body = if has_succeeded { "true" } else { "false" };
    let headers = [(header::CONTENT_TYPE, HeaderValue::from_static(JSON))];
    (headers, Body::from(body)).into_response()
}

/// Adds jitter to a wait, in 64 steps. Consecutive calls spread evenly over that range.
pub(crate) fn with_spread(wait: Duration) -> Duration {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // 39 is close to the golden ratio of 64.
    wait + wait / SPREAD * (NEXT.fetch_add(39, Ordering::Relaxed) % 64) / 64
}

/// Milliseconds since 1970.
pub(crate) fn now() -> u64 {
    let since_1970 = std::time::SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default();
    milliseconds(since_1970)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TODAY: u64 = 1_800_000_000_000;

    fn answer(hash: u64, changed: u64) -> Answer {
        Answer::new(StatusCode::OK, JSON, Bytes::new(), hash, changed)
    }

    proptest! {
        /// A client switches between members whose clocks differ, and which learned of the change
        /// at different times.
        #[test]
        fn a_client_waits_at_any_member_once_it_knows_the_answer(
            hash: u64,
            known: u64,
            learned in proptest::collection::vec(TODAY..TODAY + CLOCKS_DIFFER_MAX / 2, 2..9),
        ) {
            let mut index = index(TODAY, known);
            for changed in learned {
                let answer = answer(hash, changed);
                if !answer.is_known_by(index, changed) {
                    let next = answer.index_after(index);
                    prop_assert!(next > index && next < 1 << 53, "{index}, then {next}");
                    index = next;
                }
                prop_assert!(answer.is_known_by(index, changed), "the client repeats its request immediately");
            }
        }
    }

    #[test]
    fn a_query_blocks_only_if_the_client_has_the_current_response() {
        let present = answer(7, TODAY);
        for (index, is_known) in [
            (present.index(), true),
            (index(TODAY + 5_000, 7), true),
            (index(TODAY, 8), false),
            // The response may have changed and changed back in the meantime.
            (index(TODAY - 60_000, 7), false),
            (index(TODAY + 60_000, 7), false),
            (1, false),
            (u64::MAX, false),
        ] {
            assert_eq!(present.is_known_by(index, TODAY), is_known, "{index}");
        }
    }

    #[test]
    fn a_wait_of_zero_or_less_is_the_default() {
        let read = |text: &str| wait(&Params::parse(&format!("wait={text}"))).ok();
        assert_eq!(["0", "0s", "-5s", ""].map(read), [Some(WAIT_DEFAULT); 4]);
        assert_eq!(
            ["%2B5s", "11m", "5"].map(read),
            [Some(Duration::from_secs(5)), Some(WAIT_MAX), None]
        );
    }

    /// Returns the virtual time until a waiting client gets a change, if the previous change
    /// happened at `previous`.
    async fn delay_after(previous: u64) -> Duration {
        let (hash, changes) = tokio::sync::watch::channel(1);
        let params = Params::parse(&format!("index={}", answer(1, previous).index()));
        let begun = Instant::now();
        let response = respond(&params, changes, || {
            std::future::ready(Ok(answer(*hash.borrow(), previous)))
        });
        let (response, _former) = tokio::join!(biased; response, async { hash.send_replace(2) });
        assert!(response.is_ok());
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_that_closely_follows_another_is_delayed() {
        assert_eq!(delay_after(now() - 100).await, Duration::ZERO);
        // A time slightly in the future counts as recent however slowly this test runs.
        assert_eq!(
            delay_after(now() + CLOCKS_DIFFER_MAX / 2).await,
            RESPONSE_INTERVAL
        );
    }

    #[test]
    fn durations_are_parsed_as_in_go() {
        for (text, millis) in [
            ("300000ms", Some(300_000)),
            ("1m30s", Some(90_000)),
            ("15.0s", Some(15_000)),
            ("1h", Some(3_600_000)),
            ("0s", Some(0)),
            ("3000000h", Some(10_800_000_000_000)),
            ("0", None),
            ("+5s", None),
            ("5", None),
            ("s", None),
            ("5 s", None),
            ("-5s", None),
            ("1.2.3s", None),
            ("9e99h", None),
            ("", None),
        ] {
            assert_eq!(
                parse_duration(text),
                millis.map(Duration::from_millis),
                "{text:?}"
            );
        }
    }
}
