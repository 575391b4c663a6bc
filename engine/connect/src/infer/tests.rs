#![allow(clippy::unwrap_used, reason = "tests")]
use std::fs;

use super::*;

/// The columns of a file with that name and content, and the options that were found.
fn found(name: &str, content: impl AsRef<[u8]>) -> (String, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    fs::write(&path, content).unwrap();
    let table = find(path.to_str().unwrap(), &Given::default()).unwrap();
    told(&table)
}

fn told(table: &FoundTable) -> (String, String) {
    let columns: Vec<String> = table.columns.iter().map(|column| format!("{} {}", quoted(&column.name), column.kind)).collect();
    let options: Vec<String> = table.options.iter().map(|(key, value)| format!("{key}={value}")).collect();
    (columns.join(", "), format!("{} {}", table.format.unwrap(), options.join(" ")).trim().to_owned())
}

fn assert_found(name: &str, content: impl AsRef<[u8]>, columns: &str, options: &str) {
    assert_eq!(found(name, content), (columns.to_owned(), options.to_owned()), "{name}");
}

#[test]
fn a_csv_file_tells_its_header_delimiter_and_types() {
    assert_found(
        "a.csv",
        "id,city,weight\n1,Oslo,2.5\n2,,3\n",
        "id BIGINT, city STRING, weight DOUBLE",
        "csv csv.header=true csv.null-literal=",
    );

    assert_found("a.csv", "1,Oslo,2.5\n2,Rome,3\n", "column1 BIGINT, column2 STRING, column3 DOUBLE", "csv csv.null-literal=");
    assert_found(
        "a.csv",
        "Datum;PLZ;Betrag\n31.12.2025;01067;1.234,50\n01.02.2025;80331;7\n",
        "Datum STRING, PLZ STRING, Betrag STRING",
        "csv csv.field-delimiter=; csv.header=true csv.null-literal=",
    );

    assert_found(
        "a.tsv",
        "a\tb\n1\ttrue\n",
        "a BIGINT, b BOOLEAN",
        "csv csv.field-delimiter=\\t csv.header=true csv.null-literal=",
    );

    assert_found(
        "a.csv",
        "Parcels by city;;\nmade on 2024-05-01;;\n\nID;Order City;Weight\n1;Oslo;2.5\n",
        "ID BIGINT, \"Order City\" STRING, Weight DOUBLE",
        "csv csv.field-delimiter=; csv.header=true csv.null-literal=",
    );

    // As pandas writes the number of a row.
    assert_found("a.csv", ",x\n0,5\n1,6\n", "column1 BIGINT, x BIGINT", "csv csv.header=true csv.null-literal=");
    assert_found("a.csv", "x,x\n1,a\n", "x BIGINT, x_1 STRING", "csv csv.ignore-first-line=true csv.null-literal=");

    assert_found(
        "a.csv",
        "n,country\n1,DE\nNULL,FR\n",
        "n BIGINT, country STRING",
        "csv csv.header=true csv.null-literal=NULL csv.empty-string-as-null=true",
    );

    // Here NA is Namibia.
    assert_found("a.csv", "n,country\n1,NA\nNA,FR\n", "n STRING, country STRING", "csv csv.header=true csv.null-literal=");
}

#[test]
fn where_all_is_text_the_first_line_is_the_header_unless_it_looks_like_a_record() {
    assert_found("a.csv", "city,country\nOslo,Norway\n", "city STRING, country STRING", "csv csv.header=true csv.null-literal=");
    assert_found("a.csv", "Oslo,Norway\nRome,Italy\nOslo,Norway\n", "column1 STRING, column2 STRING", "csv csv.null-literal=");
    assert_found("a.csv", "name\nada\n", "name STRING", "csv csv.header=true csv.null-literal=");
}

#[test]
fn lines_without_cells_are_lines() {
    assert_found("a.log", "started, at last\nerror: disk full\nstopped\n", "line STRING", "raw");
    assert_found("input", "n\n1\n2\n", "n BIGINT", "csv csv.header=true csv.null-literal=");
    assert_found("a.txt", "a,b\n1,2\n3,4\n", "a BIGINT, b BIGINT", "csv csv.header=true csv.null-literal=");
}

#[test]
fn records_of_json_are_rows_with_all_their_fields() {
    let lines = "{\"id\": 1, \"at\": \"2025-01-01T12:00:00Z\", \"user\": {\"name\": \"ada\", \"order\": 1}}\n\
                 {\"id\": 2.5, \"tags\": [\"a\", null], \"user\": {\"age\": 3}, \"x\": 1, \"zip\": \"01067\"}\n{\"x\": \"a\", \"none\": null}\n";
    let columns = "id DOUBLE, at TIMESTAMP_LTZ, \"user\" ROW<name STRING, \"order\" BIGINT, age BIGINT>, tags ARRAY<STRING>, x STRING, \
                   zip STRING, none STRING";
    assert_found("a.jsonl", lines, columns, "json");

    let array = format!("[\n{}]", lines.trim_end().replace('\n', ",\n"));
    assert_found("a.json", array, columns, "json");
    assert_found("a", "{\n  \"a\": true\n}\n{\n  \"b\": [[1]]\n}\n", "a BOOLEAN, b ARRAY<ARRAY<BIGINT>>", "json");

    let names: Vec<String> = (0..300).map(|at| format!("\"u{at}\": {at}")).collect();
    assert_found("a.json", format!("{{\"by_user\": {{{}}}}}", names.join(",")), "by_user MAP<STRING, BIGINT>", "json");
}

