//! Using nodes from other threads, from other executors, and without an executor.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use thane::{Coalesce, Event, JoinError, Query, StartError, Stopped};
use tokio::runtime::{Builder, Runtime};

use super::builder;

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// An executor that is independent of tokio.
fn plainly<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(value) => return value,
            Poll::Pending => thread::park(),
        }
    }
}

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap()
}

#[test]
fn without_a_runtime_that_can_run_it_no_node_starts() {
    let error = plainly(builder("a").start()).unwrap_err();
    assert!(matches!(
        error.downcast_ref(),
        Some(StartError::Runtime { .. })
    ));
    assert!(
        error.to_string().contains("no tokio runtime is running"),
        "{error}"
    );

    let bare = Builder::new_current_thread().build().unwrap();
    let error = bare.block_on(builder("a").start()).unwrap_err();
    assert!(error.to_string().contains("enable_all()"), "{error}");
    // This runtime has timers, but no I/O driver.
    let timed = Builder::new_current_thread().enable_time().build().unwrap();
    let error = timed.block_on(builder("a").start()).unwrap_err();
    assert!(error.to_string().contains("enable_all()"), "{error}");
}

#[test]
fn a_running_node_can_be_used_from_anywhere() {
    let runtime = runtime();
    let (a, mut events) = runtime.block_on(builder("a").start_with_events()).unwrap();
    let b = runtime.block_on(builder("b").start()).unwrap();
    plainly(async {
        assert!(matches!(events.next().await, Some(Event::Joined(_))));
        assert_eq!(a.join(b.local_addr()).await.unwrap().contacted, 1);
        assert_eq!(
            a.join(("localhost", b.local_addr().port()))
                .await
                .unwrap()
                .contacted,
            1
        );
        assert_eq!(a.members().await.len(), 2);
        a.set_seeds(b.local_addr()).await;
        a.set_tags([("role".to_owned(), "web".to_owned())].into())
            .await
            .unwrap();
        a.user_event("deploy", "7", Coalesce::No).await.unwrap();
        let mut replies = a.query(Query::new("q").acks()).await.unwrap();
        assert!(replies.next().await.is_some());
        a.list_keys().await.unwrap();
        assert!(a.key_uses().await.is_empty() && a.key_age().await.is_none());
        a.leave().await.unwrap();
        a.shutdown().await;
        assert_eq!(a.join(b.local_addr()).await, Err(JoinError::Stopped));
    });
    drop(runtime);
    plainly(async {
        assert_eq!(b.join(a.local_addr()).await, Err(JoinError::Stopped));
        assert!(matches!(b.stopped().await, Stopped::Failed(_)));
    });
}
