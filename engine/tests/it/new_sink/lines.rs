use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Write};
use std::sync::{Arc, OnceLock};

use tiderace_engine::arrow::datatypes::SchemaRef;
use tiderace_engine::connect::exactly_once::{self, History, Record, Rival, Stage, Verdict};
use tiderace_engine::connect::outbox::{Outbox, OutboxWriter};
use tiderace_engine::connect::*;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::format::{Encoder, Format};
use tiderace_engine::ids::Epoch;

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "lines",
    doc: "Appends each row once to a file.",
    options: &[OptionSpec::new("path", OptionType::Text).required().doc("The file.")],
    takes_format: true,
    takes_partitions: false,
    source: None,
    sink: Some(plan),
    metadata: &[],
};

pub fn register(connectors: Connectors) -> Connectors {
    connectors.with_connector(Connector::new(&SPEC).with_edit_rules(EditRules::new(&[(OptionEffect::Location, &["path"])])))
}

fn plan(table: &TableSpec<'_>) -> Result<SinkRef> {
    let path = table.options.required("path")?.to_owned();
    Ok(Arc::new(Lines { path, format: Format::read(table.options)?, run: OnceLock::new() }))
}

#[derive(Debug)]
struct Lines {
    path: String,
    format: Format,
    run: OnceLock<Run>,
}

#[derive(Debug)]
struct Run {
    outbox: Outbox,
    resumed: u64,
    token: u64,
}

impl Lines {
    fn run(&self) -> Result<&Run> {
        self.run.get().ok_or_else(|| Diagnostic::new(Code::CheckpointFailed, "the connector 'lines' needs checkpoints"))
    }

    /// One transaction. Each line of the log is a record: a checkpoint, the run that may add the next, and the file's length.
    fn publish(&self, version: u64, pieces: &[String], stage: Stage) -> Result<()> {
        let Run { outbox, resumed, token } = self.run()?;
        let mut log = open(&format!("{}.commits", self.path))?;
        let mut text = String::new();
        log.lock().and_then(|()| log.read_to_string(&mut text)).map_err(failed)?;

        let found = text.lines().rev().find_map(|line| serde_json::from_str::<[u64; 3]>(line).ok());
        let record = found.map(|[checkpoint, owner, _]| Record {
            rival: (stage == Stage::Claimed && owner != *token).then_some(Rival::Process),
            ..Record::at(checkpoint)
        });
        let history = History { sent: outbox.sent()?, newest: version.max(*resumed), stage };
        let verdict = exactly_once::decide(record, history, version);
        let verdict = verdict.map_err(|refusal| refusal.diagnose(Code::CommitMismatch, &self.path))?;

        let [mut checkpoint, _, mut length] = found.unwrap_or([history.sent, 0, 0]);
        if verdict == Verdict::Apply && !pieces.is_empty() {
            let mut file = open(&self.path)?;
            file.set_len(length).map_err(failed)?;
            outbox.read(pieces, &mut |rows| file.write_all(rows).map_err(failed))?;
            length = file.sync_all().and_then(|()| file.metadata()).map_err(failed)?.len();
            checkpoint = version;
        }
        write!(log, "\n{:?}", [checkpoint, *token, length]).and_then(|()| log.sync_all()).map_err(failed)
    }
}

impl PlannedSink for Lines {
    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode == ChangelogMode::Append
    }
    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.two_phase_commit = Some(self);
    }
    fn target(&self) -> Option<String> {
        Some(format!("file '{}'", self.path))
    }
    fn begin(&self, run: &JobRun) -> Result<()> {
        let Some(RunCheckpoints { folder, version, .. }) = &run.checkpoints else { return self.run().map(drop) };
        let outbox = Outbox::open(folder)?;
        self.run.get_or_init(|| Run { outbox, resumed: *version, token: RandomState::new().hash_one(0) });
        self.publish(*version, &[], Stage::at_start(run))
    }
    fn open(&self, _: CoreInit, schema: SchemaRef, _: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Writer(self.run()?.outbox.writer(), self.format.encoder(&schema)?)))
    }
}

impl TwoPhaseCommit for Lines {
    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }
        self.publish(version, pieces, Stage::Claimed)?;
        self.run()?.outbox.note_sent(version, pieces)
    }
    fn remove_uncommitted(&self) -> Result<()> {
        self.run()?.outbox.clear()
    }
}

struct Writer(OutboxWriter, Box<dyn Encoder>);

impl SinkWriter for Writer {
    fn write(&mut self, _: Epoch, changes: &Changes) -> Result<()> {
        let mut bytes = Vec::new();
        self.1.encode(&changes.rows, None, &mut bytes)?;
        self.0.append(&[&bytes])
    }
    fn prepare(&mut self) -> Result<Vec<String>> {
        self.0.prepare()
    }
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

fn open(path: &str) -> Result<File> {
    File::options().create(true).read(true).append(true).open(path).map_err(failed)
}

fn failed(error: std::io::Error) -> Diagnostic {
    Diagnostic::new(Code::SinkPoisoned, format!("cannot write the file: {error}"))
}
