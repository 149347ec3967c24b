//! Implements `Stream` for a handle that has a cancel-safe method for its next item.

use std::fmt;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

use crate::sync::lock;

type Call<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A call that lasts for several polls of a stream. It runs on a copy of the handle, which then replaces
/// the original, so the handle's other methods stay usable. The mutex only keeps the handle `Sync`.
pub(crate) struct InFlight<T>(Mutex<Option<Call<T>>>);

impl<T> InFlight<T> {
    pub(crate) fn is_idle(&self) -> bool {
        lock(&self.0).is_none()
    }

    pub(crate) fn begin(&self, call: impl Future<Output = T> + Send + 'static) {
        *lock(&self.0) = Some(Box::pin(call));
    }

    #[cfg(feature = "layers")]
    pub(crate) fn cancel(&self) {
        *lock(&self.0) = None;
    }

    /// Polls the call, which must have begun.
    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<T> {
        let mut slot = lock(&self.0);
        let Some(call) = &mut *slot else {
            return Poll::Pending;
        };
        let output = ready!(call.as_mut().poll(cx));
        *slot = None;
        Poll::Ready(output)
    }
}

impl<T> Default for InFlight<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

/// A clone has no call in progress.
impl<T> Clone for InFlight<T> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<T> fmt::Debug for InFlight<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InFlight")
    }
}

/// Implements `Stream` for a `Clone` handle with the field `in_flight`. The expression returns the next
/// item of a copy of the handle. An error ends the stream.
macro_rules! stream_of {
    ($handle:ty, $item:ty, |$copy:ident| $next:expr) => {
        impl futures_core::Stream for $handle {
            type Item = $item;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<$item>> {
                if self.in_flight.is_idle() {
                    let mut $copy = self.clone();
                    self.in_flight.begin(async move {
                        let item = $next;
                        ($copy, item)
                    });
                }
                let (advanced, item) = std::task::ready!(self.in_flight.poll(cx));
                *self = advanced;
                std::task::Poll::Ready(item.ok())
            }
        }
    };
}
pub(crate) use stream_of;
