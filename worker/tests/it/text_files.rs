//! Text files in real-world encodings yield the same rows as a clean file, or an error that names the cause.

use std::io::Write as _;
use std::path::Path;

use crate::{Outcome, tiderace, tiderace_with};

const CLEAN: &str = "id,city,weight\n1,Oslo,2.5\n2,Zürich,3\n3,\"Bern, CH\",0.5\n";
const JOB: &str = "CREATE TABLE parcels (id INT, city STRING, weight DOUBLE)
  WITH (connector = 'filesystem', path = '${path}', format = 'csv', 'csv.header' = 'true'${more});
SELECT id, city, weight FROM parcels;";

fn run(folder: &Path, name: &str, bytes: &[u8], job: &str, more: &str) -> Outcome {
    let path = folder.join(name);
    std::fs::write(&path, bytes).unwrap();
    tiderace_with(&["run", "-", "-D", &format!("path={}", path.display()), "-D", &format!("more={more}")], job)
}

fn utf16(text: &str, is_big: bool) -> Vec<u8> {
    text.encode_utf16().flat_map(|unit| if is_big { unit.to_be_bytes() } else { unit.to_le_bytes() }).collect()
}

/// Encodes `text` as Latin-1: one byte for each character below U+0100.
fn latin(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect()
}

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let folder = tempfile::tempdir().unwrap();
    let clean = run(folder.path(), "clean.csv", CLEAN.as_bytes(), JOB, "");
    assert!(clean.exit == 0 && clean.rows.contains("  2 | Zürich   |    3.0"), "{}{}", clean.rows, clean.notes);

    let semicolons = "sep=;\r\nParcels by city;;\r\n;;\r\nID;City;Weight\r\n1;Oslo;2.5\r\n2;Zürich;3\r\n3;Bern, CH;0.5\r\n;;\r\n";
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(&utf16(&format!("\u{feff}{CLEAN}"), false)).unwrap();

    for (name, bytes, more) in [
        ("mark.csv", format!("\u{feff}{CLEAN}").into_bytes(), ""),
        ("utf16.csv", utf16(&format!("\u{feff}{CLEAN}"), false), ""),
        ("utf16be.csv", utf16(&format!("\u{feff}{CLEAN}"), true), ""),
        ("utf16-without-mark.csv", utf16(CLEAN, false), ""),
        ("utf16.csv.gz", packed.finish().unwrap(), ""),
        ("returns.csv", CLEAN.replace('\n', "\r").into_bytes(), ""),
        ("latin.csv", latin(CLEAN), ", encoding = 'latin1'"),
        ("mark-counts-more.csv", format!("\u{feff}{CLEAN}").into_bytes(), ", encoding = 'latin1'"),
        ("excel.csv", semicolons.as_bytes().to_vec(), ""),
        ("excel-text.csv", utf16(&format!("\u{feff}{}", semicolons[7..].replace(';', "\t")), false), ""),
    ] {
        let out = run(folder.path(), name, &bytes, JOB, more);
        assert_eq!((out.exit, &out.rows), (0, &clean.rows), "{name}: {}", out.notes);
    }
}

#[test]
fn json_lines_are_the_same_however_they_were_saved() {
    let folder = tempfile::tempdir().unwrap();
    let job = "CREATE TABLE t (id INT, city STRING) WITH (connector = 'filesystem', path = '${path}', format = 'json'${more}); SELECT * FROM t;";
    let lines = "{\"id\": 1, \"city\": \"Zürich\"}\n{\"id\": 2, \"city\": \"Málaga\"}\n";
    let clean = run(folder.path(), "a.jsonl", lines.as_bytes(), job, "");
    assert!(clean.exit == 0 && clean.rows.contains("Málaga"), "{}", clean.notes);

    for (name, bytes, more) in [
        ("b.jsonl", utf16(&format!("\u{feff}{lines}"), false), ""),
        ("c.jsonl", lines.replace('\n', "\r").into_bytes(), ""),
        ("d.jsonl", latin(lines), ", encoding = 'Windows-1252'"),
    ] {
        let out = run(folder.path(), name, &bytes, job, more);
        assert_eq!((out.exit, &out.rows), (0, &clean.rows), "{name}: {}", out.notes);
    }
}

