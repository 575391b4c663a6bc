//! Running jobs: where they run, what holds them up, and the memory that they release.

mod memory;
#[cfg(target_os = "linux")]
mod pinning;
mod silent;
mod stalls;
