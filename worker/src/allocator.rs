//! Keeps the allocator's reserves small in a small container.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use tiderace_node::job::machine;

/// Huge pages, and freed memory that is kept for a second, take about 50 MiB. Below this size they don't fit beside the state.
const SMALL_BYTES: u64 = 512 << 20;
const FRUGAL: [(&str, &str); 2] = [("MIMALLOC_PURGE_DELAY", "10"), ("MIMALLOC_ALLOW_THP", "0")];

/// The allocator reads its options before `main`, so this replaces the process. It returns if that is needless, or fails.
pub(crate) fn fit_to_container() {
    let is_small = machine::memory_available_bytes().is_some_and(|bytes| bytes < SMALL_BYTES);
    if is_small
        && FRUGAL.iter().all(|(name, _)| env::var_os(name).is_none())
        && let Ok(program) = env::current_exe()
    {
        drop(Command::new(program).args(env::args_os().skip(1)).envs(FRUGAL).exec());
    }
}