#[test]
fn what_can_not_be_read_says_why_and_what_to_write() {
    let folder = tempfile::tempdir().unwrap();
    for (name, bytes, more, wanted) in [
        ("latin.csv", latin(CLEAN), "", ["TR-3101", "latin.csv, line 3", "'encoding' = 'windows-1252'"]),
        ("book.csv", b"PK\x03\x04\x14\0\x06\0".to_vec(), "", ["TR-3107", "Excel workbook", "save the sheet as CSV"]),
        ("packed.csv", b"\x1F\x8B\x08\0\0\0\0\0".to_vec(), "", ["TR-3107", "packed.csv", "'compression' = 'gzip'"]),
        ("other.csv", b"a,b\n1,2\n".to_vec(), "", ["TR-3103", "which are id, city, weight", "other.csv, line 1"]),
        ("total.csv", format!("{CLEAN}Total,,6\n").into_bytes(), "", ["TR-3105", "total.csv, line 5", "a total"]),
        ("clean.csv", CLEAN.into(), ", encoding = 'cp999'", ["TR-3003", "encoding", "windows-1252"]),
    ] {
        let out = run(folder.path(), name, &bytes, JOB, more);
        // Long messages are wrapped.
        let notes = out.notes.split_whitespace().filter(|word| *word != "│").collect::<Vec<_>>().join(" ");
        assert!(out.exit != 0 && out.rows.is_empty(), "{name}: {}", out.rows);
        assert!(wanted.iter().all(|text| notes.contains(text)), "{name}: {notes}");
        assert!(!notes.contains("'skip'"), "{name}: advice that drops the file: {notes}");
    }
}

#[test]
fn a_job_that_leaves_out_most_of_its_rows_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let most = "id,city,weight\n1,Oslo,2.5\nx,Bern,1\ny,Rome,1\n";
    let out = run(folder.path(), "most.csv", most.as_bytes(), JOB, ", on_error = 'skip'");
    assert_eq!(out.exit, 0, "{}", out.notes);

    let warning = out.notes.split_once("warning: ").unwrap().1;
    assert!(
        warning.starts_with("parcels dropped most of its input (2 of 3 rows)") && warning.contains("2 with TR-3105"),
        "{warning}"
    );
    assert!(warning.contains("most.csv, line "), "{warning}");

    let few = run(folder.path(), "few.csv", CLEAN.replace("2,", "x,").as_bytes(), JOB, ", on_error = 'skip'");
    assert!(few.exit == 0 && !few.notes.contains("warning"), "{}", few.notes);
}

#[test]
fn statements_and_manifests_are_read_as_windows_writes_them() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "SELECT 'Zürich' AS city -- one\n, 1 + 1 AS two;\n";
    let manifest = "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {name: a}\nspec:\n  sql:\n    inline: |\n      \
                    SELECT 'Zürich' AS city -- one\n      , 1 + 1 AS two;\n";
    let list = format!("apiVersion: v1\nkind: List\nitems:\n-\n  {}\n---\n", manifest.trim_end().replace('\n', "\n  "));

    let run = |name: &str, bytes: &[u8]| {
        let path = folder.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        tiderace(&["run", path.to_str().unwrap()])
    };

    let clean = run("clean.sql", sql.as_bytes());
    assert!(clean.exit == 0 && clean.rows.contains(" Zürich |   2"), "{}{}", clean.rows, clean.notes);

    for (name, text) in [("a.sql", sql), ("a.yaml", manifest), ("list.yaml", &list)] {
        let forms = [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(&format!("\u{feff}{text}"), false),
            utf16(&format!("\u{feff}{text}"), true),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
        ];

        for (form, bytes) in forms.iter().enumerate() {
            let out = run(name, bytes);
            assert_eq!((out.exit, &out.rows), (0, &clean.rows), "{name}, form {form}: {}", out.notes);
        }
    }

    let quotes = run("quotes.sql", "SELECT ‘Zürich’;".as_bytes());
    assert!(quotes.exit == 1 && quotes.notes.contains("typographic quote"), "{}", quotes.notes);
}
