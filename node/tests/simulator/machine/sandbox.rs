//! A real process and a folder for each simulation, as killed threads are never cleaned up.
#![allow(unsafe_code, reason = "std cannot fork")]

use std::fs::File;
use std::io::{PipeWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::OnceLock;

use foldhash::SharedSeed;

use super::scheduler::unsimulated;

/// An absolute path of the simulation's folder that is the same in every run.
pub const ROOT: &str = "/proc/self/cwd";
/// A tmpfs: it lists files in a fixed order, and never reuses the number of an inode.
const MEMORY_FOLDER: &str = "/dev/shm";
/// The real time after which a simulation is killed, in case it loops or blocks where the scheduler doesn't see it.
const SECONDS_MAX: u32 = 600;

/// In the child, the pipe to its parent.
static RESULT: OnceLock<PipeWriter> = OnceLock::new();

/// Gives hash maps the same order in every run; call it before any exists. `foldhash` derives its shared seed from addresses that
/// Linux randomizes, and has no way to set it, so this overwrites it as a debugger would.
pub fn fix_hash_seed() {
    let address = |seed: &SharedSeed| std::ptr::from_ref(seed).expose_provenance() as u64;
    let memory = File::options().read(true).write(true).open("/proc/self/mem").unwrap();
    let mut bytes = [0; size_of::<SharedSeed>()];
    memory.read_exact_at(&mut bytes, address(SharedSeed::global_fixed())).unwrap();
    memory.write_all_at(&bytes, address(SharedSeed::global_random())).unwrap();
}

/// Replaces the environment, so that no proxy or credentials of the real machine apply. The process must have one thread.
pub fn set_environment(variables: &[(&str, &str)]) {
    // SAFETY: no other thread reads it.
    unsafe {
        libc::clearenv();
        for (name, value) in variables {
            std::env::set_var(name, value);
        }
    }
}

/// Runs `main` in a copy of this process, which must have one thread. Returns what it passes to [`exit`], or how it has ended.
pub fn run(main: impl FnOnce()) -> Result<Vec<u8>, ExitStatus> {
    let folder = tempfile::Builder::new().prefix("tiderace-simulator-").tempdir_in(MEMORY_FOLDER).unwrap();
    let (mut reader, writer) = std::io::pipe().unwrap();
    // SAFETY: no other thread exists, so the child finds no lock held.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "cannot fork: {}", std::io::Error::last_os_error());

    if child == 0 {
        RESULT.get_or_init(|| writer);
        std::env::set_current_dir(folder.path()).unwrap();
        confine();
        main();
        std::process::abort();
    }

    drop(writer);
    let mut result = Vec::new();
    let mut status = 0;
    reader.read_to_end(&mut result).unwrap();
    // SAFETY: `status` outlives the call.
    unsafe { libc::waitpid(child, &raw mut status, 0) };
    if status == 0 { Ok(result) } else { Err(ExitStatus::from_raw(status)) }
}

/// Ends the child with all its threads.
pub fn exit(result: &[u8]) -> ! {
    let written = unsimulated(|| RESULT.get().unwrap().write_all(result));
    // SAFETY: it ends the process without running any of its code.
    unsafe { libc::_exit(i32::from(written.is_err())) }
}

/// Keeps the child on its CPU, where passing the baton is cheapest, and sets its limits.
fn confine() {
    // SAFETY: zero is valid for both structs, which outlive the calls. A call that fails costs only time or a limit.
    unsafe {
        let mut cpus = std::mem::zeroed();
        let mut files = std::mem::zeroed::<libc::rlimit>();
        libc::CPU_SET(libc::sched_getcpu().max(0) as usize, &mut cpus);
        libc::sched_setaffinity(0, size_of_val(&cpus), &raw const cpus);
        libc::alarm(SECONDS_MAX);
        // Killed processes keep their files open.
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut files);
        libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur: files.rlim_max, ..files });
    }
}
