//! Checks exact sums and deviations against big-integer fractions.
#![allow(clippy::unwrap_used, reason = "tests")]

use num_bigint::BigInt;
use proptest::prelude::*;
use tiderace_storage::{Shard, ShardOptions, TableId};

use super::exact::{EXACT_BYTES, Exact, Numeric, far_handle, sum_of, variance_of};
use crate::aggregate::value::Values;
use crate::ids::CoreId;

/// Doubles are multiples of 2^−1074.
const UNIT: u32 = 1074;

fn units(value: f64) -> BigInt {
    let fraction = value.to_bits() & ((1 << 52) - 1);
    let exponent = value.to_bits() >> 52 & 0x7ff;
    let units = if exponent == 0 { BigInt::from(fraction) } else { BigInt::from(fraction | 1 << 52) << (exponent - 1) };
    if value < 0.0 { -units } else { units }
}

/// Whether no double is nearer to `numerator / denominator` units.
fn is_nearest(value: f64, numerator: &BigInt, denominator: &BigInt) -> bool {
    if value.is_infinite() {
        let beyond = (units(f64::MAX) + (BigInt::from(1) << (971 + UNIT - 1))) * denominator;
        return if value > 0.0 { *numerator >= beyond } else { -numerator >= beyond };
    }

    let distance = |to: f64| {
        let distance = units(to) * denominator - numerator;
        if distance < BigInt::from(0) { -distance } else { distance }
    };

    value.is_finite()
        && [value.next_up(), value.next_down()]
            .into_iter()
            .filter(|next| next.is_finite())
            .all(|next| distance(value) <= distance(next))
}

/// The state after `rows`, merged in parts split at `cuts`; every other part is encoded as if sent between cores.
fn state<const SQUARES: bool>(rows: &[(f64, i64)], cuts: &[usize], of: Numeric, shard: &mut Shard) -> [u8; EXACT_BYTES] {
    let mut values = Values::new(TableId(0), CoreId(0));
    let table = shard.point(TableId(0), 0);

    let mut slot = [0; EXACT_BYTES];
    let mut part = Exact::<SQUARES>::default();
    for i in 0..=rows.len() {
        if i == rows.len() || cuts.contains(&i) {
            if i % 2 == 0 {
                let mut bytes = Vec::new();
                part.encode(&mut bytes);
                part = Exact::decode(&bytes);
            }
            if !part.merge_into(&mut slot) {
                part.merge_far(&mut slot, of, &mut values, table);
            }
            part = Exact::default();
        }

        if let Some((value, weight)) = rows.get(i) {
            if of == Numeric::Float { part.add_double(*value, *weight) } else { part.add_integer(*value as i128, *weight) }
        }
    }

    slot
}

fn double() -> BoxedStrategy<f64> {
    prop_oneof![
        any::<f64>().prop_filter("finite", |v| v.is_finite()),
        (-100_000_i32..100_000).prop_map(|cents| f64::from(cents) / 100.0),
        (0_i32..100).prop_map(|more| 1.7e15 + f64::from(more)),
        prop::sample::select(vec![0.0, -0.0, 1e20, 9.969_209_968_386_869e36, f64::MAX, f64::MIN, 5e-324, 1e-300]),
    ]
    .boxed()
}

/// Rows that stay and rows that are retracted, in random order.
fn rows(value: BoxedStrategy<f64>) -> impl Strategy<Value = (Vec<f64>, Vec<(f64, i64)>)> {
    (prop::collection::vec(value.clone(), 1..12), prop::collection::vec(value, 0..8)).prop_flat_map(|(live, gone)| {
        let come = live.iter().chain(&gone).map(|v| (*v, 1));
        let changes: Vec<(f64, i64)> = come.chain(gone.iter().map(|v| (*v, -1))).collect();
        (Just(live), Just(changes).prop_shuffle())
    })
}