#[test]
fn what_a_file_is_packed_and_encoded_in_is_found() {
    use std::io::Write as _;

    let text = "id,city\n1,Zürich\n2,Málaga\n";
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(text.as_bytes()).unwrap();

    let packed = packed.finish().unwrap();
    let columns = "id BIGINT, city STRING";
    assert_found("a.csv.gz", &packed, columns, "csv csv.header=true csv.null-literal=");
    assert_found("a.csv", &packed, columns, "csv compression=gzip csv.header=true csv.null-literal=");
    assert_found("a.csv.gz", text, columns, "csv compression=none csv.header=true csv.null-literal=");

    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_found("a.csv", utf16, columns, "csv csv.header=true csv.null-literal=");
    let latin: Vec<u8> = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect();
    assert_found("a.csv", latin, columns, "csv encoding=windows-1252 csv.header=true csv.null-literal=");
}

#[test]
fn a_folder_has_the_columns_of_all_its_files_and_of_its_folders() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("dt=2025-01-01/region=eu/a.csv", "id,x\n1,2\n"),
        ("dt=2025-01-02/region=__HIVE_DEFAULT_PARTITION__/b.csv", "y,id\nz,2.5\n"),
        ("dt=2025-01-02/region=us/empty.csv", ""),
    ] {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    let path = folder.path().to_str().unwrap();
    let table = find(path, &Given::default()).unwrap();
    let (columns, options) = told(&table);
    assert_eq!(columns, "id DOUBLE, x BIGINT, y STRING, dt DATE, region STRING");
    assert_eq!(options, "csv csv.header=true csv.null-literal= partition.default-name=__HIVE_DEFAULT_PARTITION__");
    assert_eq!(table.partitioned_by, ["dt", "region"]);

    fs::write(folder.path().join("c.json"), "{\"a\": 1}").unwrap();
    let error = find(path, &Given::default()).unwrap_err();
    assert!(error.code == Code::NoColumns && error.message.contains("c.json' is json"), "{error}");
}

fn find_in(name: &str, content: &str) -> Result<FoundTable> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    fs::write(&path, content).unwrap();
    find(path.to_str().unwrap(), &Given::default())
}

#[test]
fn numbers_and_dates_that_are_read_as_text_get_advice_that_loses_no_value() {
    for (name, content, advice) in [
        ("a.csv", "a,n\nx,5\ny,\u{2212}20\nz,7\n", "REPLACE"),
        ("a.csv", "a,n\nx,5\ny,20 kg\nz,7\n", "REPLACE"),
        ("a.csv", "sex,mass\nm,950\nf,3800\nNA,NA\nf,4000\n", "nullstr = 'NA'"),
        ("a.json", r#"{"a":10.5} {"a":9.5} {"a":"n/a"}"#, "`a` is read as text because it mixes numbers and strings"),
        ("a.json", r#"{"r":{"d":"31.01.2026"}} {"r":{"d":"01.12.2026"}}"#, "TO_DATE(r.d, 'd.M.yyyy')"),
        ("a.json", r#"{"d":"01/02/2026"}"#, "day and month"),
    ] {
        let notes = find_in(name, content).unwrap().notes();
        assert!(matches!(&notes[..], [note] if note.contains(advice)), "{content}: {notes:?}");
    }

    assert_eq!(find_in("a.json", r#"{"a":1,"b":"x","c":"2026-01-31","d":"12"}"#).unwrap().notes(), [""; 0]);
}

#[test]
fn a_json_record_may_be_longer_than_the_sample() {
    let item = format!("{{\"id\": 1, \"text\": \"{}\"}}", "x".repeat(1000));
    for separator in [",", ",\n"] {
        let content = format!("{{\"features\": [{}], \"last\": 1}}", vec![item.as_str(); 3000].join(separator));
        assert_found(
            "a.json",
            content,
            "features ARRAY<ROW<id BIGINT, text STRING>>, last BIGINT",
            "json max-record-size=256 MiB",
        );
    }
}

#[test]
fn too_many_columns_are_refused_in_one_line() {
    let line = vec!["1"; COLUMNS_MAX + 1].join(",");
    let error = find_in("a.csv", &format!("{line}\n{line}\n")).unwrap_err();
    assert!(
        error.code == Code::NoColumns && error.message.ends_with("4097 columns, but a table can have at most 4096"),
        "{error}"
    );
}
