//! `tests/data/cases.jsonl`; `make_cases.py` beside it describes the cases.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde_json::Value;
use tiderace_engine::connect::Connectors;
use tiderace_engine::format::{Format, FormatKind, JsonOptions};

#[derive(Deserialize)]
pub struct Case {
    pub name: String,
    pub format: String,
    pub columns: String,
    pub options: BTreeMap<String, String>,
    pub schemas: Vec<Value>,
    records: Vec<(Option<usize>, String, Value)>,
    pub writes: bool,
}

pub fn cases() -> Vec<Case> {
    std::fs::read_to_string("tests/data/cases.jsonl").unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

impl Case {
    /// A table without records or schemas.
    pub fn new(format: &str, columns: &str, options: &[(&str, &str)]) -> Self {
        let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Self {
            name: String::new(),
            format: format.to_owned(),
            columns: columns.to_owned(),
            options,
            schemas: Vec::new(),
            records: Vec::new(),
            writes: false,
        }
    }

    pub fn options(&self, url: &str) -> Vec<(String, String)> {
        let url = (!self.schemas.is_empty()).then(|| ("url".to_owned(), url.to_owned()));
        self.options.clone().into_iter().chain(url).map(|(key, value)| (format!("{}.{key}", self.format), value)).collect()
    }

    /// `id` returns each schema's registry id.
    pub fn records(&self, id: impl Fn(usize) -> u32) -> Vec<Vec<u8>> {
        let frame = |schema: Option<usize>| schema.map(|at| [&[0][..], &id(at).to_be_bytes()].concat()).unwrap_or_default();
        self.records.iter().map(|(schema, data, _)| [frame(*schema), BASE64_STANDARD.decode(data).unwrap()].concat()).collect()
    }

    /// For each record its weighted rows, or a code.
    pub fn expected(&self) -> Vec<Value> {
        self.records.iter().map(|(.., expected)| expected.clone()).collect()
    }
}

pub fn connectors() -> Connectors {
    tiderace_schemas::register(tiderace_kafka::register(Connectors::default()))
}

pub fn json(rows: &RecordBatch) -> Vec<Value> {
    let kind = FormatKind::Json(JsonOptions { ignore_null_fields: true, ..JsonOptions::default() });
    let mut text = Vec::new();
    Format { kind, record_bytes_max: 0 }.encoder(&rows.schema()).unwrap().encode(rows, None, &mut text).unwrap();
    serde_json::Deserializer::from_slice(&text).into_iter().map(Result::unwrap).collect()
}

#[track_caller]
pub fn until(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(300), "timed out waiting for a condition");
        std::thread::sleep(Duration::from_millis(5));
    }
}
