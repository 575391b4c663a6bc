//! The `filesystem` connector on a real S3-compatible server. Input is uploaded with curl, and output is read from the server's disk.

mod clouds;
mod options;
pub(super) mod proxy;
mod reading;
mod recovery;
mod writing;

use std::fs;
use std::io::Write as _;
use std::ops::Range;
use std::process::Command;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;

use self::proxy::{Fault, Proxy};
use super::FAST_CHECKPOINTS;
use crate::object_stores::{Service, start_s3};
use crate::savepoints::{Running, Site, files_in};

const RESUMABLE: &str = "--cores 1 --checkpoint-dir checkpoints";
const WATCHED: &str = ", 'source.monitor-interval' = '100 ms'";

struct Bucket {
    server: Service,
    endpoint: String,
    site: Site,
}

impl Bucket {
    fn start() -> Option<Self> {
        let (server, environment) = start_s3()?;
        let mut site = Site::new();
        site.environment = environment;
        Some(Self { server, endpoint: site.environment[0].1.clone(), site })
    }

    fn put(&self, key: &str, content: impl AsRef<[u8]>) {
        put(&self.endpoint, key, content.as_ref());
    }

    fn run(&self, sql: &str, flags: &str) -> Running {
        fs::write(self.site.path("job.sql"), format!("{FAST_CHECKPOINTS} {sql}")).unwrap();
        self.site.start(&format!("run job.sql {flags}"))
    }

    fn start_query(&self, sql: &str) -> Running {
        // Arguments are split at spaces.
        self.site.start(&format!("query {} -o answer.csv --overwrite", sql.replace(' ', "\t")))
    }

    #[track_caller]
    fn query(&self, sql: &str) -> Vec<String> {
        self.start_query(sql).succeeds();
        fs::read_to_string(self.site.path("answer.csv")).unwrap().lines().skip(1).map(str::to_owned).collect()
    }

    /// The sorted numbers in the first column of the CSV objects below `out`.
    fn output(&self) -> Vec<i64> {
        let mut ids = Vec::from_iter(rows(&self.server).iter().map(|row| row.split(',').next().unwrap().parse().unwrap()));
        ids.sort_unstable();
        ids
    }

    /// Sends all further requests of jobs through a proxy.
    fn disturb(&mut self, fault: impl Fn(&str) -> Option<Fault> + Send + Sync + 'static) -> Proxy {
        let proxy = Proxy::start(&self.endpoint, fault);
        self.site.environment[0].1 = proxy.endpoint();
        proxy
    }
}

/// `key` is percent-encoded, and may have a range such as `[1-9]`.
fn put(endpoint: &str, key: &str, content: &[u8]) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    let mut curl = Command::new("curl");
    curl.args("-fsS --noproxy * -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u tiderace:tiderace-secret".split(' '));
    curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-H", "Content-Type: application/octet-stream", "--data-binary"]);
    let done = curl.args([format!("@{}", file.path().display()), format!("{endpoint}/tiderace/{key}")]).output().unwrap();
    assert!(done.status.success(), "{key}: {}", String::from_utf8_lossy(&done.stderr));
}

/// The sorted lines of the CSV objects below `out`, each followed by the name of its folder.
fn rows(server: &Service) -> Vec<String> {
    let mut rows = Vec::new();
    for file in files_in(&server.objects("out")).iter().filter(|file| file.extension().is_some_and(|end| end == "csv")) {
        let folder = file.parent().unwrap().file_name().unwrap().display();
        // The server removes a file before it replaces it.
        rows.extend(fs::read_to_string(file).unwrap_or_default().lines().map(|line| format!("{line},{folder}")));
    }
    rows.sort_unstable();
    rows
}

fn table(definition: &str, path: &str, format: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {definition} WITH (connector = 'filesystem', path = 's3://tiderace/{path}', format = '{format}'{more});"
    )
}

/// Copies the IDs of `in` to `out`.
fn copy_job(format: &str, more: &str) -> String {
    let tables = table("i (id BIGINT, pad STRING)", "in", format, more) + &table("o (id BIGINT)", "out", "csv", "");
    tables + "INSERT INTO o SELECT id FROM i WHERE pad <> '';"
}

/// Rows of about 100 bytes.
fn csv(ids: Range<i64>) -> Vec<u8> {
    ids.map(|id| format!("{id},{id:0100}\n")).collect::<String>().into()
}

/// As large as its content, so that it takes several requests.
fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

/// The rows of [`csv`], uncompressed, in row groups of 15 000.
fn parquet(ids: Range<i64>) -> Vec<u8> {
    let pad: ArrayRef = Arc::new(StringArray::from_iter_values(ids.clone().map(|id| format!("{id:0100}"))));
    let batch =
        RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from_iter_values(ids)) as ArrayRef), ("pad", pad)]).unwrap();
    let properties = WriterProperties::builder().set_max_row_group_row_count(Some(15_000)).set_dictionary_enabled(false);
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties.build())).unwrap();
    writer.write(&batch).unwrap();
    writer.into_inner().unwrap()
}
