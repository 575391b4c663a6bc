//! `'connector' = 'print'`: changes as lines of text on stdout or stderr, in the form of Flink's `print`: `+I[1, a]`.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::util::display::{ArrayFormatter, FormatOptions};

use crate::connect::{
    ChangelogMode, Changes, ConnectorSpec, CoreInit, JobRun, OptionSpec, OptionType, PlannedSink, RowKind, SinkCapabilities,
    SinkRef, SinkWriter, TableSpec,
};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::Epoch;
use crate::time::interval_text::with_interval_texts;

/// See [`crate::connect::connectors`].
pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "print",
    doc: "Writes each change as a line to stdout or stderr",
    options: &[
        OptionSpec::new("print-identifier", OptionType::Text).doc("Prefix of each line, followed by `> `."),
        OptionSpec::new("standard-error", OptionType::Bool).default("false").doc("Whether to write to stderr instead of stdout."),
    ],
    takes_format: false,
    takes_partitions: false,
    source: None,
    sink: Some(plan),
    metadata: &[],
};

fn plan(table: &TableSpec<'_>) -> Result<SinkRef> {
    let prefix = table.options.text("print-identifier").map(|id| format!("{id}> ")).unwrap_or_default();
    let stderr = table.options.bool("standard-error")?.unwrap_or(false);
    let open: OpenOutput = if stderr { || Box::new(io::stderr()) } else { || Box::new(io::stdout()) };

    Ok(Arc::new(PrintSink {
        name: table.name.to_owned(),
        prefix,
        open,
        is_stdout: !stderr,
        closed: Arc::default(),
        has_peers: AtomicBool::new(false),
    }))
}

type OpenOutput = fn() -> Box<dyn Write + Send>;

/// The planned sink.
#[derive(Debug)]
struct PrintSink {
    name: String,
    prefix: String,
    open: OpenOutput,
    is_stdout: bool,
    /// Whether the reader of the output has gone (`… | head`), so the rest can be discarded.
    closed: Arc<AtomicBool>,
    /// Whether other workers may write to the same pipe.
    has_peers: AtomicBool,
}

impl PlannedSink for PrintSink {
    fn is_abandoned(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.writes_stdout = self.is_stdout;
    }

    fn accepts(&self, _mode: ChangelogMode) -> bool {
        true
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.has_peers.store(run.workers() > 1, Ordering::Relaxed);
        Ok(())
    }

    fn open(&self, _init: CoreInit, _schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(PrintWriter {
            table: self.name.clone(),
            prefix: self.prefix.clone(),
            output: (self.open)(),
            closed: self.closed.clone(),
            text: Vec::new(),
            write_bytes_max: if self.has_peers.load(Ordering::Relaxed) { PrintWriter::PIPE_BUF_BYTES } else { usize::MAX },
        }))
    }
}

/// Writes whole lines, at most [`PrintWriter::TEXT_BYTES_MAX`] or one line at a time, so that those of several cores don't mix.
struct PrintWriter {
    table: String,
    prefix: String,
    output: Box<dyn Write + Send>,
    closed: Arc<AtomicBool>,
    /// Lines that are not written yet.
    text: Vec<u8>,
    /// The limit of one write, unless a single line is longer.
    write_bytes_max: usize,
}

/// Splits `text` at line ends into chunks of at most `bytes_max`. A longer line is a chunk of its own.
fn chunks_of_lines(mut text: &[u8], bytes_max: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let is_end = |byte: &u8| *byte == b'\n';
        let last = text[..text.len().min(bytes_max)].iter().rposition(is_end).or_else(|| text.iter().position(is_end))?;
        let (chunk, rest) = text.split_at(last + 1);
        text = rest;
        Some(chunk)
    })
}

impl PrintWriter {
    /// Lines are buffered up to this size.
    const TEXT_BYTES_MAX: usize = 64 * 1024;
    /// A pipe doesn't interleave writes up to this size with those of other processes.
    const PIPE_BUF_BYTES: usize = 4096;

