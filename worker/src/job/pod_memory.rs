//! How a pod's memory is divided between state and serving.

use tiderace_crds::MemorySize;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::JobOptions;

use crate::job::job_file::JobFile;
use crate::output::progress::bytes;

/// The percentage of memory available to state; the rest is for in-flight rows, sources and sinks.
const STATE_MEMORY_PERCENT: u64 = 60;
const SERVING_BYTES_MIN: u64 = 1 << 20;

/// The state's budget; by default a fraction of the container's memory.
pub(crate) fn budget_bytes(plan: &JobPlan, file: &JobFile, available: Option<u64>) -> usize {
    let least = file.memory.as_ref().map(MemorySize::bytes).into_iter().chain(available).min();
    let least = least.unwrap_or(JobOptions::default().memory_bytes as u64);
    plan.settings.memory_bytes.unwrap_or(usize::try_from(least / 100 * STATE_MEMORY_PERCENT).unwrap_or(usize::MAX))
}

/// The part of worker 0's budget that goes to `spec.serving`.
pub(crate) fn serving_bytes(file: &JobFile, budget_bytes: usize) -> Result<usize, Diagnostic> {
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
