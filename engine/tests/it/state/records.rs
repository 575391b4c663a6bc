//! The row format, timers and addresses.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Decimal128Array, FixedSizeListArray, Float64Array, Int64Array, Int64Builder,
    IntervalMonthDayNanoArray, ListArray, MapBuilder, NullArray, RecordBatch, StringArray, StringBuilder, StructArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, IntervalMonthDayNano, TimeUnit};
use proptest::collection::vec;
use proptest::prelude::*;
use tiderace_engine::ids::NodeId;
use tiderace_engine::state::{Due, RowFormat, Rows, Tables, hash_of_part, push_varint, take_varint};
use tiderace_storage::{Shard, ShardOptions};

fn batch(columns: Vec<ArrayRef>) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().enumerate().map(|(at, c)| (format!("c{at}"), c, true))).unwrap()
}

/// A column of each type, alone and inside others.
fn of_all_types(seeds: &[Option<i64>]) -> RecordBatch {
    use DataType as T;

    let numbers: ArrayRef = Arc::new(Int64Array::from(seeds.to_vec()));
    let texts: ArrayRef = Arc::new(StringArray::from_iter(seeds.iter().map(|n| n.map(|n| "é\0".repeat(n as usize % 60)))));
    let mut maps = MapBuilder::new(None, StringBuilder::new(), Int64Builder::new());
    for seed in seeds {
        for key in 0..seed.unwrap_or(0) % 3 {
            maps.keys().append_value(key.to_string());
            maps.values().append_option(*seed);
        }
        maps.append(seed.is_some()).unwrap();
    }

    let interval = |n: i64| IntervalMonthDayNano::new(n as i32, !n as i32, n);
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(BooleanArray::from_iter(seeds.iter().map(|n| n.map(|n| n % 2 == 0)))),
        Arc::new(Float64Array::from_iter(seeds.iter().map(|n| n.map(|n| f64::from_bits(n as u64))))),
        Arc::new(Decimal128Array::from_iter(seeds.iter().map(|n| n.map(|n| i128::from(n) * i128::from(n).abs())))),
        Arc::new(IntervalMonthDayNanoArray::from_iter(seeds.iter().map(|n| n.map(interval)))),
        Arc::new(NullArray::new(seeds.len())),
        Arc::new(maps.finish()),
    ];

    let time = T::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()));
    let of_numbers = [T::Int8, T::UInt8, T::Int16, T::Int32, T::UInt32, T::Int64, T::Float32, T::Decimal256(70, 45), time];
    columns.extend(of_numbers.map(|to| cast(&numbers, &to).unwrap()));

    let dictionary = T::Dictionary(Box::new(T::Int32), Box::new(T::Utf8));
    columns
        .extend([T::Utf8, T::LargeUtf8, T::Utf8View, T::Binary, T::BinaryView, dictionary].map(|to| cast(&texts, &to).unwrap()));

    let nulls = Some(NullBuffer::from_iter((0..seeds.len()).map(|row| row % 5 != 2)));
    columns.push(Arc::new(StructArray::new(batch(columns.clone()).schema().fields().clone(), columns.clone(), nulls.clone())));

    let item = |column: &ArrayRef| Arc::new(Field::new_list_field(column.data_type().clone(), true));
    for column in columns.clone() {
        let offsets = OffsetBuffer::from_lengths((0..seeds.len()).map(|row| row % 3));
        columns.push(Arc::new(ListArray::new(item(&column), offsets, column, nulls.clone())));
    }
    columns.push(Arc::new(FixedSizeListArray::new(item(&numbers), 1, numbers, nulls)));
    batch(columns)
}

