//! Windows over files that are in no order.

use super::*;

const STORED: &str = "n BIGINT, ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts";
const COMPUTED: &str = "n BIGINT, ts AS TO_TIMESTAMP_LTZ(n * 1000, 3), WATERMARK FOR ts AS ts";
const WINDOWS: &str =
    "SELECT min(n), count(*) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '20' SECOND)) GROUP BY window_start, window_end";

fn windows(end: i64) -> Vec<String> {
    lines((0..end).step_by(20).map(|first| format!("{first}|20")))
}

#[test]
fn history_is_not_late_and_cores_without_files_hold_no_window_open() {
    for lake in empty_tables() {
        let first = append(&lake, 300..605);
        append(&lake, 0..300);
        let tables = [
            (followed(&lake).with("scan.watermark.alignment.max-drift", "1 s"), STORED),
            (followed(&lake).with("scan.watermark.idle-timeout", "10 ms"), COMPUTED),
            (from_commit(&lake, first), STORED),
        ];

        let mut end = 605;
        for (number, (table, columns)) in tables.iter().enumerate() {
            for cores in [3, 2] {
                let job = with_checkpoints(&sql(table, columns, WINDOWS), &lake.path(&format!("state-{number}")))
                    .cores(cores)
                    .start()
                    .unwrap();
                await_rows(&job, windows(end - 5));

                for added in [20, 200] {
                    append(&lake, end..end + added);
                    end += added;
                    await_rows(&job, windows(end - 5));
                }
                job.stop().unwrap();
            }
        }

        append(&lake, end..end + 15);
        assert_eq!(rows(&run(&sql(&lake, STORED, WINDOWS)).unwrap(), "v"), windows(end));
    }
}

#[test]
fn deleted_and_rejected_rows_do_not_move_the_watermark() {
    for lake in empty_tables() {
        append(&lake, 0..50);
        delete(&lake, 0, 25..50);
        append(&lake, 99_999_999_990..99_999_999_991);
        let job = builder(&sql(&followed(&lake).with("on_error", "skip"), STORED, WINDOWS))
            .setting("time.max_future", "1 d")
            .start()
            .unwrap();
        await_rows(&job, windows(20));
        append(&lake, 25..65);
        await_rows(&job, windows(60));
    }
}
