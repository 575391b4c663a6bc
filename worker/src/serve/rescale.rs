//! A rescale changes what the pod's flags say, for the rest of the pod's life.

use tiderace_crds::admin::WORKERS_MAX;
use tiderace_crds::admin::v1::{AbsentWorker, RESCALE_VARIABLE, RescaleRequest};
use tiderace_engine::error::{Code, Diagnostic, Result};

use crate::args::ServeArgs;
use crate::transfer::problem_with;

/// Why no worker can follow `request`, if so.
pub(super) fn fault_of(request: &RescaleRequest) -> Option<String> {
    let has_no_id = || request.order.id.is_empty().then(|| "its order has no id".to_owned());
    fault_of_size(request.workers, &request.order.absent).or_else(has_no_id)
}

/// Why no job can have these workers, if so.
pub(crate) fn fault_of_size(workers: u32, absent: &[AbsentWorker]) -> Option<String> {
    if !(1..=WORKERS_MAX).contains(&workers) {
        return Some(format!("expected 1 to {WORKERS_MAX} workers, found {workers}"));
    }
    problem_with(absent, workers as usize)
}

/// The rescale that came before this process started.
pub(super) fn last(arguments: &ServeArgs) -> Result<Option<RescaleRequest>> {
    let invalid = |why: String| {
        Diagnostic::new(Code::InvalidConfig, format!("cannot read the rescale in {RESCALE_VARIABLE}: {why}"))
            .hint("delete the pod; its successor needs none")
    };
    let Some(text) = arguments.rescale.as_deref().filter(|text| !text.is_empty()) else { return Ok(None) };

    let request: RescaleRequest = serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?;
    match fault_of(&request) {
        Some(why) => Err(invalid(why)),
        None => Ok((request.epoch > arguments.deploy_epoch).then_some(request)),
    }
}

/// Gives `arguments` the values that a new pod of that epoch has.
pub(super) fn apply(request: &RescaleRequest, arguments: &mut ServeArgs) -> Result<()> {
    arguments.start_order = Some(serde_json::to_string(&request.order).map_err(Diagnostic::internal)?);
    arguments.deploy_epoch = request.epoch;
    arguments.workers = request.workers as u16;
    // The revision that wrote the state differs from the pod's own only in its size.
    arguments.previous_directory.clone_from(&arguments.job_directory);
    Ok(())
}
