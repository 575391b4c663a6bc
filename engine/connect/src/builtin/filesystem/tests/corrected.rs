//! Files that are corrected, as an error advises, after a checkpoint has listed them.

use std::io::Write as _;
use std::ops::Range;

use super::*;
use crate::connect::{JobRun, Position, RunCheckpoints};

const ONE_CORE: CoreInit = CoreInit { core: CoreId(0), cores: 1 };

/// A job on one core that takes a checkpoint after each poll, and fails at a bad record.
struct Job {
    dir: tempfile::TempDir,
    volume: tempfile::TempDir,
    options: Vec<(&'static str, &'static str)>,
    checkpoint: Position,
    ids: Vec<i32>,
}

impl Job {
    /// A bounded and a watched job whose checkpoint lists one unread file.
    fn both(options: &[(&'static str, &'static str)], name: &str, content: &[u8]) -> [Self; 2] {
        [None, Some(("source.monitor-interval", "1 h"))].map(|watch| {
            let options = options.iter().copied().chain(watch).collect();
            let [dir, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let mut job = Self { dir, volume, options, checkpoint: Position::new(), ids: Vec::new() };
            job.write(name, content);
            job.take_checkpoint(&mut *job.source().open(ONE_CORE).unwrap());
            job
        })
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.dir.path().join(name), content).unwrap();
    }

    fn source(&self) -> SourceRef {
        let options = [&[("path", self.dir.path().to_str().unwrap())], &self.options[..]].concat();
        let source = Table::new(&table(), &options).source().unwrap();
        let checkpoints = RunCheckpoints { folder: self.volume.path().join("table"), ..RunCheckpoints::default() };
        source.begin(&JobRun::default().with_checkpoints(checkpoints)).unwrap();
        source
    }

    fn take_checkpoint(&mut self, reader: &mut dyn SourceReader) {
        let mut changed = Vec::new();
        reader.position(&mut changed);
        self.checkpoint.extend(changed);
        self.checkpoint.retain(|_, value| !value.is_null());
    }

    /// Resumes, and reads all that there is.
    fn run(&mut self) -> Result<(), String> {
        let mut reader = self.source().reopen(ONE_CORE, &self.checkpoint).map_err(|error| error.to_string())?;
        loop {
            let mut events = Vec::new();
            let mut ids = Vec::<i32>::new();
            let answer = reader.poll(1, &mut events).map_err(|error| error.to_string())?;

            for event in events {
                let SourceEvent::Rows(batch) = event else { continue };
                if let Some(bad) = batch.rejected.first() {
                    return Err(bad.message.clone());
                }
                ids.extend(batch.rows.column(0).as_primitive::<arrow::datatypes::Int32Type>().values());
            }

            self.ids.extend(ids);
            self.take_checkpoint(&mut *reader);
            if answer != SourcePoll::More {
                return Ok(());
            }
        }
    }

    #[track_caller]
    fn fails_with(&mut self, text: &str) {
        let error = self.run().unwrap_err();
        assert!(error.contains(text), "{error}");
    }

    #[track_caller]
    fn ends_with(&mut self, ids: Range<i32>) {
        self.run().unwrap();
        assert_eq!(self.ids, Vec::from_iter(ids));
    }
}

const JSON: &[(&str, &str)] = &[("format", "json")];
const CSV: &[(&str, &str)] = &[("format", "csv")];

/// 1 KB a row, so that a poll delivers about 250.
fn json(ids: Range<i32>) -> String {
    ids.map(|id| format!("{{\"id\":{id:5}}}{:1000}\n", "")).collect()
}

