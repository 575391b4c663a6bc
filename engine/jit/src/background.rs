//! The one compiler thread of the process.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The most tasks that wait for the thread.
const QUEUED_MAX: usize = 64;
/// Expressions are walked by recursion. Only the used part takes memory.
const STACK_BYTES: usize = 64 << 20;

type Task = Box<dyn FnOnce() + Send>;

/// The queue of the compiler thread, which ends when this is dropped.
pub(crate) struct Compiler(SyncSender<Task>);

impl Compiler {
    /// Starts the thread unless it is running; `None` if it cannot start. It inherits the caller's CPU affinity.
    pub(crate) fn get() -> Option<Arc<Self>> {
        static RUNNING: Mutex<Weak<Compiler>> = Mutex::new(Weak::new());

        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        running.upgrade().or_else(|| {
            let (sender, tasks) = sync_channel::<Task>(QUEUED_MAX);
            let thread = std::thread::Builder::new().name("compiler".into()).stack_size(STACK_BYTES);
            thread
                .spawn(move || {
                    for task in tasks {
                        task();
                    }
                })
                .ok()?;

            let compiler = Arc::new(Self(sender));
            *running = Arc::downgrade(&compiler);
            Some(compiler)
        })
    }

    /// Queues `task` without waiting. Returns false if the queue is full.
    pub(crate) fn submit(&self, task: impl FnOnce() + Send + 'static) -> bool {
        self.0.try_send(Box::new(task)).is_ok()
    }
}
