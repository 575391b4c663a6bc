//! Runs threads strictly one at a time, on virtual time, in an order that the seed decides.
//!
//! Each thread is due at some virtual time. When the running one waits or pauses, the clock jumps to the earliest, which gets
//! the baton. So threads behave as if each had a CPU of its own.

use std::cell::Cell;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use crate::random::Random;

/// A group of threads that can be killed.
pub type ProcessId = usize;
/// The process of the first thread, which injects the faults.
pub const DIRECTOR: ProcessId = 0;
/// The deadline of a wait without a timeout.
pub const NEVER: u64 = u64::MAX;

/// What a thread can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A change of the futex or other object at this address.
    Address(usize),
    /// An event of this `epoll` instance.
    Poll(usize),
    /// The end of a thread.
    Exit(usize),
    /// Anything that the director must react to.
    Director,
}

/// How long threads take.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The longest ordinary pause, µs.
    pub step_us_max: u64,
    /// One in this many pauses is long, as if the thread had lost its CPU.
    pub stall_odds: u64,
}

const STALL_US_MAX: u64 = 40_000;
const MAIN_STACK_BYTES: usize = 16 << 20;
const PAUSE_ODDS: u64 = 4;

thread_local! {
    /// Whether this thread's calls of libc are simulated.
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

static SCHEDULER: Mutex<Scheduler> = Mutex::new(Scheduler {
    now_us: 0,
    threads: Vec::new(),
    running: 0,
    started: 0,
    random: Random::new(0),
    timing: Timing { step_us_max: 1, stall_odds: u64::MAX },
    digest: 0,
    reap: None,
});

struct Scheduler {
    now_us: u64,
    /// Those that have neither ended nor been killed, oldest first.
    threads: Vec<Thread>,
    /// The index of the one that has the baton.
    running: usize,
    /// How many threads were started.
    started: usize,
    random: Random,
    timing: Timing,
    /// Of every choice of a thread, with its time.
    digest: u64,
    /// Waits until the system is done with the thread that has just ended.
    reap: Option<Box<dyn FnOnce() + Send>>,
}

struct Thread {
    id: usize,
    process: ProcessId,
    due_us: u64,
    waits_for: Option<Event>,
    was_woken: bool,
    baton: Arc<Baton>,
}

/// The right of one thread to run.
#[derive(Default)]
pub(super) struct Baton {
    is_held: Mutex<bool>,
    passed: Condvar,
}

impl Baton {
    fn pass(&self) {
        *self.is_held.lock().unwrap() = true;
        self.passed.notify_one();
    }

    fn receive(&self) {
        *self.passed.wait_while(self.is_held.lock().unwrap(), |is_held| !*is_held).unwrap() = false;
        // Destructors of thread-local values run after a thread has passed the baton on.
        let reap = scheduler().reap.take();
        if let Some(reap) = reap {
            reap();
        }
    }
}

impl Scheduler {
    fn add(&mut self, process: ProcessId) -> (usize, Arc<Baton>) {
        let id = self.started;
        let baton = Arc::<Baton>::default();
        let due_us = self.now_us + self.delay_us();
        self.started += 1;
        self.threads.push(Thread { id, process, due_us, waits_for: None, was_woken: false, baton: baton.clone() });
        (id, baton)
    }

    fn delay_us(&mut self) -> u64 {
        let Timing { step_us_max, stall_odds } = self.timing;
        let most_us = if self.random.one_in(stall_odds) { STALL_US_MAX } else { step_us_max };
        self.random.within(1..=most_us)
    }

    /// Makes the thread that is due first the running one. There always is one: the director never waits without a timeout.
    fn choose(&mut self) -> Arc<Baton> {
        self.running = 0;
        for at in 1..self.threads.len() {
            if self.threads[at].due_us < self.threads[self.running].due_us {
                self.running = at;
            }
        }

        let thread = &mut self.threads[self.running];
        self.now_us = thread.due_us;
        thread.waits_for = None;
        self.digest = Random::new(self.digest ^ ((thread.id as u64) << 40) ^ self.now_us).next();
        thread.baton.clone()
    }
}

/// Never contended, as only the holder of the baton takes it.
fn scheduler() -> MutexGuard<'static, Scheduler> {
    SCHEDULER.lock().unwrap()
}

/// Makes the calling thread the director. It must be the only thread.
pub fn start(seed: u64, timing: Timing) {
    let mut scheduler = scheduler();
    scheduler.random = Random::new(seed);
    scheduler.timing = timing;
    scheduler.add(DIRECTOR);
    IS_SIMULATED.set(true);
}

pub(super) fn is_simulated() -> bool {
    IS_SIMULATED.get()
}

