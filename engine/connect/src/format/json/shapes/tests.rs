//! Compares reading by shape with the general path, on generated and damaged records.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};

use super::*;
use crate::connect::UPSERT_KEY;
use crate::connect::random::{RandomStream, below_wide};
use crate::format::columns::Decode;
use crate::format::debezium::DebeziumLines;
use crate::format::filter::{Condition, RowFilter};
use crate::format::json::{JsonLines, JsonOptions};
use crate::format::lines::{LineDecoder, LineFramer};
use crate::format::records::RecordDecoder;
use crate::format::{DebeziumOptions, Decoded, Decoder, Placeholder, record_field};

const RECORDS: usize = 200;
const RECORD_BYTES_MAX: usize = 1500;
const NAMES: [&str; 14] =
    ["k", "i", "b", "s", "t", "f", "r", "d", "w", "day", "ts", "at", "x", "an_unknown_name_that_is_longer_than_one_step"];
const ODD_VALUES: &str = r#"null nul true falsey 0 -0 - 01 -01 1. .5 1.0 1e2 1E-2 1e999 1e39 128 -129 2147483648 999.995 1000 0.001 -0.5 00.5 -.5 --1 1.2.3
    9223372036854775807 9223372036854775808 -9223372036854775808 1234567890123456 123456789012345678901234567890123456 0.12345678901234567
    "" "1" "1234" "1.5" "1.5x" "BNI=" "NaN" "2023-02-29" "2024-02-29Z" "2024-01-01T00:00:00Z" "\ud800" "\x" "\u0061" [] [1,"a"] {} {"k":1}
    "__debezium_unavailable_value" "{__debezium_unavailable_value}" "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#;
const SCHEMA: &str = r#"{"fields":[{"field":"d","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}},{"field":"day","name":"io.debezium.time.Date"},{"field":"ts","name":"io.debezium.time.Timestamp"},{"field":"at","name":"io.debezium.time.MicroTime"}]}"#;

struct Generator {
    random: RandomStream,
    drawn: u64,
    /// Lists of names.
    layouts: Vec<Vec<&'static str>>,
    has_schema: bool,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut new = Self { random: RandomStream::new(seed, 0), drawn: 0, layouts: Vec::new(), has_schema: false };
        new.layouts = (0..3).map(|_| NAMES.into_iter().filter(|name| *name == "k" || new.below(3) == 0).collect()).collect();
        new.layouts[2].reverse();
        new
    }

    fn below(&mut self, bound: usize) -> usize {
        self.drawn += 1;
        below_wide(self.random.word(self.drawn), bound as u64) as usize
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.below(among.len())]
    }

    fn number(&mut self, digits_max: usize) -> String {
        let bound = 10_usize.pow(self.below(digits_max + 1) as u32);
        format!("{}{}", self.pick(&["", "", "-"]), 1 + self.below(bound))
    }

    fn text(&mut self) -> String {
        let parts = ["a", "b", "}", r"\\", r"\\", r#"\""#, "é", r"\n", r"\ud83d\ude00"];
        let kinds = self.pick(&[3, 4, 6, 7, 9]);
        let length_max = self.pick(&[3, 16, 40, 200]);
        format!("\"{}\"", String::from_iter((0..self.below(length_max)).map(|_| self.pick(&parts[..kinds]))))
    }

    fn value(&mut self, name: &str) -> String {
        match name {
            _ if self.below(60) == 0 => self.pick(&Vec::from_iter(ODD_VALUES.split_whitespace())).to_owned(),
            "k" => self.number(18),
            _ if self.below(8) == 0 => "null".to_owned(),
            "i" => self.number(2),
            "b" => self.pick(&["true", "false"]).to_owned(),
            "d" if self.has_schema => self.pick(&["\"BNI=\"", "\"/w==\""]).to_owned(),
            "day" | "ts" | "at" if self.has_schema => self.below(3_000_000).to_string(),
            "f" | "r" | "d" | "x" => format!("{}.{}", self.number(2), self.below(150)),
            "w" => format!("\"{}.{}\"", self.number(14), self.below(1000)),
            "day" => format!("\"2024-02-1{}\"", self.below(10)),
            "ts" => format!("\"2024-02-01 10:00:00.{}\"", self.below(1000)),
            "at" => format!("\"10:00:0{}\"", self.below(10)),
            _ => self.text(),
        }
    }

    fn row(&mut self, layout: usize) -> String {
        let mut names = self.layouts[layout].clone();
        match self.below(100) {
            0 => names.push(self.pick(&["k", "K", "s", "schema"])),
            1 => drop(names.pop()),
            2 => return r#"{"k":1,"i":null,"s":null}"#.to_owned(),
            _ => {}
        }

        let blank = if layout == 1 { " " } else { "" };
        format!("{{{}}}", Vec::from_iter(names.iter().map(|name| format!("\"{name}\":{blank}{}", self.value(name)))).join(","))
    }

    fn change(&mut self) -> String {
        self.has_schema ^= self.below(100) == 0;
        let (mut op, has_old, has_new) = self.pick(&[("c", false, true), ("u", true, true), ("d", true, false)]);
        if self.below(20) == 0 {
            op = self.pick(&["c", "r", "u", "d", "t"]);
        }
        let [before, after] = [has_old, has_new].map(|has| if has { self.row(0) } else { "null".to_owned() });
        let change = format!(r#"{{"before":{before},"after":{after},"source":{{"lsn":[{}]}},"op":"{op}"}}"#, self.number(18));
        if self.has_schema { format!(r#"{{"schema":{SCHEMA},"payload":{change}}}"#) } else { change }
    }

    fn damaged(&mut self, record: String) -> Vec<u8> {
        let mut record = record.into_bytes();
        let at = self.below(record.len());
        match self.below(100) {
            0 => record.truncate(at),
            1..4 => record[at] = self.pick(b"\"\\,}0 e.\n\x01\xff\xc3"),
            4 => record.push(self.pick(b"\r }")),
            _ => {}
        }

        record
    }
}

fn fields() -> Vec<Field> {
    use DataType::*;
    let instant = Timestamp(TimeUnit::Microsecond, None);
    let time = Time64(TimeUnit::Microsecond);
    let types =
        [Int64, Int8, Boolean, Utf8View, Utf8View, Float64, Float32, Decimal128(5, 2), Decimal128(38, 3), Date32, instant, time];
    NAMES.into_iter().zip(types).map(|(name, data_type)| Field::new(name, data_type, name != "k")).collect()
}

fn schema(fields: impl IntoIterator<Item = Field>) -> SchemaRef {
    Arc::new(Schema::new(Vec::from_iter(fields)))
}

/// Counts the records that take the general path, which all do without `has_runs`.
struct Counted<'a, D> {
    inner: D,
    has_runs: bool,
    general: &'a mut usize,
}

impl<D: LineDecoder> LineDecoder for Counted<'_, D> {
    fn run(&mut self, run: &mut Run<'_>) {
        if self.has_runs {
            self.inner.run(run);
        }
    }

    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        *self.general += 1;
        self.inner.line(text, weights)
    }

    fn fields(&mut self) -> &mut FieldSet {
        self.inner.fields()
    }
}

