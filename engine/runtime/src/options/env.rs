//! Abstracts time and randomness for Ring 0, so that a test or a simulator can control them.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::ids::CoreId;
pub use crate::wake::Wake;

/// The clock and the random choices of a core. One instance per core; only its thread calls it.
pub trait Env: Send {
    /// Wall time, µs since 1970. Monotonic.
    fn now_us(&mut self) -> i64;
    /// A number below `n` (at least 1): chooses among things that are equally due, such as the lanes of a node.
    fn choose(&mut self, n: usize) -> usize;
    /// Sleeps for at most `timeout_us`, unless `ready` finds work or another thread uses `wake`.
    fn park(&mut self, wake: &Wake, timeout_us: i64, ready: &mut dyn FnMut() -> bool);
}

/// Creates a core's environment.
pub type EnvFactory = Arc<dyn Fn(CoreId) -> Box<dyn Env> + Send + Sync>;

/// The machine's clock, read once as wall time and then monotonic, so that setting the clock changes nothing.
#[derive(Clone, Debug)]
pub struct SystemEnv {
    started: Instant,
    started_us: i64,
    spin_us: i64,
    turn: usize,
}

impl SystemEnv {
    /// Starts the clock. `spin_us` is how long an idle core polls for work before it sleeps.
    #[must_use]
    pub fn new(spin_us: i64) -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { started: Instant::now(), started_us: i64::try_from(since.as_micros()).unwrap_or(i64::MAX), spin_us, turn: 0 }
    }
}

impl Env for SystemEnv {
    fn now_us(&mut self) -> i64 {
        self.started_us.saturating_add(i64::try_from(self.started.elapsed().as_micros()).unwrap_or(i64::MAX))
    }

    fn choose(&mut self, n: usize) -> usize {
        self.turn = self.turn.wrapping_add(1);
        self.turn % n
    }

    fn park(&mut self, wake: &Wake, timeout_us: i64, ready: &mut dyn FnMut() -> bool) {
        let spin_us = self.spin_us.min(timeout_us);
        let spin_until = self.now_us().saturating_add(spin_us);
        while spin_us > 0 && self.now_us() < spin_until {
            if ready() {
                return;
            }
            std::hint::spin_loop();
        }

        if spin_us < timeout_us {
            wake.sleep(Duration::from_micros(u64::try_from(timeout_us - spin_us).unwrap_or(0)), ready);
        }
    }
}

/// An environment whose clock starts ahead of another's and runs at half its speed until the other catches up. This keeps a job's
/// time from falling before its last checkpoint, even if the machine's clock was set back.
pub(crate) struct OffsetClock {
    env: Box<dyn Env>,
    begun_us: i64,
    ahead_us: i64,
    is_ahead: bool,
}

impl OffsetClock {
    /// Ahead by `ahead_us` when the clock of `env` shows `begun_us`.
    pub(crate) fn new(env: Box<dyn Env>, begun_us: i64, ahead_us: i64) -> Self {
        Self { env, begun_us, ahead_us, is_ahead: true }
    }
}

impl Env for OffsetClock {
    fn now_us(&mut self) -> i64 {
        let now_us = self.env.now_us();
        let caught_up_us = now_us.saturating_sub(self.begun_us).max(0) / 2;
        let ahead_us = self.ahead_us.saturating_sub(caught_up_us).max(0);
        self.is_ahead = ahead_us > 0;
        now_us.saturating_add(ahead_us)
    }

    fn choose(&mut self, n: usize) -> usize {
        self.env.choose(n)
    }

    fn park(&mut self, wake: &Wake, timeout_us: i64, ready: &mut dyn FnMut() -> bool) {
        self.env.park(wake, if self.is_ahead { timeout_us.saturating_mul(2) } else { timeout_us }, ready);
    }
}

/// A seeded environment for tests. Its clock advances by a random step at each reading, so epochs end after random numbers of turns, and
/// lanes are served in random order. Cores drift apart, as on a busy machine.
#[derive(Clone, Debug)]
pub struct VirtualEnv {
    now_us: i64,
    step_us_max: i64,
    state: u64,
}

impl VirtualEnv {
    /// An environment that starts at `start_us`; each reading advances the clock by up to `step_us_max`.
    #[must_use]
    pub fn new(start_us: i64, step_us_max: i64, seed: u64, core: CoreId) -> Self {
        let state = seed ^ (u64::from(core.0) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        Self { now_us: start_us, step_us_max: step_us_max.max(1), state }
    }

    /// SplitMix64.
    fn random(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.state ^ (self.state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}

impl Env for VirtualEnv {
    fn now_us(&mut self) -> i64 {
        // Squared, so that most steps are short and some are long.
        let unit = (self.random() >> 11) as f64 / (1u64 << 53) as f64;
        self.now_us += (unit * unit * self.step_us_max as f64) as i64;
        self.now_us
    }

    fn choose(&mut self, n: usize) -> usize {
        (self.random() % n as u64) as usize
    }

    fn park(&mut self, wake: &Wake, timeout_us: i64, ready: &mut dyn FnMut() -> bool) {
        // Virtual time needs no waiting; the short sleep only lets other threads run.
        wake.sleep(Duration::from_micros(timeout_us.clamp(0, 50) as u64), ready);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A manually set clock.
    struct Told(i64);

    impl Env for Told {
        fn now_us(&mut self) -> i64 {
            self.0 += 10;
            self.0
        }

        fn choose(&mut self, _n: usize) -> usize {
            0
        }

        fn park(&mut self, _wake: &Wake, timeout_us: i64, _ready: &mut dyn FnMut() -> bool) {
            self.0 += timeout_us;
        }
    }

    #[test]
    fn a_clock_that_is_ahead_is_caught_up_with_and_never_goes_back() {
        let mut env = OffsetClock::new(Box::new(Told(1_000)), 1_000, 50);
        let shown: Vec<i64> = (0..14).map(|_| env.now_us()).collect();
        assert_eq!(shown[..3], [1_055, 1_060, 1_065], "half as fast");
        assert_eq!(shown[9..], [1_100, 1_110, 1_120, 1_130, 1_140], "as fast as the machine's");
        let mut env = OffsetClock::new(Box::new(Told(0)), 0, 1_000);
        let before = env.now_us();
        env.park(&Wake::default(), 100, &mut || false);
        assert_eq!(env.now_us() - before, 105, "a sleep takes as long as was asked for, by this clock");
    }
}
