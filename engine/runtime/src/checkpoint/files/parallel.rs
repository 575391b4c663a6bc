//! Works on several files at once.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// How many files are read, written or synced at once.
pub(crate) const THREADS_MAX: usize = 4;

/// Calls `work` for all items, or until it fails. The results are in no particular order.
pub(crate) fn in_parallel<T: Sync, R: Send, E: Send>(
    items: &[T],
    threads_max: usize,
    work: impl Fn(&T) -> Result<R, E> + Sync,
) -> Result<Vec<R>, E> {
    let next = AtomicUsize::new(0);
    let has_failed = AtomicBool::new(false);
    let take = || items.get(next.fetch_add(1, Ordering::Relaxed)).filter(|_| !has_failed.load(Ordering::Relaxed));
    let run = || -> Result<Vec<R>, E> {
        std::iter::from_fn(take).map(|item| work(item).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))).collect()
    };

    std::thread::scope(|scope| {
        // Without further threads this one does it all.
        let spawn = |_| std::thread::Builder::new().name("copy".to_owned()).spawn_scoped(scope, run).ok();
        let threads: Vec<_> = (1..items.len().min(threads_max)).filter_map(spawn).collect();
        let mut results = run()?;
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(results)
    })
}