/// `count · Σ x² − (Σ x)²` in squares of units.
fn spread(live: &[f64]) -> BigInt {
    let sum: BigInt = live.iter().map(|v| units(*v)).sum();
    let squares: BigInt = live.iter().map(|v| units(*v) * units(*v)).sum();
    squares * live.len() - &sum * &sum
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn sums_and_means_are_the_nearest_doubles((live, changes) in rows(double()), cuts in prop::collection::vec(0_usize..20, 0..4)) {
        let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 20 });
        let slot = state::<false>(&changes, &cuts, Numeric::Float, &mut shard);
        let table = shard.point(TableId(0), 0);
        let sum: BigInt = live.iter().map(|v| units(*v)).sum();
        for divisor in [1, live.len() as i64] {
            let value = sum_of(&slot, divisor, table);
            prop_assert!(is_nearest(value, &sum, &BigInt::from(divisor)), "{value} of {live:?} over {divisor}");
        }
        prop_assert_eq!(table.len(), usize::from(far_handle(&slot).is_some()), "no value is left over");
    }

    #[test]
    fn variances_are_the_nearest_doubles(
        (live, changes) in prop_oneof![rows(double()), rows((-50_i64..50).prop_map(|v| (1_700_000_000_000_000 + v) as f64).boxed())],
        cuts in prop::collection::vec(0_usize..20, 0..4), sample in any::<bool>(),
    ) {
        let whole = live.iter().all(|v| v.fract() == 0.0 && v.abs() < 1e18);
        for of in [Numeric::Float, Numeric::Whole] {
            if of == Numeric::Whole && !(whole && changes.iter().all(|(v, _)| v.fract() == 0.0 && v.abs() < 1e18)) {
                continue;
            }

            let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 20 });
            let slot = state::<true>(&changes, &cuts, of, &mut shard);
            let table = shard.point(TableId(0), 0);
            let divisor = live.len() - usize::from(sample);
            let Some(variance) = variance_of(&slot, of, sample, false, table) else {
                prop_assert_eq!(divisor, 0);
                continue;
            };

            let denominator = (BigInt::from(live.len()) * divisor) << UNIT;
            prop_assert!(is_nearest(variance, &spread(&live), &denominator), "{variance} of {live:?}");

            let deviation = variance_of(&slot, of, sample, true, table).unwrap();
            if variance.is_normal() {
                prop_assert_eq!(deviation, variance.sqrt());
            }
        }
    }
}

#[test]
fn a_deviation_beside_squares_out_of_range_is_there() {
    let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 20 });
    for unit in [1e300, 1e-300] {
        let slot = state::<true>(&[(unit, 1), (3.0 * unit, 1)], &[], Numeric::Float, &mut shard);
        let deviation = variance_of(&slot, Numeric::Float, false, true, shard.point(TableId(0), 0)).unwrap();
        assert!((deviation / unit - 1.0).abs() < 1e-15, "{deviation}");
    }
}

/// A slot as an earlier version wrote it: the sum of 0.1, 0.2 and 1e17 as two doubles, with their count.
#[test]
fn a_sum_of_layout_1_is_shown_as_it_was_and_gone_on_from() {
    let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 20 });
    let mut values = Values::new(TableId(0), CoreId(0));
    let table = shard.point(TableId(0), 0);
    let mut slot = [0; EXACT_BYTES];
    slot[..8].copy_from_slice(&1e17_f64.to_le_bytes());
    slot[8..16].copy_from_slice(&0.3_f64.to_le_bytes());
    slot[16] = 3;
    assert_eq!(sum_of(&slot, 1, table), 1e17);

    let mut change = Exact::<false>::default();
    change.add_double(1e17, -1);
    assert!(!change.merge_into(&mut slot), "it isn't a window yet");

    change.merge_far(&mut slot, Numeric::Float, &mut values, table);
    assert_eq!(sum_of(&slot, 1, table), 0.3);

    let mut rest = Exact::<false>::default();
    rest.add_double(0.1, -1);
    rest.add_double(0.2, -1);
    assert!(rest.merge_into(&mut slot), "now it is");
    assert!(sum_of(&slot, 1, table) != 0.0, "0.1 and 0.2 are not the double 0.3");

    Exact::<false>::settle(&mut slot, Numeric::Float, &mut values, table);
    assert_eq!((sum_of(&slot, 1, table), table.len()), (0.0, 0), "without rows nothing is left");
}
