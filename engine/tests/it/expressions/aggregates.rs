//! Aggregates of doubles of any magnitude under inserts and retractions: the result depends only on the remaining rows.

use std::sync::Arc;

use arrow::array::{AsArray, Float64Array, RecordBatch};
use arrow::datatypes::Float64Type;

use crate::data::{Rng, Table, cut, run};
use crate::slt::batch_rows;

/// Sentinel values of sensors, and values that break inexact sums.
const WRONG: [f64; 10] =
    [1e20, -1e20, 9.969_209_968_386_869e36, 1e308, -1.7e308, 1e-300, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 3e7];

/// The table's column `d` with other values.
fn with(rows: &RecordBatch, value: &mut dyn FnMut(f64) -> f64) -> RecordBatch {
    let at = rows.schema().index_of("d").unwrap();
    let mut columns = rows.columns().to_vec();
    let old = columns[at].as_primitive::<Float64Type>();
    columns[at] = Arc::new(old.iter().map(|v| v.map(&mut *value)).collect::<Float64Array>());
    RecordBatch::try_new(rows.schema(), columns).unwrap()
}

#[test]
fn wrong_readings_that_are_taken_back_leave_nothing_behind() {
    let columns =
        ["k BIGINT 0..3", "d DOUBLE -4000..4000 null=5", "ts TIMESTAMP step=700ms", "watermark ts 20s"].map(str::to_owned);
    let windows = "TUMBLE(t, ts, INTERVAL '20' SECOND)";

    let over = |from: &str, by: &str| {
        format!(
            "SELECT {by}, count(d) AS n, sum(d) AS s, avg(d) AS a, var_pop(d) AS vp, var_samp(d) AS vs, stddev(d) AS sd FROM {from} GROUP BY {by}"
        )
    };

    for seed in 1..7_u64 {
        let mut rng = Rng::new(seed);
        let mut table = Table::parse(&format!("t rows=120 seed={seed} noise=90"), &columns);

        // Thirds, so that no sum has a short binary representation.
        table.rows = with(&table.rows, &mut |v| v / 3.0);
        table.noise = table.noise.map(|noise| with(&noise, &mut |_| WRONG[rng.below(10) as usize]));

        let tables = [table];
        for (sql, batch) in [
            (over("t", "k"), over("t", "k")),
            (
                over(windows, "window_start, window_end, k"),
                over(
                    "(SELECT date_bin(INTERVAL '20 seconds', ts) AS window_start, date_bin(INTERVAL '20 seconds', ts) + INTERVAL '20 seconds' AS window_end, k, d FROM t)",
                    "window_start, window_end, k",
                ),
            ),
        ] {
            let expected = batch_rows(&tables, &batch).unwrap();
            for cores in [1, 3] {
                let got = run(&tables, vec![cut(&tables[0], &mut rng)], &sql, cores, 5_000 + 10 * seed + cores as u64).unwrap();
                assert_eq!(got, expected, "seed {seed} at {cores} cores: {sql}");
            }
        }
    }
}
