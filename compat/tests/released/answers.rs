//! Expressions keep the values that a release gave them.
//!
//! `answers` has paragraphs. Each is a query in which `?` stands for the select list, and then lines `EXPRESSION => VALUE`, with
//! the value as JSON.

use std::fs;

use serde_json::Value;

use crate::{corrected, is_recording, releases_with, tiderace};

#[test]
fn expressions_give_the_values_of_a_release() {
    for release in releases_with("answers") {
        let file = release.join("answers");
        let known = corrected(&release, "answer");
        let mut today = String::new();
        let mut changed = Vec::new();
        for paragraph in fs::read_to_string(&file).unwrap().split("\n\n") {
            let (query, cases) = paragraph.split_once('\n').unwrap();
            let cases: Vec<_> = cases.lines().map(|line| line.rsplit_once(" => ").unwrap_or((line, ""))).collect();
            let list: Vec<_> = cases.iter().enumerate().map(|(at, (expression, _))| format!("{expression} AS c{at}")).collect();
            let sql = query.replace('?', &list.join(", "));
            let output = tiderace(&release).args(["query", "--format=json", &sql]).output().unwrap();
            assert!(output.status.success(), "{query}: {}", String::from_utf8_lossy(&output.stderr));

            // Split by hand, as a JSON parser would round decimals.
            let row = String::from_utf8(output.stdout).unwrap();
            assert!(serde_json::from_str::<Value>(&row).is_ok(), "{query} gives no single row: {row}");
            let mut rest = row.trim_end().strip_suffix('}').unwrap().strip_prefix("{\"c0\":").unwrap();
            today += &format!("\n{query}\n");

            for (at, (expression, then)) in cases.iter().enumerate() {
                let value;
                (value, rest) = rest.split_once(&format!(",\"c{}\":", at + 1)).unwrap_or((rest, ""));
                let line = format!("{expression} => {value}");
                if value != *then && !known.iter().any(|(what, _)| *what == line) {
                    changed.push(format!("{line}, and was {then}"));
                }
                today += &format!("{line}\n");
            }
        }

        if is_recording() {
            fs::write(&file, today.trim_start()).unwrap();
        } else {
            assert!(changed.is_empty(), "{}: {changed:#?}", file.display());
        }
    }
}
