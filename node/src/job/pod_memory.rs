//! How a pod's memory is divided between state and serving.

use tiderace_crds::MemorySize;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::{CoreProgress, RunOptions};

use crate::job_file::JobFile;
use crate::text::bytes;

/// The percentage of memory available to state; the rest is for in-flight rows, sources and sinks.
const STATE_MEMORY_PERCENT: u64 = 60;
/// With this percentage of its memory, a process is about to be killed by the kernel.
const HELD_PERCENT_MAX: u64 = 95;
const SERVING_BYTES_MIN: u64 = 1 << 20;

/// The state's budget; by default a fraction of the container's memory.
pub fn budget_bytes(plan: &JobPlan, file: &JobFile, available: Option<u64>) -> usize {
    let least = file.memory.as_ref().map(MemorySize::bytes).into_iter().chain(available).min();
    let least = least.unwrap_or(RunOptions::default().memory_bytes as u64);
    plan.settings.memory_bytes.unwrap_or(usize::try_from(least / 100 * STATE_MEMORY_PERCENT).unwrap_or(usize::MAX))
}

/// The part of worker 0's budget that goes to `spec.serving`.
pub fn serving_bytes(file: &JobFile, budget_bytes: usize) -> Result<usize, Diagnostic> {
    let Some(serving) = &file.serving else { return Ok(0) };
    let Some(memory) = &serving.memory else { return Ok(budget_bytes / 4) };

    let most = budget_bytes as u64 / 10 * 9;
    if (SERVING_BYTES_MIN..=most).contains(&memory.bytes()) {
        return Ok(memory.bytes() as usize);
    }

    let message =
        format!("spec.serving.memory is {memory}, but must be between {} and {}", bytes(SERVING_BYTES_MIN), bytes(most));
    Err(Diagnostic::new(Code::InvalidConfig, message)
        .hint("it is taken from the state's budget, which grows with spec.resources.memory"))
}

/// The error for state that fills the container before it reaches its budget, as the rest of the job needs more than is left
/// for it. The kernel's kill would name no cause, and recur after every restart.
pub fn filled_by_state(cores: &[CoreProgress], held_bytes: u64, available_bytes: u64) -> Option<Diagnostic> {
    let state_bytes: u64 = cores.iter().map(|core| core.state_bytes).sum();
    let spills = cores.iter().any(|core| core.state_io.is_some());
    (!spills && held_bytes >= available_bytes / 100 * HELD_PERCENT_MAX && state_bytes >= available_bytes / 4).then(|| {
        let held = bytes(held_bytes);
        let available = bytes(available_bytes);
        let state = bytes(state_bytes);
        Diagnostic::new(
            Code::MemoryExceeded,
            format!("the worker holds {held} of its {available} of memory, {state} of it for state"),
        )
        .hint("raise spec.resources.memory, or let state spill to disk with the setting `state.directory`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_that_fills_the_container_is_named_before_the_kernel_kills() {
        let filled = |state_mib: u64, held_mib: u64| {
            let core = CoreProgress { state_bytes: state_mib << 20, ..CoreProgress::default() };
            filled_by_state(&[core], held_mib << 20, 128 << 20).map(|error| error.code)
        };
        assert_eq!(filled(60, 123), Some(Code::MemoryExceeded));
        assert_eq!(filled(60, 118), None);
        assert_eq!(filled(1, 123), None, "the state is not the cause");
    }
}
