//! Tests of standard and real-world CSV.
#![allow(clippy::unwrap_used, reason = "tests")]
use std::sync::Arc;

use arrow::array::{AsArray, Int32Array, RecordBatch, StringViewArray};
use arrow::datatypes::{DataType, Field, Int32Type, Schema};
use proptest::prelude::*;

use super::*;
use crate::format::Encoder;

fn options() -> CsvOptions {
    CsvOptions { delimiter: b',', quote: b'"', header: false, null_literal: None }
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("i", DataType::Int32, true), Field::new("s", DataType::Utf8View, true)]))
}

fn decode(schema: &SchemaRef, options: CsvOptions, input: &[u8], cuts: &[usize]) -> Decoded {
    let mut decoder = CsvDecoder::new(schema, schema, options, 200).unwrap();
    decoder.begin("t.csv");

    let mut start = 0;
    for cut in cuts {
        let cut = (*cut).clamp(start, input.len());
        decoder.push(&input[start..cut]);
        start = cut;
    }

    decoder.push(&input[start..]);
    decoder.end();
    decoder.finish().unwrap()
}

fn rows(decoded: &Decoded) -> Vec<(Option<i32>, Option<String>)> {
    let i = decoded.rows.column(0).as_primitive::<Int32Type>();
    let s = decoded.rows.column(1).as_string_view();
    i.iter().zip(s.iter()).map(|(i, s)| (i, s.map(str::to_owned))).collect()
}

#[test]
fn the_text_of_a_record_is_kept_beside_the_columns_that_are_needed() {
    let text: FieldRef = Arc::new(Field::new("__record", DataType::Utf8View, true));
    let needed = Arc::new(Schema::new(vec![Arc::new(schema().field(0).clone()), crate::format::record_field(&text)]));
    let mut decoder = CsvDecoder::new(&needed, &schema(), options(), 200).unwrap();
    decoder.begin("t.csv");
    decoder.push(b"1,\"a,\nb\"\r\nx,c\n3,d");
    decoder.end();

    let decoded = decoder.finish().unwrap();
    let texts: Vec<_> = decoded.rows.column(1).as_string_view().iter().flatten().collect();
    assert_eq!((texts, decoded.rejected.len()), (vec!["1,\"a,\nb\"", "3,d"], 1));

    let json = decode(&schema(), options(), b"{\"i\":1,\"s\":\"a\"}\n", &[]);
    assert!(json.rejected[0].message.contains("'format' = 'json'"), "{}", json.rejected[0].message);
}

#[test]
fn a_stray_quote_costs_its_line_only() {
    let input = b"1,a\n2,\"b\n3,c\n4,\"d\"x\n5,\"e,\n\"\"\"\n6\n7,g,h\nx,i\n99999999999,j\n,\n8,\xFF\n9,k";
    for cuts in [vec![], (0..input.len()).collect::<Vec<_>>(), vec![9, 20]] {
        let decoded = decode(&schema(), options(), input, &cuts);
        let text = |s: &str| Some(s.to_owned());
        let wanted = [
            (Some(1), text("a")),
            (Some(3), text("c")),
            (Some(5), text("e,\n\"")),
            (Some(6), None),
            (None, text("")),
            (Some(9), text("k")),
        ];
        assert_eq!(rows(&decoded), wanted);
        assert_eq!(decoded.lines, [1, 3, 5, 7, 11, 13]);
        let bad: Vec<_> = decoded.rejected.iter().map(|r| (r.code, r.position.unwrap())).collect();

        use Code::{BadRecord, BadUtf8, ExtraField, FieldRange, FieldType};

        assert_eq!(bad, [(BadRecord, 2), (BadRecord, 4), (ExtraField, 8), (FieldType, 9), (FieldRange, 10), (BadUtf8, 12)]);
    }
}

#[test]
fn a_line_inside_a_quoted_cell_becomes_a_row_only_between_stray_quotes() {
    let mut fields = schema().fields().to_vec();
    fields.push(Arc::new(Field::new("note", DataType::Utf8View, true)));

    let schema = Arc::new(Schema::new(fields));
    for (record, expected, rejected) in [
        ("1,\"two\nlines\"", vec![1, 9], 0),
        ("1,\"a\n2,b,c\nd\"", vec![9], 1),
        ("1,\"a\n2,b,c\"", vec![9], 1),
        ("1,\"a\n2,b,c\nd\",e,f", vec![9], 1),
        ("1,\"a,x\r\n\r\n2,b,c\r\n3,d,12\"", vec![2, 3, 9], 1),
    ] {
        let input = format!("{record}\n9,y,z\n");
        let decoded = decode(&schema, options(), input.as_bytes(), &[]);
        let ids: Vec<_> = rows(&decoded).into_iter().filter_map(|(id, _)| id).collect();
        assert_eq!((ids, decoded.rejected.len()), (expected, rejected), "{record}");
        assert_eq!(decoded.lines.last(), Some(&(input.lines().count() as i64)));
    }
}