fn decode(decoder: impl LineDecoder, records: &[Vec<u8>], is_file: bool) -> Decoded {
    let mut framer = LineFramer::new(decoder, RECORD_BYTES_MAX);
    if is_file {
        for block in records.join(&b'\n').chunks(30_000) {
            Decoder::push(&mut framer, block);
        }
        framer.end();
    } else {
        let input = records.concat();
        let mut end = 0;
        let mut at = 0;
        let spans = Vec::from_iter(records.iter().map(|record| {
            end += record.len();
            end - record.len()..end
        }));
        while at < records.len() {
            at += framer.push_run(at as u64, &input, &spans[at..]);
            RecordDecoder::push(&mut framer, at as u64, &records[at]);
            at += 1;
        }
    }

    let decoded = Decoder::finish(&mut framer).unwrap();
    for column in decoded.rows.columns() {
        column.to_data().validate_full().unwrap();
    }

    decoded
}

/// Returns how many records were read by their shape.
fn compare<D: LineDecoder>(make: impl Fn() -> D, records: &[Vec<u8>], seed: u64) -> usize {
    let [(all, expected), (left, actual)] = [false, true].map(|has_runs| {
        let mut general = 0;
        let decoded = decode(Counted { inner: make(), has_runs, general: &mut general }, records, seed.is_multiple_of(2));
        (general, decoded)
    });
    assert_eq!((&actual.rejected, &actual.lines), (&expected.rejected, &expected.lines), "seed {seed}");
    assert!((0..actual.lines.len()).all(|row| actual.weights.get(row) == expected.weights.get(row)), "seed {seed}");
    assert_eq!(actual.rows, expected.rows, "seed {seed}");

    all - left
}

fn json(built: &SchemaRef, options: JsonOptions) -> JsonLines {
    JsonLines::new(built, &schema(fields()), options).unwrap().of_no_file()
}

fn debezium(table: &SchemaRef) -> DebeziumLines {
    DebeziumLines::new(table, table, DebeziumOptions::default(), Placeholder::default()).unwrap()
}

#[track_caller]
fn assert_by_shape(actual: usize, least: usize) {
    assert!(actual >= least || Vector::detect().is_none(), "only {actual} records were read by their shape");
}

const SEEDS: usize = 60;

