//! Latency in process: from the time an event is due to be pushed until the program has its result.
//!
//! The loop is open: events are due at a fixed rate whatever the job does, so a stall counts for every event that it delays. One
//! thread pushes single rows and polls for results; the job has one core. Each has a CPU of its own, except in inline mode.
//! The first lines show what the machine allows: the same loop with a thread that only returns a number, and with an empty call.
//! The last column is timed from the push instead, in inline mode, so a stall counts once.
//!
//! Usage: `cargo bench --bench latency -- [filter|join|aggregate|window …] [--seconds N] [--rate N] [--mode NAME]`

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::Int64Type;
use tiderace_engine::embed::ChangeBatch;
use tiderace_engine::{Input, Pipeline};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TABLES: &str = "
    CREATE TABLE events (n BIGINT, k BIGINT, ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
    CREATE TABLE prices (k BIGINT, price BIGINT) WITH ('connector' = 'memory');";
const KEYS: i64 = 1000;
const WINDOW_US: i64 = 1000;
/// Events of this first part of a run aren't counted.
const WARM_UP: Duration = Duration::from_secs(1);
const RATES: [i64; 2] = [1_000, 100_000];

const MODES: [(&str, &str); 4] = [
    ("throughput", ""),
    ("latency", "SET 'engine.mode' = 'latency';"),
    ("spinning", "SET 'engine.mode' = 'latency'; SET 'engine.spin' = '10 s';"),
    ("inline", ""),
];

/// Which events a result answers. Its first column is the number of the latest of them.
#[derive(Clone, Copy, PartialEq)]
enum Answers {
    Event,
    /// All events of the key since its last result.
    Key,
    /// The event whose watermark closes the window.
    Window,
}

const QUERIES: [(&str, &str, Answers); 4] = [
    ("filter", "SELECT n, k * 2 FROM events WHERE k >= 100", Answers::Event),
    ("join", "SELECT e.n, p.price FROM events e JOIN prices p ON e.k = p.k", Answers::Event),
    ("aggregate", "SELECT max(n), count(*), k FROM events GROUP BY k", Answers::Key),
    (
        "window",
        "SELECT max(n), count(*) FROM TUMBLE(events, ts, INTERVAL '0.001' SECOND) GROUP BY window_start, window_end",
        Answers::Window,
    ),
];

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let value = |name: &str| args.iter().position(|arg| arg == name).and_then(|at| args.get(at + 1));
    let number = |name: &str| value(name).map(|text| text.parse::<i64>().expect("a whole number"));
    let is_named = |name: &str| args.iter().any(|arg| arg == name);
    let takes_all = !QUERIES.iter().any(|(name, ..)| is_named(name));
    println!(
        "| query | mode | events/s | p50 µs | p99 | p99.9 | maximum | p99 from the push |\n|---|---|---|---|---|---|---|---|"
    );

    let rates = number("--rate").map_or(RATES.to_vec(), |rate| vec![rate]);
    let seconds = number("--seconds").unwrap_or(5);
    for &rate in &rates {
        let from_due_ns = in_thread(|| measure_machine(rate, seconds));
        print("no job", "spinning", rate, Latencies { from_due_ns, from_push_ns: Vec::new() });
        print("empty call", "inline", rate, in_thread(|| measure_empty_call(rate, seconds)));
    }

    for (query, sql, answers) in QUERIES.into_iter().filter(|(name, ..)| takes_all || is_named(name)) {
        for (mode, settings) in MODES.into_iter().filter(|(name, _)| value("--mode").is_none_or(|mode| mode == name)) {
            for &rate in &rates {
                let sql = format!("{settings} {TABLES} {sql}");
                print(query, mode, rate, in_thread(|| measure(&sql, mode == "inline", answers, rate, seconds)));
            }
        }
    }
}

struct Latencies {
    /// Times from when events were due.
    from_due_ns: Vec<i64>,
    /// Times from their pushes, if those return with the results.
    from_push_ns: Vec<i64>,
}

/// An empty list whose memory has been touched, so that page faults don't count.
fn touched(capacity: i64) -> Vec<i64> {
    let mut list = black_box(vec![1; capacity as usize]);
    list.clear();
    list
}

fn print(query: &str, mode: &str, rate: i64, measured: Latencies) {
    let Latencies { from_due_ns: mut latencies, from_push_ns: mut calls } = measured;
    calls.sort_unstable();
    let call = calls.get(calls.len() * 99 / 100).map_or_else(String::new, |ns| format!("{:.1}", *ns as f64 / 1e3));
    latencies.sort_unstable();
    let [p50, p99, p999, most] =
        [0.5, 0.99, 0.999, 1.0].map(|share| latencies[((latencies.len() - 1) as f64 * share) as usize] as f64 / 1e3);
    println!("| {query} | {mode} | {rate} | {p50:.1} | {p99:.1} | {p999:.0} | {most:.0} | {call} |");
}

/// A run pins its thread, and the next job's threads must not inherit that.
fn in_thread<T: Send>(run: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(run).join().expect("no panic"))
}

/// Pins this thread to the first or second of its CPUs. A pinned job of one core takes the first.
fn pin(index: usize) {
    let cpus = core_affinity::get_core_ids().unwrap_or_default();
    assert!(core_affinity::set_for_current(*cpus.get(index).expect("two CPUs")));
}

