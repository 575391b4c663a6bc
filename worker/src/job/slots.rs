//! The replication slots of a job's sources, and `tiderace drop-slots`.

use std::path::Path;

use tiderace_engine::connect::{Slot, SourceRef};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::graph::Graph;
use tiderace_engine::runtime::remote::{LocalCopy, is_remote};
use tiderace_engine::runtime::restore::StoredCheckpoint;

use crate::args::JobArgs;
use crate::exit::Exit;
use crate::job::planning::{self, Given};
use crate::output::console::Console;
use crate::output::report::Located;

/// The sources that may have a slot, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slots(Vec<(String, SourceRef)>);

impl Slots {
    pub fn of(graph: &Graph) -> Self {
        // A slot advances with checkpoints. Other sources are freed with their job.
        let followers = graph.sources().filter(|(_, source)| source.capabilities().checkpoint_listener.is_some());
        Self(followers.map(|(name, source)| (name.to_owned(), source.clone())).collect())
    }

    /// The slots that this run has acquired, by source.
    pub fn taken(&self) -> Vec<(String, Slot)> {
        self.0.iter().filter_map(|(name, source)| Some((name.clone(), source.capabilities().slot?.slot()?))).collect()
    }

    /// Tries to drop every slot, even if some fail.
    pub fn drop_all(&self) -> Vec<Result<String, Diagnostic>> {
        self.0.iter().filter_map(|(_, source)| source.capabilities().slot?.drop_slot().transpose()).collect()
    }
}

fn has_checkpoints(console: &Console, location: &Path) -> Result<bool, Diagnostic> {
    if is_remote(location) {
        return Ok(StoredCheckpoint::open(LocalCopy::open(location, &|text| console.info(text))?.path())?.is_some());
    }
    Ok(std::fs::read_dir(location).is_ok_and(|mut entries| entries.next().is_some()))
}

pub(crate) fn run(console: &Console, arguments: &JobArgs) -> Result<(), Exit> {
    let file = console.read(arguments)?;
    let given = Given::by(arguments, &file).map_err(|error| console.refuse_alone(error))?;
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
