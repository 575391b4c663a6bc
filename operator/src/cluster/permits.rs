//! Permits that limit how many passes use the API server concurrently.
//!
//! A pass releases its permit while it waits for something else, such as a worker on a lost node, so that it delays no other
//! pass. It gets the permit back before passes that haven't begun, as it holds its job's objects in memory. Urgent passes, which
//! follow a manifest change, have reserved permits.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// Permits reserved for urgent passes.
const URGENT: usize = 4;

tokio::task_local! {
    /// The permit of this task's pass.
    static PERMIT: RefCell<Option<Permit>>;
}

struct Permit {
    pool: Arc<Semaphore>,
    _permit: OwnedSemaphorePermit,
}

#[derive(Debug)]
struct Pool {
    permits: Arc<Semaphore>,
    /// Lets only one new pass at a time queue for a permit.
    entrance: Mutex<()>,
}

impl Pool {
    fn new(count: usize) -> Arc<Self> {
        Arc::new(Self { permits: Arc::new(Semaphore::new(count)), entrance: Mutex::new(()) })
    }

    async fn enter(&self) -> Option<Permit> {
        let _next = self.entrance.lock().await;
        take(&self.permits).await
    }
}

/// A cheaply cloneable handle to the permits.
#[derive(Clone, Debug)]
pub struct Permits {
    ordinary: Arc<Pool>,
    urgent: Arc<Pool>,
    count: Arc<AtomicUsize>,
}

impl Permits {
    /// Creates `count` permits for non-urgent passes.
    #[must_use]
    pub fn new(count: u16) -> Self {
        let count = usize::from(count.max(1));
        Self { ordinary: Pool::new(count), urgent: Pool::new(URGENT), count: Arc::new(AtomicUsize::new(count)) }
    }

    /// Changes the number of permits. None may be held yet.
    pub fn set(&self, count: u16) {
        let count = usize::from(count.max(1));
        let before = self.count.swap(count, Ordering::SeqCst);
        self.ordinary.permits.add_permits(count.saturating_sub(before));
        self.ordinary.permits.forget_permits(before.saturating_sub(count));
    }

    /// Waits for a permit, then runs `work`.
    pub async fn work<T>(&self, is_urgent: bool, work: impl Future<Output = T>) -> T {
        let permit = if is_urgent { &self.urgent } else { &self.ordinary }.enter().await;
        PERMIT.scope(RefCell::new(permit), work).await
    }

    /// Releases the current pass's permit while waiting for something other than the API server.
    pub async fn leave<T>(wait: impl Future<Output = T>) -> T {
        let left = PERMIT.try_with(RefCell::take).ok().flatten();
        let Some(pool) = left.map(|permit| Arc::clone(&permit.pool)) else { return wait.await };
        let result = wait.await;
        let permit = take(&pool).await;
        PERMIT.with(|kept| *kept.borrow_mut() = permit);
        result
    }
}

async fn take(pool: &Arc<Semaphore>) -> Option<Permit> {
    // The semaphore is never closed; if it were, the pass would run without a permit.
    let permit = Arc::clone(pool).acquire_owned().await.ok()?;
    Some(Permit { pool: Arc::clone(pool), _permit: permit })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_waiting_pass_blocks_no_other() {
        let permits = Permits::new(2);
        permits.set(1);

        let (done, quick_is_done) = oneshot::channel();
        let slow = permits.work(false, async {
            Permits::leave(quick_is_done).await.unwrap();
            assert_eq!(permits.ordinary.permits.available_permits(), 0, "it has its permit again");
        });
        let quick = permits.work(false, async { done.send(()).unwrap() });
        futures::join!(slow, quick);
        assert_eq!(permits.ordinary.permits.available_permits(), 1);
    }

    #[tokio::test]
    async fn begun_passes_end_before_many_others_begin() {
        let permits = Permits::new(2);
        let begun = Arc::new(AtomicUsize::new(0));
        let pass = |_| {
            let permits = permits.clone();
            let begun = begun.clone();
            let work = async move {
                let at_once = begun.fetch_add(1, Ordering::Relaxed) + 1;
                tokio::task::yield_now().await;
                Permits::leave(tokio::task::yield_now()).await;
                begun.fetch_sub(1, Ordering::Relaxed);
                at_once
            };
            tokio::spawn(async move { permits.work(false, work).await })
        };

        let most = futures::future::try_join_all((0..1000).map(pass)).await.unwrap().into_iter().max().unwrap();
        assert!(most < 20, "{most} passes were in memory at once");
    }

    #[tokio::test]
    async fn an_urgent_pass_waits_for_no_other() {
        let permits = Permits::new(1);
        let (done, urgent_is_done) = oneshot::channel();
        let ordinary = permits.work(false, async { urgent_is_done.await.unwrap() });
        let urgent = permits.work(true, async { done.send(()).unwrap() });
        futures::join!(ordinary, urgent);
    }
}