#[test]
fn stored_bytes_stay_what_they_are() {
    let rows = batch(vec![
        Arc::new(Int64Array::from(vec![Some(-1), None, Some(i64::MIN)])),
        Arc::new(StringArray::from(vec![Some("ab"), Some(""), None])),
        Arc::new(Float64Array::from(vec![0.0, -0.0, 2.0])),
    ]);

    let mut encoded = Rows::default();
    RowFormat::new(&rows.schema()).unwrap().encode(&rows, &mut encoded).unwrap();
    let expected: [&[u8]; 3] = [&[5, 7, b'a', b'b', 3], &[1, 3, 6, 2], &[0, 255, 255, 255, 255, 255, 255, 255, 255, 1, 131]];
    assert_eq!(encoded.iter().collect::<Vec<_>>(), expected);

    // SplitMix64's first number from the seed 0, in vnode 0.
    assert_eq!(hash_of_part(0, 0), 0xA839_7B1D_CDAF);
    let numbers: Vec<u64> = (1..64).flat_map(|bits| [(1 << bits) - 2, (1 << bits) - 1, 1 << bits]).collect();
    let mut bytes = Vec::new();
    for number in &numbers {
        push_varint(&mut bytes, *number);
    }

    let mut rest = bytes.as_slice();
    assert_eq!(std::iter::from_fn(|| take_varint(&mut rest)).collect::<Vec<_>>(), numbers);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, max_shrink_iters: 50, ..ProptestConfig::default() })]

    #[test]
    fn rows_of_all_types_come_back(
        seeds in vec(proptest::option::of((any::<i64>(), 0..64).prop_map(|(n, bits)| n >> bits)), 1..200),
        damage in vec(any::<(usize, u8)>(), 20),
    ) {
        let rows = of_all_types(&seeds);
        let format = RowFormat::new(&rows.schema()).unwrap();
        let mut encoded = Rows::default();
        let mut again = Rows::default();
        format.encode(&rows, &mut encoded).unwrap();

        let decoded = format.decode(encoded.iter()).unwrap();
        for (got, wanted) in decoded.columns().iter().zip(rows.columns()) {
            prop_assert_eq!(got, wanted);
        }

        // Neither the position in a batch nor the value under a NULL affects the bytes.
        for from in [0, seeds.len() / 2, seeds.len()] {
            format.encode(&decoded.slice(from, seeds.len() - from), &mut again).unwrap();
            prop_assert!(again.iter().eq(encoded.iter().skip(from)));
        }
        prop_assert!(format.decode_columns([format.null_row()]).unwrap().iter().all(|c| c.logical_null_count() == 1));

        for (at, byte) in damage {
            let mut row = encoded.row(at % seeds.len()).to_vec();
            let at = at % row.len();
            prop_assert!(format.decode([&row[..at]]).is_err());
            row[at] = byte;
            let _no_panic = format.decode([row.as_slice()]);
        }
    }

    #[test]
    fn timers_come_as_from_a_sorted_map(steps in vec((0..10, -50_i64..50, 0_u8..9), 0..2000)) {
        let shard = &mut Shard::new(ShardOptions { budget_bytes: 1 << 30 });
        let mut timers = Tables::of(NodeId(1)).timers("t", 1);
        let mut model = BTreeMap::<(i64, u64, Vec<u8>), Vec<u8>>::new();
        let mut due = Due::default();
        for (step, time, n) in steps {
            // Keys that are prefixes of each other.
            let hash = u64::from(n % 3) << 62;
            let key = vec![0; n as usize / 3];
            let value = vec![step as u8; 40];
            match step {
                0 => {
                    let more = timers.take_due(shard, time, n.into(), &mut due);
                    let count = model.keys().filter(|(at, _, _)| *at <= time).count();
                    prop_assert_eq!((due.len(), more), (count.min(n.into()), count > n.into()));
                    for (i, value) in due.values.iter().enumerate() {
                        let timer = (due.times[i], due.keys.hashes[i], due.keys.key(i).to_vec());
                        prop_assert_eq!(model.pop_first(), Some((timer, value.to_vec())));
                    }
                }
                1 => prop_assert_eq!(timers.cancel(shard, time, hash, &key), model.remove(&(time, hash, key)).is_some()),
                _ => {
                    timers.set(shard, time, hash, &key, &value);
                    model.insert((time, hash, key), value);
                }
            }

            prop_assert_eq!(timers.earliest(shard), model.keys().next().map(|timer| timer.0));
        }
    }
}
