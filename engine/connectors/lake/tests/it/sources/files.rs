//! Data files as other writers leave them.

use arrow::array::{ArrayRef, Int32Array, StructArray};
use parquet::data_type::{Int32Type, Int96, Int96Type};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;

use super::*;

/// One row: the first day of the year 9999, which nanoseconds can't hold, and a list in two levels.
fn write_like_hive(file: File) {
    let schema = "message hive { optional int96 TS; optional group l (LIST) { repeated int32 array; } }";
    let mut writer = SerializedFileWriter::new(file, Arc::new(parse_message_type(schema).unwrap()), Arc::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    let mut column = group.next_column().unwrap().unwrap();
    column.typed::<Int96Type>().write_batch(&[Int96::from(vec![0, 0, 5_373_120])], Some(&[1]), None).unwrap();
    column.close().unwrap();

    let mut column = group.next_column().unwrap().unwrap();
    column.typed::<Int32Type>().write_batch(&[1, 2], Some(&[2, 2]), Some(&[0, 1])).unwrap();
    column.close().unwrap();
    group.close().unwrap();
    writer.close().unwrap();
}

#[test]
fn int96_legacy_lists_and_files_without_ids_are_read() {
    for lake in FORMATS.map(Lake::new) {
        let list = lake.table().stored_type(&DataType::new_list(DataType::Int64, true)).unwrap();
        create(&lake, [fields(), vec![Field::new("l", list, true)]].concat());
        commit(&lake, &adding([new_file(&lake, "0", 1, write_like_hive)]));
        assert_eq!(lake.read(&format!("{COLUMNS}, l ARRAY<BIGINT>")), ["NULL|9999-01-01T00:00:00Z|[1, 2]"]);
    }
}

#[test]
fn ids_win_over_names_at_any_depth() {
    let lake = Lake::new(Format::Iceberg);
    let children = ["a", "b", "c"].map(|name| Field::new(name, DataType::Int64, true));
    create(&lake, vec![Field::new_struct("r", children.to_vec(), true)]);

    let row = lake.snapshot().layout().schema.field(0).clone();
    let DataType::Struct(children) = row.data_type().clone() else { panic!("not a row") };

    let child = |at: usize, name: &str| {
        let field = Field::clone(&children[at]).with_name(name).with_data_type(DataType::Int32);
        (Arc::new(field), Arc::new(Int32Array::from(vec![at as i32])) as ArrayRef)
    };
    let values: ArrayRef = Arc::new(StructArray::from(vec![child(1, "a"), child(0, "c")]));
    let schema = Schema::new(vec![row.with_name("former").with_data_type(values.data_type().clone())]);
    commit(&lake, &adding([file_of(&lake, "0", &RecordBatch::try_new(Arc::new(schema), vec![values]).unwrap(), 1)]));
    assert_eq!(lake.read("r ROW<a BIGINT, b BIGINT, c BIGINT>"), ["{a: 0, b: 1, c: NULL}"]);
    assert_fails(run(&sql(&lake, "r ROW<d INT>", "SELECT * FROM t")), "TR-3305", "`r.d`");
}

#[test]
fn a_damaged_or_mistyped_file_is_never_skipped() {
    for lake in empty_tables() {
        let texts =
            RecordBatch::try_from_iter([("n", Arc::new(arrow::array::StringArray::from(vec!["1"])) as ArrayRef)]).unwrap();
        commit(&lake, &adding([file_of(&lake, "0", &texts, 1)]));
        let read = || run(&sql(&lake.with("on_error", "skip"), COLUMNS, ALL));
        assert_fails(read(), "TR-3303", "column `n`");
        let file = file_from(&lake, 0);
        std::fs::write(&file.location, vec![0; file.bytes as usize]).unwrap();
        assert_fails(read(), "CorruptFile", "-0.parquet");
    }
}
