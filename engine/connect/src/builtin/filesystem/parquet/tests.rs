#![allow(clippy::unwrap_used, reason = "tests")]
use std::fs::File;
use std::path::Path;

use ::parquet::data_type::{Int32Type, Int96, Int96Type};
use ::parquet::file::writer::SerializedFileWriter;
use ::parquet::schema::parser::parse_message_type;
use arrow::array::{Array, ArrayRef, AsArray, Decimal256Array, DictionaryArray, NullArray, RecordBatch, StringArray};
use arrow::datatypes::{Int8Type, Schema, TimeUnit, TimestampMicrosecondType, i256};

use super::*;
use crate::builtin::filesystem::listing::stat_file;

fn listed(path: &Path) -> FileInfo {
    stat_file(path).unwrap().unwrap()
}

fn read(path: &Path, fields: Vec<Field>) -> Result<Decoded, Failure> {
    let schema: SchemaRef = Arc::new(Schema::new(fields));
    let mut reader = GroupReader::open(&listed(path), Some(0), &schema)?;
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
    let day = us.div_euclid(86_400_000_000) + 2_440_588;
    let nanos = us.rem_euclid(86_400_000_000) * 1000;
    Int96::from(vec![nanos as u32, (nanos >> 32) as u32, day as u32])
}

#[test]
fn timestamps_of_spark_and_flink_are_right_in_all_years() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.parquet");

    // 0001-01-01, 1600-01-01, 2024-05-01 10:00:00.123456, 9999-12-31 23:59:59
    let times = [-62_135_596_800_000_000, -11_676_096_000_000_000, 1_714_557_600_123_456, 253_402_300_799_000_000];
    let year_290_000 = 9_089_380_393_200_000_000;
    let schema = parse_message_type("message s { required int32 id; required int96 at; }").unwrap();
    let mut writer = SerializedFileWriter::new(File::create(&path).unwrap(), Arc::new(schema), Default::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    let mut column = group.next_column().unwrap().unwrap();
    column.typed::<Int32Type>().write_batch(&[1, 2, 3, 4, 5], None, None).unwrap();
    column.close().unwrap();

    let mut column = group.next_column().unwrap().unwrap();
    column
        .typed::<Int96Type>()
        .write_batch(&Vec::from_iter(times.into_iter().chain([year_290_000]).map(int96)), None, None)
        .unwrap();
    column.close().unwrap();
    group.close().unwrap();
    writer.close().unwrap();

    for zone in [None, Some("UTC".into())] {
        let decoded = read(&path, vec![Field::new("at", DataType::Timestamp(TimeUnit::Microsecond, zone), true)]).unwrap();
        assert_eq!(decoded.rows.column(0).as_primitive::<TimestampMicrosecondType>().values().to_vec(), times);
        assert!(matches!(&decoded.rejected[..], [bad] if bad.code == Code::FieldRange && bad.position == Some(5)));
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

/// Writes the numbers 1 to 3 with a footer that declares these row counts and this dictionary offset.
fn write_with_footer(path: &Path, file_rows: i64, group_rows: i64, dictionary_offset: Option<i64>) {
    use ::parquet::file::metadata::{FileMetaData, ParquetMetaData, ParquetMetaDataWriter};

    let batch = RecordBatch::try_from_iter([("n", Arc::new(arrow::array::Int64Array::from(vec![1, 2, 3])) as ArrayRef)]).unwrap();
    let properties = ::parquet::file::properties::WriterProperties::builder().set_dictionary_enabled(false).build();
    let mut bytes = Vec::new();
    let mut writer = ::parquet::arrow::ArrowWriter::try_new(&mut bytes, batch.schema(), Some(properties)).unwrap();
    writer.write(&batch).unwrap();

    let written = writer.close().unwrap();
    let column = written.row_group(0).column(0).clone().into_builder().set_dictionary_page_offset(dictionary_offset);
    let group = written.row_group(0).clone().into_builder().set_num_rows(group_rows);
    let group = group.set_column_metadata(vec![column.build().unwrap()]).build().unwrap();
    let head = FileMetaData::new(1, file_rows, None, None, written.file_metadata().schema_descr_ptr(), None);
    let mut footer = Vec::new();
    ParquetMetaDataWriter::new(&mut footer, &ParquetMetaData::new(head, vec![group])).finish().unwrap();

    // The writer stores the sum of the row groups. The first such Thrift field is the file's: header 0x16, then zigzag.
    let total = footer.windows(3).position(|field| field == [0x16, group_rows as u8 * 2, 0x19]).unwrap();
    footer[total + 1] = file_rows as u8 * 2;
    std::fs::write(path, [bytes, footer].concat()).unwrap();
}

#[test]
fn footers_of_old_writers_are_corrected_and_missing_rows_are_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.parquet");
    let column = || vec![Field::new("n", DataType::Int64, true)];
    for (file_rows, dictionary_offset) in [(0, None), (3, Some(0))] {
        write_with_footer(&path, file_rows, 3, dictionary_offset);
        let stored = ParquetRecordBatchReaderBuilder::try_new(File::open(&path).unwrap()).unwrap();
        assert_eq!(stored.metadata().file_metadata().num_rows(), file_rows);
        assert_eq!(read(&path, column()).unwrap().lines, [1, 2, 3]);
    }

    write_with_footer(&path, 5, 5, None);
    let mut reader = GroupReader::open(&listed(&path), Some(0), &Arc::new(Schema::new(column()))).unwrap();
    assert_eq!(reader.next().unwrap().unwrap().lines, [1, 2, 3]);
    assert!(matches!(reader.next(), Err(Failure::Damaged(damage)) if damage.message.contains("lacks 2 of the rows")));
}

#[test]
fn wide_decimals_are_read_unless_digits_would_be_lost() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.parquet");
    let one_and_a_half = i256::from_i128(15).wrapping_mul(i256::from_i128(10).wrapping_pow(37));
    let numbers = Decimal256Array::from(vec![Some(one_and_a_half), Some(i256::ONE), None]);
    write(&path, vec![("n", Arc::new(numbers.with_precision_and_scale(76, 38).unwrap()))]);

    let found = crate::infer::find(path.to_str().unwrap(), &Default::default()).unwrap();
    assert!(found.create_table("t").contains("n DECIMAL(38, 18)"));

    let decoded = read(&path, vec![Field::new("n", DataType::Decimal128(38, 18), true)]).unwrap();
    assert_eq!(decoded.rows.column(0).as_primitive::<arrow::datatypes::Decimal128Type>().value(0), 15 * 10i128.pow(17));
    assert_eq!((decoded.lines, decoded.rejected[0].code), (vec![1, 3], Code::FieldRange));
}

