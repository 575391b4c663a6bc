//! Sleep and wake-up between threads that otherwise communicate only through rings.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::thread::{self, Thread};
use std::time::Duration;

/// The timeout of a thread that is woken for everything that it waits for. A short one would cost an idle job CPU.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Lets one thread sleep until another has something for it.
///
/// The sleeper sets its flag, then rechecks for work; a waker publishes its work, then checks the flag. With the two fences at
/// least one of them sees the other (Dekker), so no wake-up is lost, and waking a thread that is awake costs no more than a fence
/// and a load.
#[derive(Debug, Default)]
pub struct Wake {
    sleeper: OnceLock<Thread>,
    asleep: AtomicBool,
}

impl Wake {
    /// Makes the calling thread the one that sleeps here. Only the first call counts.
    pub fn attach(&self) {
        self.sleeper.get_or_init(thread::current);
    }

    /// Wakes the thread if it is asleep. Publish the work first.
    pub fn notify(&self) {
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Relaxed)
            && let Some(thread) = self.sleeper.get()
        {
            thread.unpark();
        }
    }

    /// Makes every notification unpark the thread, for one that parks by itself from now on.
    pub(crate) fn stay_wakeable(&self) {
        self.asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Sleeps until woken or for at most `timeout`, unless `ready` returns true. May return early.
    pub fn sleep(&self, timeout: Duration, ready: impl FnOnce() -> bool) {
        debug_assert!(self.sleeper.get().is_none_or(|thread| thread.id() == thread::current().id()), "only its owner sleeps");
        self.asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if !ready() {
            thread::park_timeout(timeout);
        }
        self.asleep.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[test]
    fn no_wake_up_is_lost() {
        let wake = Arc::new(Wake::default());
        let work = Arc::new(AtomicUsize::new(0));
        let sleeper = {
            let wake = wake.clone();
            let work = work.clone();
            thread::spawn(move || {
                wake.attach();
                for seen in 0..2_000 {
                    while work.load(Ordering::Relaxed) <= seen {
                        // An hour: a lost wake-up hangs the test instead of hiding behind the timeout.
                        wake.sleep(Duration::from_secs(3600), || work.load(Ordering::Relaxed) > seen);
                    }
                }
            })
        };

        while !sleeper.is_finished() {
            work.fetch_add(1, Ordering::Relaxed);
            wake.notify();
            thread::yield_now();
        }
        sleeper.join().expect("the sleeper saw all work");
    }
}