#[test]
fn headers_name_columns_in_each_file() {
    let options = CsvOptions { header: true, ..options() };
    let decoded = decode(&schema(), options, b"S,other,I\r\na,x,1\r\nb,y,2", &[1, 2, 3]);
    assert_eq!(rows(&decoded), [(Some(1), Some("a".into())), (Some(2), Some("b".into()))]);
    assert!(decoded.rejected.is_empty());
}

#[test]
fn a_header_without_any_column_of_the_table_makes_every_record_bad() {
    let options = CsvOptions { header: true, ..options() };
    let decoded = decode(&schema(), options.clone(), b"1,x\n2,y\n", &[]);
    assert_eq!(rows(&decoded), []);
    let told: Vec<_> = decoded.rejected.iter().map(|r| (r.code, r.position.unwrap(), r.raw.as_str())).collect();
    assert_eq!(told, [(Code::MissingField, 1, "1,x"), (Code::MissingField, 2, "2,y")]);
    let partly = decode(&schema(), options, b"i,z\n1,x\n", &[]);
    assert_eq!(rows(&partly), [(Some(1), None)], "a column that the file has not is NULL");
}

#[test]
fn a_header_that_names_a_column_twice_makes_every_record_bad() {
    let options = CsvOptions { header: true, ..options() };
    for header in ["i,i,s", "I,s,I", "s,i,s"] {
        let decoded = decode(&schema(), options.clone(), format!("{header}\n1,2,a\n3,4,b\n").as_bytes(), &[]);
        assert_eq!(rows(&decoded), [], "{header}");
        let told: Vec<_> = decoded.rejected.iter().map(|r| (r.code, r.position.unwrap())).collect();
        assert_eq!(told, [(Code::BadRecord, 1), (Code::BadRecord, 2), (Code::BadRecord, 3)], "{header}");
        assert!(decoded.rejected[0].message.contains("twice"), "{:?}", decoded.rejected);
    }

    let others = decode(&schema(), options.clone(), b"i,x,x\n1,2,a\n", &[]);
    assert_eq!(rows(&others), [(Some(1), None)], "what the table has not is nobody's");

    // The plan reads one column only, and the other one occurs twice.
    let narrow = Arc::new(schema().project(&[0]).unwrap());
    let mut decoder = CsvDecoder::new(&narrow, &schema(), options, 200).unwrap();
    decoder.begin("t.csv");
    decoder.push(b"i,s,s\n1,a,b\n");
    decoder.end();

    let decoded = decoder.finish().unwrap();
    assert_eq!((decoded.rows.num_rows(), decoded.rejected.len()), (0, 2));

    decoder.begin("fine.csv");
    decoder.push(b"i,s\n1,a\n");
    decoder.end();
    assert_eq!(decoder.finish().unwrap().rows.num_rows(), 1, "the next file has a header of its own");
}

#[test]
fn a_record_that_is_cut_off_is_no_row() {
    let mut decoder = CsvDecoder::new(&schema(), &schema(), options(), 100).unwrap();
    decoder.begin("f");
    decoder.push(b"1,a\n2,bcd");
    decoder.break_off(Code::CorruptFile, "it ends".into());

    let decoded = decoder.finish().unwrap();
    assert_eq!(rows(&decoded), [(Some(1), Some("a".into()))]);
    assert_eq!((decoded.rejected[0].position, decoded.rejected[0].raw.as_str()), (Some(2), "2,bcd"));

    decoder.begin("g");
    decoder.push(b"3,c\n");
    decoder.end();
    assert_eq!(rows(&decoder.finish().unwrap()), [(Some(3), Some("c".into()))]);

    // A header that lacks a column is looked for further down, too.
    let mut decoder = CsvDecoder::new(&schema(), &schema(), CsvOptions { header: true, ..options() }, 100).unwrap();
    decoder.begin("h");
    decoder.push(b"i,x\n1,a\n2,bcd");
    decoder.break_off(Code::CorruptFile, "it ends".into());

    let decoded = decoder.finish().unwrap();
    assert_eq!((shown(&decoded).as_str(), decoded.rejected[0].position), ("(1, NULL)", Some(3)));
}

