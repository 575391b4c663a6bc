//! `tiderace drop-slots`.

use std::path::Path;

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::remote::{LocalCopy, is_remote};
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_node::job::planning;
use tiderace_node::job::slots::Slots;

use super::given;
use crate::args::JobArgs;
use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::report::Located;

fn has_checkpoints(console: &Console, location: &Path) -> Result<bool, Diagnostic> {
    if is_remote(location) {
        return Ok(StoredCheckpoint::open(LocalCopy::open(location, &|text| console.info(text))?.path())?.is_some());
    }
    Ok(std::fs::read_dir(location).is_ok_and(|mut entries| entries.next().is_some()))
}

pub(crate) fn run(console: &Console, arguments: &JobArgs) -> Result<(), Exit> {
    let file = console.read(arguments)?;
    let given = given::to_run(arguments, &file).map_err(|error| console.refuse_alone(error))?;
    let plan =
        planning::plan(&file, &given, 1, false).map_err(|errors| console.refuse(&Located::in_sql(&errors, &file), &errors))?;
    if let Some(directory) = &plan.settings.checkpoint_directory
        && has_checkpoints(console, directory).map_err(|error| console.refuse_alone(error))?
    {
        let error = Diagnostic::new(
            Code::InvalidConfig,
            format!("the checkpoints in {} still depend on the job's replication slots", directory.display()),
        );
        return Err(console.refuse_alone(error.hint("if the job will never resume from them, move that directory away first")));
    }

    let answers = Slots::of(&plan.graph).drop_all();
    if answers.is_empty() {
        console.info("the job has no replication slots");
    }

    let mut outcome = Ok(());
    for answer in answers {
        match answer {
            Ok(text) => console.info(&given.secrets.redact(&text)),
            Err(error) => outcome = Err(console.refuse_alone(given.secrets.redact_diagnostic(error))),
        }
    }

    outcome
}