/// The latencies without a job, ns.
fn measure_machine(rate: i64, seconds: i64) -> Vec<i64> {
    let period_ns = 1_000_000_000 / rate;
    let end = rate * seconds;
    let sent = AtomicI64::new(0);
    let returned = AtomicI64::new(0);

    thread::scope(|scope| {
        scope.spawn(|| {
            pin(0);
            while returned.load(Ordering::Relaxed) < end {
                returned.fetch_max(sent.load(Ordering::Relaxed), Ordering::Relaxed);
            }
        });

        pin(1);
        let mut latencies = vec![1; end as usize];
        thread::sleep(WARM_UP);

        let mut answered = 0;
        let start = Instant::now();
        while answered < end {
            sent.fetch_max((start.elapsed().as_nanos() as i64 / period_ns + 1).min(end), Ordering::Relaxed);
            while answered < returned.load(Ordering::Relaxed) {
                latencies[answered as usize] = start.elapsed().as_nanos() as i64 - answered * period_ns;
                answered += 1;
            }
        }

        latencies
    })
}

fn measure_empty_call(rate: i64, seconds: i64) -> Latencies {
    pin(1);
    let mut latencies = touched(rate * seconds);
    let mut calls = touched(rate * seconds);
    let start = Instant::now();
    let now_ns = || start.elapsed().as_nanos() as i64;
    let call: fn() = || {};
    for due_ns in (0..rate * seconds).map(|number| number * (1_000_000_000 / rate)) {
        while now_ns() < due_ns {}
        let called_ns = now_ns();
        black_box(call)();
        let returned_ns = now_ns();
        latencies.push(returned_ns - due_ns);
        calls.push(returned_ns - called_ns);
    }

    Latencies { from_due_ns: latencies, from_push_ns: calls }
}

fn measure(sql: &str, is_inline: bool, answers: Answers, rate: i64, seconds: i64) -> Latencies {
    let builder = Pipeline::builder(sql);
    let builder = if is_inline { builder.inline() } else { builder.pin(true).setting("engine.pin", "always") };
    let pipeline = builder.start().unwrap_or_else(|errors| panic!("{errors}"));
    pin(1);
    let mut results = pipeline.results().expect("a bare query");

    if let Ok(prices) = pipeline.input("prices") {
        let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..KEYS));
        prices.push(RecordBatch::try_new(prices.schema().clone(), vec![keys.clone(), keys]).expect("two columns")).expect("room");
        pipeline.flush().expect("a running job");
    }

    let events = pipeline.input("events").expect("the table");
    let first = rate * WARM_UP.as_secs() as i64;
    let mut log = Log::new(answers, 1_000_000_000 / rate, first..first + rate * seconds);

    // Events keep coming until the last counted one has its result, even with the longest tick.
    let end = log.counted.end + rate / 4;
    let mut calls = touched(rate * seconds);
    let mut next = 0;
    let mut batch = event(&events, 0, 0);
    let start = Instant::now();
    let now_ns = || start.elapsed().as_nanos() as i64;
    while next < end {
        let pushed_ns = now_ns();
        if pushed_ns >= next * log.period_ns {
            events.push(batch).expect("a running job");
            if is_inline && let Some(changes) = results.try_next() {
                let read_ns = now_ns();
                log.add(read_ns, &changes.expect("a running job"));
                calls.extend(log.counted.contains(&next).then_some(read_ns - pushed_ns));
            }
            next += 1;
            batch = event(&events, next, next * log.period_ns / 1000);
        }

        while let Some(changes) = results.try_next() {
            log.add(now_ns(), &changes.expect("a running job"));
        }
    }

    Latencies { from_due_ns: log.latencies, from_push_ns: calls }
}

fn event(events: &Input, number: i64, time_us: i64) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from(vec![number])),
        Arc::new(Int64Array::from(vec![number % KEYS])),
        Arc::new(TimestampMicrosecondArray::from(vec![time_us])),
    ];
    RecordBatch::try_new(events.schema().clone(), columns).expect("the table's columns")
}

struct Log {
    answers: Answers,
    period_ns: i64,
    counted: std::ops::Range<i64>,
    /// For each key, its first event without a result.
    unanswered: Vec<i64>,
    latencies: Vec<i64>,
}

impl Log {
    fn new(answers: Answers, period_ns: i64, counted: std::ops::Range<i64>) -> Self {
        let latencies = touched(counted.end - counted.start);
        Self { answers, period_ns, counted, unanswered: (0..KEYS).collect(), latencies }
    }

    fn add(&mut self, now_ns: i64, changes: &ChangeBatch) {
        let numbers = changes.rows.column(0).as_primitive::<Int64Type>().values();
        for (_, &latest) in numbers.iter().enumerate().filter(|(row, _)| changes.weight(*row) > 0) {
            let (first, last) = match self.answers {
                Answers::Event => (latest, latest),
                Answers::Key => (std::mem::replace(&mut self.unanswered[(latest % KEYS) as usize], latest + KEYS), latest),
                Answers::Window => {
                    let window = |number: i64| number * self.period_ns / 1000 / WINDOW_US;
                    assert!(window(latest + 1) > window(latest), "a window lacks its last event");
                    (latest + 1, latest + 1)
                }
            };

            let answered = (first..=last).step_by(KEYS as usize).filter(|number| self.counted.contains(number));
            self.latencies.extend(answered.map(|number| now_ns - number * self.period_ns));
        }
    }
}