/// Runs `work` on the real machine; no other thread runs meanwhile, and no virtual time passes.
pub fn unsimulated<T>(work: impl FnOnce() -> T) -> T {
    let was_simulated = IS_SIMULATED.replace(false);
    let result = work();
    IS_SIMULATED.set(was_simulated);
    result
}

/// The time since the start. Unlike reading a clock of `std`, this lets no other thread run.
pub fn now_us() -> u64 {
    scheduler().now_us
}

/// Draws from the seed.
pub fn random<T>(draw: impl FnOnce(&mut Random) -> T) -> T {
    draw(&mut scheduler().random)
}

/// A digest of the schedule so far.
pub fn digest() -> u64 {
    scheduler().digest
}

/// The process of the running thread.
pub fn process() -> ProcessId {
    let scheduler = scheduler();
    scheduler.threads[scheduler.running].process
}

/// Lets other threads run until `event` happens or the time has come. Returns whether it has happened.
pub fn wait(event: Option<Event>, until_us: u64) -> bool {
    let (own, next) = {
        let scheduler = &mut *scheduler();
        let thread = &mut scheduler.threads[scheduler.running];
        thread.waits_for = event;
        thread.was_woken = false;
        thread.due_us = until_us.max(scheduler.now_us + 1);
        (thread.baton.clone(), scheduler.choose())
    };

    if !Arc::ptr_eq(&own, &next) {
        unsimulated(|| {
            next.pass();
            own.receive();
        });
    }

    let scheduler = scheduler();
    scheduler.threads[scheduler.running].was_woken
}

pub fn sleep(duration_us: u64) {
    wait(None, now_us() + duration_us);
}

/// Stands for the time that the thread has computed since its last pause.
pub fn pause() {
    let delay_us = scheduler().delay_us();
    sleep(delay_us);
}

/// Like [`pause`], for points that are so frequent that a switch at each would take most of the real time.
pub(super) fn pause_now_and_then() {
    if random(|random| random.one_in(PAUSE_ODDS)) {
        pause();
    }
}

/// Wakes up to `count` threads that wait for `event`, and returns their number. The caller keeps running.
pub fn wake(event: Event, count: usize) -> usize {
    let scheduler = &mut *scheduler();
    let mut woken = 0;
    for at in 0..scheduler.threads.len() {
        if woken < count && scheduler.threads[at].waits_for == Some(event) {
            // The director must come before the caller's next step, so that a fault hits the chosen moment.
            let due_us = scheduler.now_us + if event == Event::Director { 0 } else { scheduler.delay_us() };
            let thread = &mut scheduler.threads[at];
            thread.waits_for = None;
            thread.was_woken = true;
            thread.due_us = thread.due_us.min(due_us);
            woken += 1;
        }
    }

    woken
}

/// Lets the waits for `event` time out by `at_us`.
pub(super) fn bring_forward(event: Event, at_us: u64) {
    for thread in scheduler().threads.iter_mut().filter(|thread| thread.waits_for == Some(event)) {
        thread.due_us = thread.due_us.min(at_us);
    }
}

/// Starts the first thread of a process.
pub fn spawn_in(process: ProcessId, main: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(MAIN_STACK_BYTES).spawn(main).unwrap();
    scheduler().threads.last_mut().unwrap().process = process;
}

/// Stops the threads of another process for good, wherever they are. No destructor runs.
pub fn kill(process: ProcessId) {
    let scheduler = &mut *scheduler();
    let own = scheduler.threads[scheduler.running].id;
    scheduler.threads.retain(|thread| thread.process != process);
    scheduler.running = scheduler.threads.iter().position(|thread| thread.id == own).unwrap();
}

/// Announces a thread of the caller's process, which must then call [`run_thread`].
pub(super) fn add_thread() -> (usize, Arc<Baton>) {
    let process = process();
    scheduler().add(process)
}

/// The whole life of a thread. The next thread calls `reap` before it goes on.
pub(super) fn run_thread(baton: &Baton, main: impl FnOnce(), reap: Box<dyn FnOnce() + Send>) {
    baton.receive();
    IS_SIMULATED.set(true);
    main();
    IS_SIMULATED.set(false);

    let id = {
        let scheduler = &mut *scheduler();
        scheduler.reap = Some(reap);
        scheduler.threads.remove(scheduler.running).id
    };
    wake(Event::Exit(id), usize::MAX);

    let next = scheduler().choose();
    next.pass();
}

/// Waits until a thread has ended.
pub(super) fn join(id: usize) {
    let is_alive = scheduler().threads.iter().any(|thread| thread.id == id);
    if is_alive {
        wait(Some(Event::Exit(id)), NEVER);
    }
}