#[test]
fn long_records_are_refused_and_the_next_is_read() {
    let long = "x".repeat(500);
    let input = format!("1,{long}\n2,b\n3,\"{long}\n4,d\n5,{long}");
    for cuts in [vec![], (0..input.len()).collect::<Vec<_>>(), vec![100, 300, 700]] {
        let decoded = decode(&schema(), options(), input.as_bytes(), &cuts);
        assert_eq!(rows(&decoded), [(Some(2), Some("b".into())), (Some(4), Some("d".into()))]);
        assert_eq!(decoded.rejected.iter().map(|r| r.position.unwrap()).collect::<Vec<_>>(), [1, 3, 5]);
    }
}

fn reading(header: bool, input: &str) -> Decoded {
    decode(&schema(), CsvOptions { header, ..options() }, input.as_bytes(), &[])
}

/// `(1, a), (2, NULL)`
fn shown(decoded: &Decoded) -> String {
    let number = |i: Option<i32>| i.map_or("NULL".to_owned(), |i| i.to_string());
    let each = rows(decoded).into_iter().map(|(i, s)| format!("({}, {})", number(i), s.unwrap_or("NULL".to_owned())));
    each.collect::<Vec<_>>().join(", ")
}

#[test]
fn sheets_and_reports_give_the_rows_of_a_clean_file() {
    for (what, header, input) in [
        ("a title and an empty row", true, "Parcels by city\nmade on 2024-05-01\n\n;;\ni,s\n1,a\n2,b\n"),
        ("a title with a stray quote", true, "Parcels \"by\" city\n\"open\ni,s\n1,a\n2,b\n"),
        ("a title that is called like a column", true, "s\nI,2024-05-01\n\ni,s\n1,a\n2,b\n"),
        ("semicolons", true, "i;s\n1;a\n2;b\n"),
        ("tabs under a title", true, "Parcels, by city\ni\ts\n1\ta\n2\tb\n"),
        ("a line for Excel", true, "sep=;\r\ni;s\r\n1;a\r\n2;b\r\n"),
        ("a line for Excel and no header", false, "sep=|\n1|a\n2|b\n"),
        ("an empty column", true, "i,s,\n1,a,\n2,b,\n"),
        ("an empty column without header", false, "1,a,\n2,b,,,\n"),
        ("empty rows below", false, "1,a\n2,b\n,\n,\n"),
        ("a blank line of blanks", false, "1,a\n   \n2,b\n  "),
        ("blanks behind delimiters", true, "i, s\n1, a\n2,  b\n"),
        ("quotes everywhere", true, "\"i\" , \"s\"\n\"1\",\"a\"\n\"2\", \"b\" \n"),
        ("other names", true, "#I, S \n1,a\n2,b\n"),
    ] {
        let decoded = reading(header, input);
        assert_eq!((shown(&decoded).as_str(), &decoded.rejected[..]), ("(1, a), (2, b)", &[][..]), "{what}");
    }
}

#[test]
fn missing_and_empty_cells_are_null() {
    for (input, wanted) in [
        ("1,a\n2\n", "(1, a), (2, NULL)"),
        ("\"\",a\n,b\n", "(NULL, a), (NULL, b)"),
        ("1,a\n,\n3,c\n", "(1, a), (NULL, ), (3, c)"),
    ] {
        let decoded = reading(false, input);
        assert_eq!((shown(&decoded).as_str(), decoded.rejected.len()), (wanted, 0), "{input}");
    }

    let decoded = reading(false, "1,a\n\n,\n3,c\n,\n");
    assert_eq!(decoded.lines, [1, 3, 4]);
}

