//! The data files.

use std::fs::{self, File};

use parquet::basic::Compression;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use tiderace_lake::table::Value;

use super::{numbers, read_numbers};
use crate::support::{FORMATS, Format, Lake, builder, run};

fn footer(location: &str) -> ParquetMetaData {
    ParquetMetaDataReader::new().parse_and_finish(&File::open(location).unwrap()).unwrap()
}

#[test]
fn a_thousand_partitions_get_one_file_each_with_little_memory() {
    let lake = Lake::new(Format::Delta).with("auto-compaction", false);
    // Each key is written twice, so a wrong position would leave the wrong row.
    let sql = format!(
        "{} CREATE TABLE t (k BIGINT PRIMARY KEY NOT ENFORCED, n BIGINT, p BIGINT, pad STRING) PARTITIONED BY (p) WITH ({});
         INSERT INTO t SELECT n % 10007, n, n % 1000, repeat('x', 200) FROM g",
        numbers(20_014),
        lake.options()
    );

    let job = builder(&sql).cores(1).memory_bytes(16 << 20).start().unwrap();
    let mut open_max = 0;
    while !job.is_finished() {
        let open = Vec::from_iter(fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|entry| fs::read_link(entry.path())));
        open_max = open_max.max(open.iter().filter(|path| path.starts_with(lake.root())).count());
        std::thread::sleep(std::time::Duration::from_millis(10));
    }

    job.wait().unwrap();
    assert!(open_max < 50, "{open_max} open files");
    assert_eq!(lake.snapshot().files().unwrap().len(), 1000);
    assert_eq!(read_numbers(&lake), Vec::from_iter(10_007..20_014));
}

#[test]
fn files_are_closed_at_their_size() {
    for lake in FORMATS.map(Lake::new) {
        let small = lake.with("sink.rolling-policy.file-size", "1 KiB").with("auto-compaction", false);
        let options = small.with("parquet.compression", "gzip").options();
        let table = format!("CREATE TABLE t (n BIGINT, p BIGINT) PARTITIONED BY (p) WITH ({options});");
        run(&format!("{} {table} INSERT INTO t SELECT n, n % 10 FROM g", numbers(40_000))).unwrap();
        let files = lake.snapshot().files().unwrap();
        assert!(files.iter().all(|file| file.rows < Some(1500) && file.bytes == fs::metadata(&file.location).unwrap().len()));
        assert!(matches!(footer(&files[0].location).row_group(0).column(0).compression(), Compression::GZIP(_)));
        assert_eq!(read_numbers(&lake), Vec::from_iter(0..40_000));
    }
}

#[test]
fn statistics_cover_all_row_groups() {
    let lake = Lake::new(Format::Iceberg);
    let sql = format!(
        "{} CREATE TABLE t (r ROW<a BIGINT, b BIGINT>, late BIGINT, f DOUBLE, d DECIMAL(30, 2), s STRING) WITH ({});
         INSERT INTO t SELECT ROW(n, n), CASE WHEN n >= 19000 THEN n END,
           CASE WHEN n % 100 = 0 THEN CAST('NaN' AS DOUBLE) ELSE CAST(-n AS DOUBLE) END, n - 300,
           repeat('é', 100) || CAST(n AS STRING) FROM g",
        numbers(20_000),
        lake.with("parquet.compression", "uncompressed").options()
    );
    builder(&sql).cores(1).memory_bytes(8 << 20).start().unwrap().wait().unwrap();

    let [file] = lake.snapshot().files().unwrap().try_into().unwrap();
    let footer = footer(&file.location);
    assert!(footer.num_row_groups() > 1);
    assert!(footer.file_metadata().schema_descr().columns().iter().all(|leaf| leaf.self_type().get_basic_info().has_id()));

    let of = |name: &str| file.stats.iter().find(|stats| stats.name == name).unwrap().clone();
    let bounds = |name: &str| [of(name).min.unwrap(), of(name).max.unwrap()];
    assert_eq!((of("late").nulls, bounds("late")), (Some(19_000), [19_000, 19_999].map(Value::Int)));
    assert_eq!((of("f").nans, bounds("f")), (Some(200), [-19_999.0, -1.0].map(f64::to_bits).map(Value::Float)));
    assert_eq!(bounds("d"), [-30_000, 1_969_900].map(Value::Decimal));

    let [Value::Text(min), Value::Text(max)] = bounds("s") else { panic!("{:?}", of("s")) };
    assert!(min <= "é".repeat(100) + "0" && max >= "é".repeat(100) + "9999" && max.len() < 100);
}
