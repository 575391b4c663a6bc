//! Switches a computation between its kernels and compiled code, from one batch to the next.
//!
//! ```text
//! kernels, timed ─ hot ─▶ kernels, while the compiler thread works ─▶ trial ─▶ the faster of the two ─▶ trial ─▶ …
//!                                                                  └▶ kernels for good, if there is no code
//! ```

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::Schema;

use crate::background::Compiler;
use crate::columns::BLOCK_ROWS;
use crate::trial::Trial;

/// The time in the kernels after which a computation is compiled: a few times what compiling a typical one costs.
const HOT_AFTER: Duration = Duration::from_millis(50);
/// Smaller batches go to the kernels untimed, so that single rows pay nothing.
const BATCH_ROWS_MIN: usize = BLOCK_ROWS;

/// Columns that can be computed in two ways, with the same result.
pub trait Computation: Send + Sync + 'static {
    /// The compiled form.
    type Compiled: Send + Sync;
    /// An error of the kernels.
    type Error;

    /// Computes the columns with the kernels.
    fn interpret(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>, Self::Error>;

    /// Compiles for batches of `schema`, if possible. Called at most once.
    fn compile(&self, schema: &Schema) -> Option<Self::Compiled>;

    /// Computes the columns with compiled code; `None` leaves the batch to the kernels.
    fn run(&self, compiled: &Self::Compiled, rows: &RecordBatch) -> Option<Vec<ArrayRef>>;
}

/// A computation that is compiled while it runs. Threads share it without a lock.
pub struct Adaptive<C: Computation> {
    shared: Arc<Shared<C>>,
    policy: Policy,
    /// The time since any fixed instant.
    clock: fn() -> Duration,
    interpreted_ns: AtomicU64,
    is_submitted: AtomicBool,
    trial: Trial,
    compiled_rows: AtomicU64,
}

/// The part that the compiler thread sees.
struct Shared<C: Computation> {
    computation: C,
    compiled: OnceLock<Option<C::Compiled>>,
}

enum Policy {
    Always,
    /// Without a compiler thread, nothing is compiled.
    WhereFaster(Option<Arc<Compiler>>),
}

impl<C: Computation> Adaptive<C> {
    /// Compiles in the background once the computation is hot, and runs the code while it measures faster. Don't call this on a
    /// pinned thread: it may start the compiler thread.
    pub fn where_faster(computation: C) -> Self {
        Self::new(computation, Policy::WhereFaster(Compiler::get()))
    }

    /// Compiles during the first batch, and tries the code on every batch. It reads no clock and starts no thread.
    pub fn always(computation: C) -> Self {
        Self::new(computation, Policy::Always)
    }

    fn new(computation: C, policy: Policy) -> Self {
        Self {
            shared: Arc::new(Shared { computation, compiled: OnceLock::new() }),
            policy,
            clock: monotonic_time,
            interpreted_ns: AtomicU64::new(0),
            is_submitted: AtomicBool::new(false),
            trial: Trial::default(),
            compiled_rows: AtomicU64::new(0),
        }
    }

    /// How many rows compiled code has computed.
    pub fn compiled_rows(&self) -> u64 {
        self.compiled_rows.load(Relaxed)
    }

    /// Computes the columns for one batch. Every error comes from the kernels.
    pub fn evaluate(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>, C::Error> {
        match (&self.policy, self.shared.compiled.get()) {
            (Policy::Always, _) => self.compute(self.shared.compile(rows.schema_ref()), rows),
            (Policy::WhereFaster(_), _) if rows.num_rows() < BATCH_ROWS_MIN => self.compute(None, rows),
            (Policy::WhereFaster(Some(compiler)), None) => self.warm_up(compiler, rows),
            (Policy::WhereFaster(_), Some(Some(compiled))) => self.compete(compiled, rows),
            (Policy::WhereFaster(_), _) => self.compute(None, rows),
        }
    }

    fn compute(&self, compiled: Option<&C::Compiled>, rows: &RecordBatch) -> Result<Vec<ArrayRef>, C::Error> {
        let computation = &self.shared.computation;
        let Some(columns) = compiled.and_then(|compiled| computation.run(compiled, rows)) else {
            return computation.interpret(rows);
        };
        self.compiled_rows.fetch_add(rows.num_rows() as u64, Relaxed);
        Ok(columns)
    }

    fn warm_up(&self, compiler: &Compiler, rows: &RecordBatch) -> Result<Vec<ArrayRef>, C::Error> {
        let began = (self.clock)();
        let result = self.compute(None, rows);
        let spent_ns = (self.clock)().saturating_sub(began).as_nanos() as u64;

        let total = Duration::from_nanos(self.interpreted_ns.fetch_add(spent_ns, Relaxed) + spent_ns);
        if total >= HOT_AFTER && !self.is_submitted.swap(true, Relaxed) {
            // A job that has ended meanwhile needs no code.
            let shared = Arc::downgrade(&self.shared);
            let schema = rows.schema();
            let is_queued = compiler.submit(move || {
                if let Some(shared) = shared.upgrade() {
                    shared.compile(&schema);
                }
            });
            self.is_submitted.store(is_queued, Relaxed);
        }

        result
    }

    fn compete(&self, compiled: &C::Compiled, rows: &RecordBatch) -> Result<Vec<ArrayRef>, C::Error> {
        let turn = self.trial.next_turn();
        let compiled = turn.is_compiled.then_some(compiled);
        let Some(sample) = turn.sample else { return self.compute(compiled, rows) };
        let began = (self.clock)();
        let result = self.compute(compiled, rows);

        // An error comes quickly, but the search for its row is slow.
        let time = if result.is_ok() { (self.clock)().saturating_sub(began) } else { Duration::MAX };
        self.trial.record(sample, time, rows.num_rows());
        result
    }
}

impl<C: Computation> Shared<C> {
    /// A panic in the compiler costs only the speedup.
    fn compile(&self, schema: &Schema) -> Option<&C::Compiled> {
        self.compiled.get_or_init(|| catch_unwind(AssertUnwindSafe(|| self.computation.compile(schema))).ok().flatten()).as_ref()
    }
}

impl<C: Computation> fmt::Debug for Adaptive<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Adaptive").field("compiled_rows", &self.compiled_rows).finish_non_exhaustive()
    }
}