fn csv(ids: Range<i32>) -> String {
    ids.map(|id| format!("{id},{},1\n", "x".repeat(1000))).collect()
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

/// One row group for each `group_rows` rows.
fn parquet(ids: Range<i32>, group_rows: usize) -> Vec<u8> {
    let properties = ::parquet::file::properties::WriterProperties::builder().set_max_row_group_row_count(Some(group_rows));
    let mut writer = ::parquet::arrow::ArrowWriter::try_new(Vec::new(), table(), Some(properties.build())).unwrap();
    writer.write(&batch(ids)).unwrap();
    writer.into_inner().unwrap()
}

#[test]
fn a_binary_file_is_converted_under_its_name() {
    for magic in
        [&b"\xFD7zXZ\0"[..], b"BZh91AY&SY", b"PK\x03\x04", b"\xD0\xCF\x11\xE0\xA1\xB1\x1A\xE1", b"ORC\x08", b"Obj\x01", b"%PDF-"]
    {
        for mut job in Job::both(CSV, "a.xz", &[magic, &[7; 5000]].concat()) {
            job.fails_with("and keep ");
            job.write("a.xz", csv(0..2));
            job.ends_with(0..2);
        }
    }
}

#[test]
fn a_file_with_the_wrong_extension_is_renamed() {
    for (advice, content, name, corrected) in [
        ("add the extension .gz", gzip(&json(0..2)), "a", "a.gz"),
        ("remove its extension", json(0..2).into_bytes(), "a.gz", "a"),
    ] {
        for mut job in Job::both(JSON, name, &content) {
            job.fails_with(advice);
            let corrected = job.dir.path().join(corrected);
            fs::rename(job.dir.path().join(name), &corrected).unwrap();
            // Without creation times a file has no identity.
            if fs::metadata(&corrected).unwrap().created().is_ok() {
                job.ends_with(0..2);
            } else {
                job.fails_with("put the file back under this name");
            }
        }
    }
}

#[test]
fn a_line_that_is_no_record_is_removed_from_an_unread_or_a_partly_read_file() {
    for (options, rows, line) in [(JSON, json as fn(Range<i32>) -> String, "// exported today\n"), (CSV, csv, "Total,,7\n")] {
        for at in [2, 900] {
            for mut job in Job::both(options, "a", (rows(0..at) + line + &rows(at..1000)).as_bytes()) {
                job.fails_with("remove it from the file");
                assert_eq!(job.ids.is_empty(), at == 2);
                job.write("a", rows(0..1000));
                job.ends_with(0..1000);
            }
        }
    }
}

#[test]
fn a_line_is_removed_from_a_partly_read_compressed_file() {
    for mut job in Job::both(JSON, "a.gz", &gzip(&(json(0..900) + "// exported today\n"))) {
        job.fails_with("remove it from the file");
        assert!(!job.ids.is_empty());
        job.write("a.gz", gzip(&json(0..900)));
        job.ends_with(0..900);
    }
}

#[test]
fn a_file_without_the_header_is_emptied() {
    for mut job in Job::both(&[("format", "csv"), ("csv.header", "true")], "a", b"host,port\na,1\n") {
        job.fails_with("correct the file or remove all its lines");
        job.write("a", "");
        job.ends_with(0..0);
    }
}

#[test]
fn a_file_is_refused_if_its_read_part_has_changed() {
    for mut job in Job::both(JSON, "a", (json(0..900) + "// exported today\n").as_bytes()) {
        job.fails_with("remove it from the file");
        // A row beyond the first 16 KiB is removed or added; the file is cut; logrotate's copytruncate empties it, and it grows again.
        for changed in
            [json(0..100) + &json(101..900), json(0..100) + &json(99..900), json(0..100), String::new(), json(900..1700)]
        {
            job.write("a", changed);
            job.fails_with("was replaced or changed after part of it was read");
        }

        job.write("a", json(0..900));
        let mut without_hash = job.checkpoint.clone();
        assert!(without_hash.get_mut(&0).unwrap().as_object_mut().unwrap().remove("decoded").is_some());
        assert_eq!(job.source().reopen(ONE_CORE, &without_hash).err().unwrap().code, Code::CorruptFile);
        job.ends_with(0..900);
    }
}

#[test]
fn a_sound_file_that_has_lost_unread_rows_is_refused_until_that_is_allowed() {
    // logrotate's copytruncate empties a file, which may grow again.
    for left in [0, 2] {
        for mut job in Job::both(JSON, "a", json(0..5).as_bytes()) {
            job.write("a", json(0..left));
            // A restart is no consent.
            for _ in 0..2 {
                job.fails_with("set 'source.allow-shorter-files' = 'true'");
            }
            job.options.push(("source.allow-shorter-files", "true"));
            job.ends_with(0..left);
        }
    }
}

#[test]
fn a_corrected_file_may_not_be_shortened_again() {
    for mut job in Job::both(JSON, "a", ("// exported today\n".to_owned() + &json(0..5000)).as_bytes()) {
        job.fails_with("remove it from the file");
        job.write("a", json(0..5000));
        let mut reader = job.source().reopen(ONE_CORE, &job.checkpoint).unwrap();
        assert_eq!(reader.poll(1, &mut Vec::new()).unwrap(), SourcePoll::More);
        job.take_checkpoint(&mut *reader);
        job.write("a", json(0..4000));
        job.fails_with("unread rows may be lost");
    }
}

#[test]
fn a_missing_file_is_skipped_only_when_an_empty_one_takes_its_place() {
    for mut job in Job::both(JSON, "a", json(0..2).as_bytes()) {
        fs::remove_file(job.dir.path().join("a")).unwrap();
        job.fails_with("An empty text file skips it");
        job.write("a", "");
        job.ends_with(0..0);
    }
}

#[test]
fn a_truncated_parquet_file_is_fetched_again() {
    let whole = parquet(0..30, 10);
    for mut job in Job::both(&[("format", "parquet")], "a", &whole[..whole.len() - 9]) {
        job.fails_with("invalid Parquet file");
        job.write("a", &whole);
        job.ends_with(0..30);
    }
}

#[test]
fn a_rewritten_parquet_file_is_read_whole_or_refused() {
    for mut job in Job::both(&[("format", "parquet")], "a", &parquet(0..30, 30)) {
        job.write("a", parquet(0..30, 10));
        job.ends_with(0..30);
    }

    for mut job in Job::both(&[("format", "parquet")], "a", &parquet(0..30, 15)) {
        job.write("a", parquet(0..30, 5));
        job.fails_with("some of its row groups may have been read");
        job.write("a", parquet(0..30, 15));
        job.ends_with(0..30);
    }
}

#[test]
fn a_position_of_0_1_counts_the_lines_of_a_short_record_as_that_release_did() {
    for mut job in Job::both(CSV, "a.csv", b"0,a,1\n7,\"b\nc\"\n1,d,1\n2,e,1\n") {
        // It had read one row, and rejected both lines of the next record.
        let split = job.checkpoint.values_mut().find(|entry| entry.get("rows").is_some()).unwrap();
        split["rows"] = 1.into();
        split["rejected"] = 2.into();
        job.ends_with(1..3);
    }
}
