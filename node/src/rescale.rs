//! A rescale changes what the pod's flags say, for the rest of the pod's life.

use tiderace_crds::admin::v1::{RESCALE_VARIABLE, RescaleRequest};
use tiderace_engine::error::{Code, Diagnostic, Result};

use crate::config::Config;
use crate::transfer::fault_of_size;

/// Why no worker can follow `request`, if so.
pub(crate) fn fault_of(request: &RescaleRequest) -> Option<String> {
    let has_no_id = || request.order.id.is_empty().then(|| "its order has no id".to_owned());
    fault_of_size(request.workers, request.order.previous_workers, &request.order.absent).or_else(has_no_id)
}

/// The rescale that came before this process started.
pub(crate) fn last(config: &Config) -> Result<Option<RescaleRequest>> {
    let invalid = |why: String| {
        Diagnostic::new(Code::InvalidConfig, format!("cannot read the rescale in {RESCALE_VARIABLE}: {why}"))
            .hint("delete the pod; its successor needs none")
    };
    let Some(text) = config.rescale.as_deref().filter(|text| !text.is_empty()) else { return Ok(None) };

    let request: RescaleRequest = serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?;
    match fault_of(&request) {
        Some(why) => Err(invalid(why)),
        None => Ok((request.epoch > config.deploy_epoch).then_some(request)),
    }
}

/// Gives `config` the values that a new pod of that epoch has.
pub(crate) fn apply(request: &RescaleRequest, config: &mut Config) -> Result<()> {
    config.start_order = Some(serde_json::to_string(&request.order).map_err(Diagnostic::internal)?);
    config.deploy_epoch = request.epoch;
    config.workers = request.workers as u16;
    // The revision that wrote the state differs from the pod's own only in its size.
    config.previous_directory.clone_from(&config.job_directory);
    Ok(())
}