#[test]
fn json_is_read_as_by_the_general_path() {
    let by_shape = (0..SEEDS as u64).map(|seed| {
        let mut generator = Generator::new(seed);
        let raw = (seed % 5 == 0).then(|| Field::clone(&record_field(&Arc::new(Field::new("raw", DataType::Utf8View, true)))));
        let built = schema(fields().into_iter().filter(|_| generator.below(4) > 0 && seed > 1).chain(raw));
        let options = JsonOptions { fail_on_unknown_field: seed % 7 == 0, ..JsonOptions::default() };
        let records = Vec::from_iter((0..RECORDS).map(|at| {
            let row = generator.row(at % 3);
            generator.damaged(row)
        }));
        compare(|| json(&built, options), &records, seed)
    });
    assert_by_shape(by_shape.sum(), SEEDS * RECORDS * 2 / 3);
}

#[test]
fn debezium_json_is_read_as_by_the_general_path() {
    let by_shape = (0..SEEDS as u64).map(|seed| {
        let mut generator = Generator::new(seed);
        let mut fields = fields();
        fields[0].metadata_mut().extend((seed % 3 == 0).then(|| (UPSERT_KEY.to_owned(), String::new())));
        let records = Vec::from_iter((0..RECORDS).map(|_| {
            let change = generator.change();
            generator.damaged(change)
        }));
        compare(|| debezium(&schema(fields.clone())), &records, seed)
    });
    assert_by_shape(by_shape.sum(), SEEDS * RECORDS / 2);
}

#[test]
fn each_odd_value_is_read_as_by_the_general_path_in_each_column() {
    let mut generator = Generator::new(0);
    let table = schema(fields());
    for name in NAMES {
        let values = ODD_VALUES.split_whitespace().flat_map(|odd| [generator.value(name), odd.to_owned()]);
        let rows =
            Vec::from_iter(values.map(|value| format!(r#"{{"{name}":{value}{}}}"#, if name == "k" { "" } else { r#","k":1"# })));
        let records =
            |wrap: fn(&String) -> String| Vec::from_iter(rows.iter().chain(&rows[..20]).map(|row| wrap(row).into_bytes()));
        assert_by_shape(compare(|| json(&table, JsonOptions::default()), &records(String::clone), 0), 30);
        compare(|| debezium(&table), &records(|row| format!(r#"{{"after":{row},"op":"c"}}"#)), 0);
    }
}

#[test]
fn inserts_that_were_read_by_shape_reveal_a_partial_old_row() {
    let mut records = Vec::from_iter((1..100).map(|k| format!(r#"{{"after":{{"k":{k},"i":5}},"op":"c"}}"#).into_bytes()));
    records.insert(60, br#"{"before":{"k":50,"i":0},"op":"d"}"#.to_vec());
    let table = schema(fields().into_iter().take(2));
    assert_by_shape(compare(|| debezium(&table), &records, 0), 80);
    assert_eq!(decode(debezium(&table), &records, true).rejected.len(), 1);
}

#[test]
fn shapes_pause_while_records_have_none() {
    let names = (0..100).chain(std::iter::repeat_n(0, PAUSE_RECORDS + 100));
    let records = Vec::from_iter(names.map(|name| format!(r#"{{"{name}":1}}"#).into_bytes()));
    let by_shape = compare(|| json(&schema([]), JsonOptions::default()), &records, 1);
    assert_by_shape(by_shape, 100);
    assert!(by_shape < 200);
}

#[test]
fn a_filter_leaves_out_only_the_texts_of_rows_that_fail_it() {
    let members = [r#""i":1,"s":"b""#, r#""i":2,"s":"b""#, r#""i":null,"s":null"#, r#""i":1,"s":"a""#, r#""i":1,"s":"\u0061""#];
    let records =
        Vec::from_iter(members.iter().cycle().take(200).map(|some| format!(r#"{{"t":"text","k":1,{some}}}"#).into_bytes()));
    let any = Condition::Any(vec![Condition::Within("i".into(), 2..=i64::MAX), Condition::Equals("s".into(), "a".into())]);
    let mut decoder = json(&schema(fields()), JsonOptions::default());
    decoder
        .fields()
        .set_filter(&RowFilter::new(Condition::All(vec![any, Condition::Within("offset".into(), 0..=0)]), vec!["t".into()]));

    let rows = decode(decoder, &records, true).rows;
    let texts = |name: &str| Vec::from_iter(rows[name].as_string_view().iter().skip(100).take(5).flatten());
    let skipped = if Vector::detect().is_some() { "" } else { "text" };
    assert_eq!((rows.num_rows(), texts("s")), (200, vec!["b", "b", "a", "a"]));
    assert_eq!(texts("t"), [skipped, "text", skipped, "text", "text"]);
}