    /// Flushes the buffer. A closed pipe is not an error.
    fn flush(&mut self) -> Result<()> {
        if self.closed.load(Ordering::Relaxed) {
            self.text.clear();
            return Ok(());
        }

        // One call for whole lines: stdout and stderr hold their lock from its beginning to its end.
        let written = chunks_of_lines(&self.text, self.write_bytes_max).try_for_each(|chunk| self.output.write_all(chunk));
        match written.and_then(|()| self.output.flush()) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => {
                self.closed.store(true, Ordering::Relaxed);
                tracing::info!(table = self.table, "output was closed; the remaining rows are not printed");
            }
            Err(e) => return Err(Diagnostic::new(Code::SinkUnavailable, format!("table `{}`: cannot print: {e}", self.table))),
        }

        self.text.clear();
        Ok(())
    }
}

impl SinkWriter for PrintWriter {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        if self.closed.load(Ordering::Relaxed) {
            return Ok(());
        }

        let rows = with_interval_texts(&changes.rows).map_err(Diagnostic::internal)?;
        let columns = formatters(&rows)?;
        for row in 0..changes.rows.num_rows() {
            let kind = changes.kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row]);
            let start = self.text.len();
            self.text.extend_from_slice(self.prefix.as_bytes());
            self.text.extend_from_slice(kind.short().as_bytes());
            self.text.push(b'[');

            for (i, column) in columns.iter().enumerate() {
                if i > 0 {
                    self.text.extend_from_slice(b", ");
                }
                write!(self.text, "{}", column.value(row)).map_err(Diagnostic::internal)?;
            }

            // Keep each row on one line, even if a string contains a line break.
            for i in (start..self.text.len()).rev() {
                let escape: &[u8] = match self.text[i] {
                    b'\n' => b"\\n",
                    b'\r' => b"\\r",
                    _ => continue,
                };
                self.text.splice(i..=i, escape.iter().copied());
            }

            self.text.extend_from_slice(b"]\n");
            if self.text.len() >= Self::TEXT_BYTES_MAX {
                self.flush()?;
            }
        }

        self.flush()
    }

    fn finish(&mut self) -> Result<()> {
        self.flush()
    }
}