#[test]
fn what_is_no_record_is_refused_with_its_cause() {
    for (header, input, line, cause) in [
        (false, "1;a\n", 1, "set 'csv.field-delimiter' = ';'"),
        (false, "1,a\n2 rows\n", 2, "a title, a total or a note"),
        (false, "1,a\nTotal,\n", 2, "if the line is a title or a total"),
        (false, "1,2,5\n", 1, "must be quoted"),
        (false, "1,\"a \\\"b\\\" c\"\n", 1, "is doubled"),
        (true, "x,y\n", 1, "names the table's columns, which are i, s"),
        (true, "i,2024\nby,Ann\n\ni,s\n1,a\n", 1, "lines 1 and 4 of the file may both be its header"),
    ] {
        let decoded = reading(header, input);
        let bad = &decoded.rejected[0];
        assert!(bad.position == Some(line) && bad.message.contains(cause), "{input}: {bad:?}");
    }

    // The totals line is rejected even if only `s` is read.
    let narrow = Arc::new(schema().project(&[1]).unwrap());
    let wide = Arc::new(Schema::new([&schema().fields()[..], &[Arc::new(Field::new("n", DataType::Int32, true))]].concat()));
    let mut decoder = CsvDecoder::new(&narrow, &wide, options(), 200).unwrap();
    decoder.begin("t.csv");
    decoder.push(b"1,a,1\n2,b,\nx,c,3\nTotal,,4\n");
    decoder.end();

    let decoded = decoder.finish().unwrap();
    assert_eq!((decoded.lines.as_slice(), decoded.rejected[0].position), (&[1, 2, 3][..], Some(4)));
}

#[test]
fn flinks_options_say_what_is_read() {
    let read = |reading: CsvReading, input: &str| {
        let mut decoder = CsvDecoder::new(&schema(), &schema(), options(), 200).unwrap().reading(reading);
        decoder.begin("t.csv");
        decoder.push(input.as_bytes());
        decoder.end();
        let decoded = decoder.finish().unwrap();
        (shown(&decoded), decoded.rejected.len())
    };

    let plain = CsvReading::default();
    for (reading, input, wanted, bad) in [
        (CsvReading { refuses_trailing_comma: true, ..plain }, "1,a,\n2,b\n", "(2, b)", 1),
        (CsvReading { fails_on_missing: Some(true), ..plain }, "1\n2,b\n", "(2, b)", 1),
        (CsvReading { ignores_extra: true, ..plain }, "1,a,x\n2,b\n", "(1, a), (2, b)", 0),
        (CsvReading { trims: true, ..plain }, "1, a \n2,\" b\"\n", "(1, a), (2,  b)", 0),
        (CsvReading { empty_is_null: true, ..plain }, "1,\n2,\"\"\n", "(1, NULL), (2, NULL)", 0),
        (CsvReading { ignores_first: true, ..plain }, "x,y\n2,b\n", "(2, b)", 0),
        (CsvReading { skip_lines: 2, ..plain }, "\"x\n\n2,b\n", "(2, b)", 0),
        (CsvReading { skip_lines: 9, ..plain }, "1,a\n2,b", "", 0),
        (CsvReading { ignores_first: true, ignores_repeated_header: true, ..plain }, "x,y\n2,b\nx,y\n", "(2, b)", 0),
        (CsvReading { allows_comments: true, ..plain }, "# one\n1,a\n#two", "(1, a)", 0),
    ] {
        assert_eq!(read(reading, input), (wanted.to_owned(), bad), "{reading:?}");
    }
}

#[test]
fn rows_of_nulls_come_back() {
    let one = Arc::new(schema().project(&[0]).unwrap());
    let numbers: Int32Array = [Some(1), None, Some(3), None].into_iter().collect();
    let texts: StringViewArray = [None::<&str>; 4].into_iter().collect();
    let whole = RecordBatch::try_new(schema(), vec![Arc::new(numbers), Arc::new(texts)]).unwrap();
    for schema in [one, schema()] {
        let batch = whole.project(&(0..schema.fields().len()).collect::<Vec<_>>()).unwrap();
        let mut bytes = Vec::new();
        CsvEncoder::new(&schema, options()).unwrap().encode(&batch, None, &mut bytes).unwrap();
        let decoded = decode(&schema, options(), &bytes, &[]);
        assert_eq!((decoded.rows.column(0), decoded.rejected.len()), (batch.column(0), 0), "{}", String::from_utf8_lossy(&bytes));
    }
}

