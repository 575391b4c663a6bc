//! Overlaps blocking requests.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maps items on up to `threads_max` threads, this one included, and keeps their order. No item is begun after an error.
pub fn in_parallel<T: Sync, R: Send + Sync, E: Send + Sync>(
    items: &[T],
    threads_max: usize,
    work: impl Fn(&T) -> Result<R, E> + Sync,
) -> Result<Vec<R>, E> {
    let next = AtomicUsize::new(0);
    let results = Vec::from_iter(items.iter().map(|_| OnceLock::new()));
    let run = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else { break };
            if results[at].get_or_init(|| work(item)).is_err() {
                next.store(items.len(), Ordering::Relaxed);
            }
        }
    };

    std::thread::scope(|scope| {
        for _ in 1..items.len().min(threads_max) {
            // If a thread can't start, the others do its share.
            drop(std::thread::Builder::new().name("s3-wait".to_owned()).spawn_scoped(scope, run));
        }
        run();
    });

    results.into_iter().filter_map(OnceLock::into_inner).collect()
}
