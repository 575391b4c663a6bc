#![allow(clippy::unwrap_used, reason = "tests")]
use ::parquet::data_type::{Int32Type, Int96, Int96Type};
use ::parquet::file::writer::SerializedFileWriter;
use ::parquet::schema::parser::parse_message_type;
use arrow::array::{Array, AsArray, Decimal256Array, DictionaryArray, NullArray, StringArray};
use arrow::datatypes::{Int8Type, Schema, TimeUnit, TimestampMicrosecondType, i256};

use super::*;

fn read(path: &Path, fields: Vec<Field>) -> Result<Decoded, Failure> {
    let schema: SchemaRef = Arc::new(Schema::new(fields));
    let mut reader = GroupReader::open(path, 0, &schema)?;
    Ok(reader.next()?.unwrap())
}

fn write(path: &Path, columns: Vec<(&str, ArrayRef)>) {
    let batch = RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true))).unwrap();
    let mut writer = ::parquet::arrow::ArrowWriter::try_new(File::create(path).unwrap(), batch.schema(), None).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();
}

/// Encodes the Julian day number and the nanoseconds of that day.
fn int96(us: i64) -> Int96 {
    let (day, nanos) = (us.div_euclid(86_400_000_000) + 2_440_588, us.rem_euclid(86_400_000_000) * 1000);
    Int96::from(vec![nanos as u32, (nanos >> 32) as u32, day as u32])
}

#[test]
fn timestamps_of_spark_and_flink_are_right_in_all_years() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.parquet");
    // 0001-01-01, 1600-01-01, 2024-05-01 10:00:00.123456, 9999-12-31 23:59:59
    let times = [-62_135_596_800_000_000, -11_676_096_000_000_000, 1_714_557_600_123_456, 253_402_300_799_000_000];
    let schema = parse_message_type("message s { required int32 id; required int96 at; }").unwrap();
    let mut writer = SerializedFileWriter::new(File::create(&path).unwrap(), Arc::new(schema), Default::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    let mut column = group.next_column().unwrap().unwrap();
    column.typed::<Int32Type>().write_batch(&[1, 2, 3, 4], None, None).unwrap();
    column.close().unwrap();
    let mut column = group.next_column().unwrap().unwrap();
    column.typed::<Int96Type>().write_batch(&times.map(int96), None, None).unwrap();
    column.close().unwrap();
    group.close().unwrap();
    writer.close().unwrap();
    for zone in [None, Some("UTC".into())] {
        let decoded = read(&path, vec![Field::new("at", DataType::Timestamp(TimeUnit::Microsecond, zone), true)]).unwrap();
        assert_eq!(decoded.rows.column(0).as_primitive::<TimestampMicrosecondType>().values().to_vec(), times);
        assert!(decoded.rejected.is_empty());
    }
}

#[test]
fn columns_without_values_or_with_too_many_digits_and_dictionaries() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.parquet");
    let numbers = [Some(i256::from_i128(1234)), Some(i256::from_i128(10).wrapping_pow(45)), None];
    let numbers = Decimal256Array::from(numbers.to_vec()).with_precision_and_scale(50, 2).unwrap();
    let words: DictionaryArray<Int8Type> = vec!["a", "b", "a"].into_iter().collect();
    let names = StringArray::from(vec!["x", "y", "z"]);
    write(
        &path,
        vec![
            ("note", Arc::new(NullArray::new(3))),
            ("price", Arc::new(numbers)),
            ("word", Arc::new(words)),
            ("Order-ID", Arc::new(names)),
        ],
    );
    let decoded = read(
        &path,
        vec![
            Field::new("order_id", DataType::Utf8View, true),
            Field::new("note", DataType::Int64, true),
            Field::new("price", DataType::Decimal128(38, 2), true),
            Field::new("word", DataType::Utf8View, true),
        ],
    )
    .unwrap();
    assert_eq!(decoded.rows.column(0).as_string_view().iter().flatten().collect::<Vec<_>>(), ["x", "z"]);
    assert_eq!((decoded.rows.column(1).null_count(), decoded.rows.column(2).null_count()), (2, 1));
    assert_eq!(decoded.rows.column(3).as_string_view().value(1), "a");
    let [bad] = decoded.rejected.try_into().unwrap();
    assert_eq!((bad.code, bad.position), (Code::FieldRange, Some(2)));
    let Err(Failure::Other(error)) = read(&path, vec![Field::new("price", DataType::Utf8View, true)]) else {
        panic!("a number is no text")
    };
    assert!(error.hint.as_ref().unwrap().contains("declare the column as DECIMAL(38, 2)"), "{error}");
}