proptest! {
    #[test]
    fn what_is_written_reads_back(
        values in prop::collection::vec((any::<Option<i32>>(), "[a,\"\\r\\n é]{0,8}"), 1..20),
        header: bool,
        semicolon: bool,
        cuts in prop::collection::vec(0usize..300, 0..5),
    ) {
        let options = CsvOptions { header, delimiter: if semicolon { b';' } else { b',' }, null_literal: Some("NULL".into()), ..options() };
        let batch = RecordBatch::try_new(schema(), vec![
            Arc::new(values.iter().map(|v| v.0).collect::<Int32Array>()),
            Arc::new(values.iter().map(|v| Some(v.1.as_str())).collect::<StringViewArray>()),
        ]).unwrap();
        let mut encoder = CsvEncoder::new(&schema(), options.clone()).unwrap();
        let mut bytes = Vec::new();
        encoder.start(&mut bytes);
        encoder.encode(&batch, None, &mut bytes).unwrap();

        let mut cuts = cuts;
        cuts.sort_unstable();

        let decoded = decode(&schema(), options, &bytes, &cuts);
        prop_assert!(decoded.rejected.is_empty(), "{:?}", decoded.rejected);
        prop_assert_eq!(decoded.rows, batch);
    }

    #[test]
    fn any_bytes_are_read_the_same_however_they_are_cut(
        input in prop::collection::vec(
            prop_oneof![Just(b'"'), Just(b','), Just(b'\n'), Just(b'\r'), Just(b'1'), Just(b' '), Just(b'i'), any::<u8>()], 0..600
        ),
        cuts in prop::collection::vec(0usize..600, 0..8),
        header: bool,
    ) {
        let mut cuts = cuts;
        cuts.sort_unstable();

        let options = CsvOptions { header, ..options() };
        let whole = decode(&schema(), options.clone(), &input, &[]);
        let cut = decode(&schema(), options, &input, &cuts);
        prop_assert_eq!(&whole.rows, &cut.rows);
        prop_assert_eq!(&whole.lines, &cut.lines);

        let places = |d: &Decoded| d.rejected.iter().map(|r| (r.code, r.position, r.message.clone())).collect::<Vec<_>>();
        prop_assert_eq!(places(&whole), places(&cut));
    }
}

#[test]
fn a_column_that_the_header_lacks_is_reported() {
    let mut decoder = CsvDecoder::new(&schema(), &schema(), CsvOptions { header: true, ..options() }, 200).unwrap();
    for (input, missing) in [("s,i\na,1\n", vec![]), ("i,t\n1,a\n", vec![1])] {
        decoder.begin("t.csv");
        decoder.push(input.as_bytes());
        decoder.end();
        assert_eq!(Vec::from_iter(decoder.warned.clone()), missing);
    }
}

/// Lines of about five cells, most of them well-formed.
fn untidy_lines() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let cell = prop_oneof![
        12 => "[0-9]{1,4}".prop_map(String::into_bytes),
        4 => "|Total| |[aé ]{0,80}|\"([1,\r\n]|\"\"){0,9}\"".prop_map(String::into_bytes),
        1 => prop::collection::vec(prop::sample::select(&b"1\" ,;#\r\xff"[..]), 0..5),
    ];
    let cells = prop_oneof![4 => prop::collection::vec(cell.clone(), 5), 1 => prop::collection::vec(cell, 0..8)];
    let line = prop_oneof![15 => cells.prop_map(|cells| cells.join(&b',')), 1 => Just(b",,,,".to_vec())];
    prop::collection::vec((line, "\r?\n").prop_map(|(line, end)| [line, end.into_bytes()].concat()), 0..25)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn the_vector_path_gives_the_rows_and_errors_of_the_scalar_path(
        lines in untidy_lines(),
        needed in prop::sample::subsequence(vec![0, 1, 2, 3, 4], 0..4),
        block_bytes in 50..600usize,
        is_file: bool,
        fails_on_missing: Option<bool>,
        [refuses_trailing_comma, ignores_extra, allows_comments] in any::<[bool; 3]>(),
    ) {
        let types = [DataType::Int32, DataType::Utf8View, DataType::Int32, DataType::Utf8View, DataType::Utf8View];
        let fields = types.into_iter().enumerate().map(|(at, data_type)| Field::new(format!("c{at}"), data_type, true));
        let declared = Arc::new(Schema::new(Vec::from_iter(fields)));
        let schema = Arc::new(declared.project(&needed).unwrap());
        let reading = CsvReading { refuses_trailing_comma, fails_on_missing, ignores_extra, allows_comments, ..CsvReading::default() };

        let [vector, scalar] = [Some(Box::default()), None].map(|indexer| {
            let mut decoder = CsvDecoder { indexer, ..CsvDecoder::new(&schema, &declared, options(), 200).unwrap().reading(reading) };
            if is_file {
                decoder.begin("t.csv");
                for block in lines.concat().chunks(block_bytes) {
                    decoder.push(block);
                }
                decoder.end();
            } else {
                for (at, line) in (0..).zip(&lines) {
                    crate::format::records::RecordDecoder::push(&mut decoder, at, line);
                }
            }

            let decoded = decoder.finish().unwrap();
            (decoded.rows, decoded.lines, format!("{:?}", decoded.rejected))
        });
        prop_assert_eq!(vector, scalar);
    }
}
