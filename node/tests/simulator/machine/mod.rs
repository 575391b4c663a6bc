//! The simulated machine: threads, clocks, disks and sockets, below unmodified code.

pub mod disk;
mod durability;
mod libc_calls;
pub mod network;
pub mod process;
pub mod sandbox;
pub mod scheduler;
