//! The variables, settings and secrets of a command line.

use tiderace_engine::connect::Secrets;
use tiderace_engine::error::Result;
use tiderace_node::job::planning::{Demand, Given};
use tiderace_node::job::{machine, plan_check, secret_files};
use tiderace_node::job_file::JobFile;

use super::connectors;
use crate::args::JobArgs;

/// The values for a job that is run.
pub(crate) fn to_run(arguments: &JobArgs, file: &JobFile) -> Result<Given> {
    let secrets = arguments.secrets.as_deref().map(secret_files::read).transpose()?.unwrap_or_default();
    Ok(Given {
        connectors: connectors::all(),
        variables: arguments.variables.iter().cloned().collect(),
        settings: arguments.settings.iter().cloned().collect(),
        secrets: secrets.of_job(&file.sql),
    })
}

/// The values for a job that is not run: without a folder of secrets, those that the manifest names are assumed to exist.
pub(crate) fn to_plan(arguments: &JobArgs, file: &JobFile) -> Result<Given> {
    let mut given = to_run(arguments, file)?;
    if arguments.secrets.is_none() {
        given.secrets = Secrets::named(file.secret_names.iter().cloned());
    }
    Ok(given)
}

/// The cores of each worker of a job that is not run.
pub(crate) fn cores_to_plan(arguments: &JobArgs, file: &JobFile) -> Result<usize> {
    if file.replicas > 1 {
        return Ok(cores_in_cluster(arguments, file));
    }
    Ok(Demand::decide(file, arguments.cores, machine::cores_available())?.cores)
}

/// The cores of each worker in a cluster, whatever this machine has.
pub(crate) fn cores_in_cluster(arguments: &JobArgs, file: &JobFile) -> usize {
    arguments.cores.map_or_else(|| plan_check::planned_cores(file), usize::from)
}
