//! The admission of HTTP requests.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use thane::Error;
use thane::access::Principal;
use tokio::sync::{Mutex, SemaphorePermit};

use super::{Admission, Class, FREE_BYTES, Intake};
use crate::ERROR_KIND;

/// What an HTTP request holds until its response.
pub(crate) struct Pass<'a> {
    admission: &'a Admission,
    class: Class,
    /// `None` for a request that needs no slot, or has not got one.
    slot: Option<SemaphorePermit<'a>>,
    body: Option<Admitted>,
}

impl Admission {
    /// Admits a request of a [resolved](Self::resolve) class. A write to the voters gets its ticket as
    /// an extension.
    pub(crate) fn admit_request(
        &self,
        (class, topic): (Class, &str),
        principal: &Principal,
        request: &mut Parts,
        body: &mut Body,
    ) -> Result<Pass<'_>, Error> {
        let size = body.size_hint().exact();
        let size = size.and_then(|size| usize::try_from(size).ok());
        let is_large = size.is_none_or(|size| size > FREE_BYTES);

        let slot = class.is_bulk().then(|| self.take_slot(class)).flatten();
        let is_surplus = class.is_bulk() && slot.is_none();
        // A small write to the voters may turn out to be a release, which is never refused.
        if is_surplus && (is_large || class != Class::Voters) {
            self.report(&principal.describe());
            return Err(self.refuse());
        }

        let has_body = size != Some(0);
        let has_ordered_body = has_body && class.is_ordered();
        let needs_intake = (is_large || has_ordered_body) && class != Class::Restore;
        let mut intake = needs_intake.then(|| {
            // Only a large request can be held back, and so be reported.
            let client = is_large.then(|| principal.describe());
            self.begin(class, topic, client.unwrap_or_default(), size)
        });
        let ticket = match &mut intake {
            Some(intake) => intake.ticket().cloned(),
            None => self.ticket(class, topic),
        };
        if let Some(ticket) = ticket {
            if is_surplus {
                ticket.restrict_to_release();
            }
            request.extensions.insert(ticket);
        }

        Ok(Pass {
            admission: self,
            class,
            slot,
            body: intake.map(|intake| Admitted::new(intake, body)),
        })
    }
}

impl Pass<'_> {
    /// Returns the route's response, unless the request was refused.
    pub(crate) fn finish(self, principal: &Principal, response: Response) -> Response {
        if let Some(refusal) = self.body.and_then(Admitted::refusal) {
            return refusal;
        }
        if self.class != Class::Voters || response.status() != StatusCode::TOO_MANY_REQUESTS {
            return response;
        }

        self.admission.report(&principal.describe());
        match self.slot {
            Some(_) => response,
            None => refusal(&self.admission.refuse()),
        }
    }
}

/// Keeps the reservation of a request until its response.
struct Admitted(Arc<Mutex<Result<Intake, Error>>>);

impl Admitted {
    /// Makes `body` wait for space when a route reads it.
    fn new(intake: Intake, body: &mut Body) -> Self {
        let shared = Arc::new(Mutex::new(Ok::<_, Error>(intake)));
        let state = (
            std::mem::take(body).into_data_stream(),
            0,
            Arc::clone(&shared),
        );
        *body = Body::from_stream(stream::try_unfold(
            state,
            |(mut chunks, received, shared)| async move {
                let mut outcome = Arc::clone(&shared).lock_owned().await;
                let intake = outcome
                    .as_mut()
                    .map_err(|error| axum::Error::new(error.clone()))?;
                match intake.read(received, chunks.next()).await {
                    Ok(Some(chunk)) => chunk.map(|chunk| {
                        let received = received + chunk.len();
                        Some((chunk, (chunks, received, shared)))
                    }),
                    Ok(None) => {
                        intake.complete(received);
                        Ok(None)
                    }
                    Err(refusal) => {
                        *outcome = Err(refusal.clone());
                        Err(axum::Error::new(refusal))
                    }
                }
            },
        ));
        Self(shared)
    }

    /// Returns the response if the request was refused. The route has seen only an incomplete body.
    fn refusal(self) -> Option<Response> {
        self.0.try_lock().ok()?.as_ref().err().map(refusal)
    }
}

pub(crate) fn refusal(error: &Error) -> Response {
    let headers = [
        (ERROR_KIND, error.kind().name()),
        (header::RETRY_AFTER, "1"),
    ];
    (StatusCode::TOO_MANY_REQUESTS, headers, error.to_string()).into_response()
}
