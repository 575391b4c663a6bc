//! Has the kernel take a thread's new pages from one NUMA node.

use std::sync::Once;

use super::topology;

/// Prefers `node` for the pages that this thread, and threads that it starts, touch first. When the node is full, they come from
/// another. A policy that the process was started with, as by `numactl`, is kept. A refusal is logged once:
/// as a warning only if there are several nodes, since containers usually refuse.
pub(crate) fn prefer_node(node: usize) {
    static REFUSAL: Once = Once::new();
    if let Err(error) = try_prefer_node(node) {
        REFUSAL.call_once(|| {
            let message = format!("cannot bind memory to NUMA node {node}, so the kernel places it: {error}");
            if topology::has_several_nodes() { tracing::warn!("{message}") } else { tracing::info!("{message}") }
        });
    }
}

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
fn try_prefer_node(_node: usize) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
use linux::try_prefer_node;

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
#[allow(unsafe_code, reason = "rustix has no memory policies")]
mod linux {
    use std::ffi::{c_int, c_long, c_ulong};
    use std::{io, ptr};

    const WORD_BITS: usize = c_ulong::BITS as usize;
    const GET_MEMPOLICY: c_long = if cfg!(target_arch = "x86_64") { 239 } else { 236 };
    const SET_MEMPOLICY: c_long = if cfg!(target_arch = "x86_64") { 238 } else { 237 };
    const MPOL_DEFAULT: c_int = 0;
    const MPOL_PREFERRED: c_int = 1;

    unsafe extern "C" {
        fn syscall(number: c_long, ...) -> c_long;
    }

    pub fn try_prefer_node(node: usize) -> io::Result<()> {
        if mode()? == MPOL_DEFAULT { set_policy(MPOL_PREFERRED, node) } else { Ok(()) }
    }

    fn mode() -> io::Result<c_int> {
        let mut mode = 0;
        let none = ptr::null_mut::<c_ulong>();
        // SAFETY: without a node mask, the call writes only the mode, which is a local variable.
        check(unsafe { syscall(GET_MEMPOLICY, &raw mut mode, none, 0usize, none, 0usize) }).map(|()| mode)
    }

    fn set_policy(mode: c_int, node: usize) -> io::Result<()> {
        let mut mask: Vec<c_ulong> = vec![0; node / WORD_BITS + 1];
        mask[node / WORD_BITS] = 1 << (node % WORD_BITS);
        // SAFETY: the kernel reads one bit fewer than it is told, which is exactly the mask.
        check(unsafe { syscall(SET_MEMPOLICY, c_long::from(mode), mask.as_ptr(), mask.len() * WORD_BITS + 1) })
    }

    fn check(result: c_long) -> io::Result<()> {
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    #[cfg(test)]
    mod tests {
        #![allow(clippy::unwrap_used, reason = "tests")]
        use super::super::{prefer_node, topology};
        use super::*;

        const MPOL_INTERLEAVE: c_int = 3;

        /// The policy of this thread, as the kernel prints it.
        fn policy() -> String {
            let maps = std::fs::read_to_string("/proc/thread-self/numa_maps").unwrap();
            maps.split_whitespace().nth(1).unwrap().to_owned()
        }

        /// Runs `test` on a new thread with the node of an allowed CPU, unless the system has no policies or has set one.
        fn with_node(test: fn(usize)) {
            let allowed = core_affinity::get_core_ids().unwrap();
            match (topology::describe([allowed[0].id], topology::read_sysfs)[0].node, mode()) {
                (Some(node), Ok(MPOL_DEFAULT)) => std::thread::spawn(move || test(node)).join().unwrap(),
                found => eprintln!("skipped: {found:?}"),
            }
        }

        #[test]
        fn a_thread_prefers_its_node_and_a_refusal_changes_nothing() {
            with_node(|node| {
                let missing = 1000;
                assert_eq!(try_prefer_node(missing).unwrap_err().kind(), io::ErrorKind::InvalidInput);
                prefer_node(missing);
                assert_eq!(policy(), "default");
                prefer_node(node);
                assert_eq!(policy(), format!("prefer:{node}"));
            });
        }

        #[test]
        fn the_policy_of_the_process_is_kept() {
            with_node(|node| {
                set_policy(MPOL_INTERLEAVE, node).unwrap();
                prefer_node(node);
                assert_eq!(policy(), format!("interleave:{node}"));
            });
        }
    }
}
