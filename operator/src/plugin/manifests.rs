//! Reads the jobs of a file, and runs a command for each.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;

use anyhow::Context as _;
use kube::ResourceExt;
use tiderace_crds::v1alpha1::{Manifest, StreamingJob};
use tiderace_crds::{MANIFEST_FILE_BYTES_MAX, ManifestError, ManifestFile};

use super::{Outcome, Session};
use crate::controller::validation;

/// The keys of ConfigMaps that a job's file has, by name and key. They replace those in the cluster when it is applied.
pub(super) type Texts = BTreeMap<(String, String), String>;

/// A job as a file has it.
pub(super) struct Wanted {
    pub job: StreamingJob,
    pub texts: Texts,
    pub has_replicas: bool,
}

impl Wanted {
    fn of(manifest: Manifest) -> Self {
        let spec = &manifest.job.spec;
        let found = spec.sql_config_maps().zip(manifest.included.into_iter().chain([manifest.statements]));
        let texts = found.filter_map(|(at, text)| Some(((at.name.clone(), at.key.clone()), text?))).collect();
        Self { job: manifest.job, texts, has_replicas: manifest.has_replicas }
    }
}

/// Runs `command` for each job of a file; of several, each in the namespace that it names. The outcome is the worst of them.
pub(super) async fn for_each_job(
    session: &Session,
    path: &Path,
    out: &mut dyn Write,
    command: impl AsyncFn(&Session, Wanted, &mut dyn Write) -> anyhow::Result<Outcome>,
) -> anyhow::Result<Outcome> {
    let text = read_text(path)?;
    let file = match ManifestFile::parse(&text) {
        Ok(file) => file,
        Err(invalid) => return write_errors(&path.display().to_string(), &invalid, out),
    };

    let command = async |session: &Session, wanted: Wanted, out: &mut dyn Write| {
        let Some(why) = validation::invalid(&wanted.job.spec) else { return Box::pin(command(session, wanted, out)).await };
        writeln!(out, "error: {why}\n{}: the operator would refuse this manifest", wanted.job.name_any())?;
        Ok(Outcome::Unhealthy)
    };

    let names = file.names();
    if names.len() <= 1 {
        return match file.only_job() {
            Ok(manifest) => command(session, Wanted::of(manifest), out).await,
            Err(invalid) => write_errors(&path.display().to_string(), &invalid, out),
        };
    }

    let mut invalid = Vec::new();
    let mut dropping = Vec::new();
    let mut unchecked = Vec::new();
    for (index, name) in names.iter().map(ToString::to_string).enumerate() {
        writeln!(out, "== {name}")?;
        let outcome = match file.job(index) {
            Ok(manifest) => {
                let namespace = manifest.job.namespace().unwrap_or_else(|| session.namespace.clone());
                command(&Session { namespace, ..session.clone() }, Wanted::of(manifest), out).await
            }
            Err(errors) => write_errors(&name, &errors, out),
        };

        match outcome {
            Ok(Outcome::Done) => {}
            Ok(Outcome::Unhealthy) => invalid.push(name),
            Ok(Outcome::DropsState) => dropping.push(name),
            Err(error) => {
                writeln!(out, "{name}: cannot be checked: {error:#}")?;
                unchecked.push(name);
            }
        }
    }

    let passed = names.len() - invalid.len() - dropping.len() - unchecked.len();
    writeln!(out, "\n{passed} of {} jobs passed", names.len())?;
    for (what, names) in [("invalid", &invalid), ("would drop state", &dropping)].iter().filter(|(_, names)| !names.is_empty()) {
        writeln!(out, "{what}: {}", names.join(", "))?;
    }

    anyhow::ensure!(unchecked.is_empty(), "these jobs could not be checked: {}", unchecked.join(", "));
    Ok(match (invalid.is_empty(), dropping.is_empty()) {
        (false, _) => Outcome::Unhealthy,
        (true, false) => Outcome::DropsState,
        (true, true) => Outcome::Done,
    })
}

/// Reads the only job of a file; prints the errors and returns `None` if it is invalid.
pub(super) fn only_job(path: &Path, out: &mut dyn Write) -> anyhow::Result<Option<Wanted>> {
    match Manifest::parse(&read_text(path)?) {
        Ok(manifest) => Ok(Some(Wanted::of(manifest))),
        Err(invalid) => write_errors(&path.display().to_string(), &invalid, out).map(|_| None),
    }
}

fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut text = String::new();
    let limit = MANIFEST_FILE_BYTES_MAX as u64 + 1;
    let read = if path == Path::new("-") {
        std::io::stdin().lock().take(limit).read_to_string(&mut text)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(limit).read_to_string(&mut text))
    };
    read.with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text)
}

fn write_errors(name: &str, invalid: &ManifestError, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    for problem in &invalid.problems {
        let position = problem.place.map(|p| format!(" at line {}, column {}", p.line, p.column)).unwrap_or_default();
        writeln!(out, "error{position}: {}", problem.message)?;
        if let Some(hint) = &problem.hint {
            writeln!(out, "  hint: {hint}")?;
        }
    }
    writeln!(out, "{name}: invalid manifest; {} error(s)", invalid.problems.len())?;
    Ok(Outcome::Unhealthy)
}