fn monotonic_time() -> Duration {
    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::cell::Cell;
    use std::sync::mpsc::channel;

    use arrow::array::NullArray;

    use super::*;
    use crate::trial::{PERIOD_BATCHES, TRIAL_BATCHES};

    const KERNEL_TIME: Duration = Duration::from_millis(10);

    thread_local! {
        static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
        /// The time that compiled code takes, and whether it accepts the batch.
        static COMPILED: Cell<(Duration, bool)> = const { Cell::new((Duration::from_millis(2), true)) };
    }

    /// Only advances the virtual clock. Its function is the compiler.
    struct Fake(fn() -> Option<()>);

    impl Computation for Fake {
        type Compiled = ();
        type Error = ();

        fn interpret(&self, _rows: &RecordBatch) -> Result<Vec<ArrayRef>, ()> {
            NOW.set(NOW.get() + KERNEL_TIME);
            Ok(Vec::new())
        }

        fn compile(&self, _schema: &Schema) -> Option<()> {
            assert_eq!(std::thread::current().name(), Some("compiler"));
            self.0()
        }

        fn run(&self, (): &(), _rows: &RecordBatch) -> Option<Vec<ArrayRef>> {
            let (time, accepts) = COMPILED.get();
            NOW.set(NOW.get() + time);
            accepts.then(Vec::new)
        }
    }

    fn adaptive(compile: fn() -> Option<()>) -> Adaptive<Fake> {
        Adaptive { clock: || NOW.get(), ..Adaptive::where_faster(Fake(compile)) }
    }

    /// Evaluates batches and waits for the compiler. Returns how many of them compiled code has computed.
    fn feed(adaptive: &Adaptive<Fake>, batches: usize, rows: usize) -> usize {
        let batch = RecordBatch::try_from_iter([("a", Arc::new(NullArray::new(rows)) as ArrayRef)]).unwrap();
        let before = adaptive.compiled_rows();
        for _ in 0..batches {
            adaptive.evaluate(&batch).unwrap();
        }

        let (done, is_done) = channel();
        assert!(Compiler::get().unwrap().submit(move || done.send(()).unwrap()));
        is_done.recv().unwrap();
        (adaptive.compiled_rows() - before) as usize / rows
    }

    fn hot_batches() -> usize {
        HOT_AFTER.div_duration_f64(KERNEL_TIME).ceil() as usize
    }

    #[test]
    fn only_hot_computations_of_large_batches_are_compiled() {
        let adaptive = adaptive(|| Some(()));
        feed(&adaptive, 1000, BATCH_ROWS_MIN - 1);
        feed(&adaptive, hot_batches() - 1, BATCH_ROWS_MIN);
        assert_eq!(adaptive.shared.compiled.get(), None);
        feed(&adaptive, 1, BATCH_ROWS_MIN);
        assert_eq!(adaptive.shared.compiled.get(), Some(&Some(())));
    }

    #[test]
    fn compiled_code_runs_only_while_it_is_faster() {
        let adaptive = adaptive(|| Some(()));
        feed(&adaptive, hot_batches(), 100);

        let in_trial = TRIAL_BATCHES / 2;
        let when_faster = PERIOD_BATCHES - TRIAL_BATCHES / 2;
        for (time, expected) in [(KERNEL_TIME / 2, when_faster), (KERNEL_TIME, in_trial), (KERNEL_TIME / 2, when_faster)] {
            COMPILED.set((time, true));
            assert_eq!(feed(&adaptive, PERIOD_BATCHES, 100), expected);
        }

        // Code that declines loses too, however quickly it does so.
        COMPILED.set((KERNEL_TIME / 10, false));
        feed(&adaptive, TRIAL_BATCHES, 100);

        let began = NOW.get();
        feed(&adaptive, 10, 100);
        assert_eq!(NOW.get() - began, KERNEL_TIME * 10);
    }

    #[test]
    fn the_kernels_go_on_if_the_compiler_fails_or_panics() {
        for adaptive in [adaptive(|| panic!("no executable memory")), adaptive(|| None)] {
            feed(&adaptive, hot_batches(), 100);
            assert_eq!((adaptive.shared.compiled.get(), feed(&adaptive, 100, 100)), (Some(&None), 0));
        }
    }
}