#[doc(hidden)]
pub fn formatters(rows: &RecordBatch) -> Result<Vec<ArrayFormatter<'_>>> {
    const FORMAT: FormatOptions<'_> = FormatOptions::new()
        .with_null("null")
        .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
        .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%:z"));
    rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &FORMAT).map_err(Diagnostic::internal)).collect()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::sync::Mutex;

    use arrow::array::{ArrayRef, Int64Array, ListArray, StringArray, StructArray, TimestampMicrosecondArray};
    use arrow::datatypes::{DataType, Field, Int32Type};

    use super::*;
    use crate::connect::Options;
    use crate::ids::CoreId;

    /// What was written, a piece for each call.
    static WRITTEN: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

    struct Recorder;

    impl Write for Recorder {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            WRITTEN.lock().unwrap().push(bytes.to_vec());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct Failing(io::ErrorKind);

    impl Write for Failing {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn writer(prefix: &str, open: OpenOutput) -> (PrintSink, Box<dyn SinkWriter>) {
        let sink = PrintSink {
            name: "out".into(),
            prefix: prefix.into(),
            open,
            is_stdout: false,
            closed: Arc::default(),
            has_peers: AtomicBool::new(false),
        };

        let schema = Arc::new(arrow::datatypes::Schema::empty());
        let writer = sink.open(CoreInit { core: CoreId(0), cores: 1 }, schema, ChangelogMode::Retract).unwrap();
        (sink, writer)
    }

    fn changes() -> Changes {
        let nested = StructArray::from(vec![(
            Arc::new(Field::new("x", DataType::Int64, true)),
            Arc::new(Int64Array::from(vec![Some(7), None, Some(9)])) as ArrayRef,
        )]);

        let lists = ListArray::from_iter_primitive::<Int32Type, _, _>([Some(vec![Some(1), None]), None, Some(vec![])]);
        let times = TimestampMicrosecondArray::from(vec![1_700_000_000_123_000, 0, 1_000_000]);
        let rows = RecordBatch::try_from_iter_with_nullable([
            ("id", Arc::new(Int64Array::from(vec![1, 2, 3])) as ArrayRef, true),
            ("name", Arc::new(StringArray::from(vec![Some("a, b"), None, Some("two\nlines\r")])), true),
            ("at", Arc::new(times), true),
            ("nested", Arc::new(nested), true),
            ("list", Arc::new(lists), true),
        ])
        .unwrap();
        Changes { rows, kinds: Some(vec![RowKind::Insert, RowKind::UpdateAfter, RowKind::Delete]) }
    }

    #[test]
    fn changes_are_printed_as_whole_lines() {
        let (_, mut writer) = writer("out> ", || Box::new(Recorder));
        writer.write(Epoch(1), &changes()).unwrap();
        writer.end_epoch(Epoch(1)).unwrap();
        writer.finish().unwrap();

        let written = WRITTEN.lock().unwrap();
        let expected = "out> +I[1, a, b, 2023-11-14 22:13:20.123, {x: 7}, [1, null]]\n\
                        out> +U[2, null, 1970-01-01 00:00:00, {x: null}, null]\n\
                        out> -D[3, two\\nlines\\r, 1970-01-01 00:00:01, {x: 9}, []]\n";
        assert_eq!(written.iter().map(|piece| std::str::from_utf8(piece).unwrap()).collect::<Vec<_>>(), [expected]);
    }

    #[test]
    fn chunks_end_at_line_ends() {
        let chunks: Vec<_> = chunks_of_lines(b"a\nb\nc\na long line\nd\n", 5).collect();
        assert_eq!(chunks, [&b"a\nb\n"[..], b"c\n", b"a long line\n", b"d\n"]);
    }

    #[test]
    fn a_reader_that_leaves_ends_the_printing_and_not_the_job() {
        let (sink, mut writer) = writer("", || Box::new(Failing(io::ErrorKind::BrokenPipe)));
        writer.write(Epoch(1), &changes()).unwrap();
        assert!(sink.is_abandoned());
        writer.write(Epoch(2), &changes()).unwrap();
        writer.finish().unwrap();
    }

    #[test]
    fn other_failures_to_print_are_errors() {
        let (_, mut writer) = writer("", || Box::new(Failing(io::ErrorKind::StorageFull)));
        let error = writer.write(Epoch(1), &changes()).unwrap_err();
        assert_eq!(error.code, Code::SinkUnavailable);
        assert!(error.message.starts_with("table `out`: cannot print:"), "{}", error.message);
    }

    #[test]
    fn options_choose_prefix_and_stream() {
        let plan_with = |pairs: &[(&str, &str)]| {
            let options = Options::new(pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned(), None)));
            let schema = Arc::new(arrow::datatypes::Schema::empty());
            let table = TableSpec {
                name: "out",
                physical: schema.clone(),
                schema,
                metadata: vec![],
                primary_key: vec![],
                partitioned_by: vec![],
                options: &options,
            };

            let planned = plan(&table).map(|sink| format!("{sink:?}"));
            (planned, options.finish(SPEC.options))
        };

        let (planned, rest) = plan_with(&[("print-identifier", "job1"), ("standard-error", "TRUE")]);
        assert!(planned.unwrap().contains("prefix: \"job1> \""));
        assert!(rest.is_ok());
        assert_eq!(plan_with(&[("standard-error", "perhaps")]).0.unwrap_err().code, Code::InvalidOption);
        assert_eq!(plan_with(&[("style", "table")]).1.unwrap_err()[0].code, Code::UnknownOption);
    }
}