#[test]
fn brotli_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.parquet");
    let batch = RecordBatch::try_from_iter([("s", Arc::new(StringArray::from(vec!["x", "y"])) as ArrayRef)]).unwrap();
    let brotli = Compression::BROTLI(::parquet::basic::BrotliLevel::default());
    let properties = ::parquet::file::properties::WriterProperties::builder().set_compression(brotli).build();
    let mut writer =
        ::parquet::arrow::ArrowWriter::try_new(File::create(&path).unwrap(), batch.schema(), Some(properties)).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();

    let decoded = read(&path, vec![Field::new("s", DataType::Utf8, true)]).unwrap();
    assert_eq!(decoded.rows.column(0), batch.column(0));
}

#[test]
fn dates_and_timestamps_beyond_the_calendar_are_bad_records() {
    use arrow::array::{Date32Array, StructArray, TimestampMicrosecondArray, TimestampMillisecondArray};

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.parquet");
    let micros: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![0, i64::MAX, i64::MIN + 1]));
    let millis = Arc::new(TimestampMillisecondArray::from(vec![0, i64::MAX / 1000, i64::MIN]).with_timezone("UTC"));
    let inner = Arc::new(Field::new("at", micros.data_type().clone(), true));

    let row: ArrayRef = Arc::new(StructArray::from(vec![(inner, micros.clone())]));
    for (kind, column) in [
        (micros.data_type().clone(), micros),
        (DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())), millis),
        (DataType::Date32, Arc::new(Date32Array::from(vec![0, i32::MAX, i32::MIN]))),
        (row.data_type().clone(), row),
    ] {
        write(&path, vec![("v", column)]);
        let decoded = read(&path, vec![Field::new("v", kind.clone(), true)]).unwrap();
        let codes = Vec::from_iter(decoded.rejected.iter().map(|bad| bad.code));
        assert_eq!((decoded.lines, codes), (vec![1], vec![Code::FieldRange; 2]), "{kind}");
    }
}
