//! The Nexmark queries with ranks and sessions, against Flink's results.

use std::collections::{BTreeMap, BTreeSet};

use crate::golden::{answered, expected, unpacked};

#[test]
fn winning_bids_sessions_and_last_bids_are_flinks() {
    for query in ["q9", "q11", "q18"] {
        assert!(answered(query, 2) == expected(query), "{query}");
    }
}

/// Bids of one price may rank either way, so ranks are compared by price.
#[test]
fn highest_bids_are_flinks() {
    let columns = |rows: &BTreeMap<String, i64>, which: &[usize]| -> BTreeSet<String> {
        rows.keys().map(|row| which.iter().filter_map(|at| row.split('\t').nth(*at)).collect::<Vec<_>>().join("\t")).collect()
    };
    let (got, flinks) = (answered("q19", 2), expected("q19"));
    assert_eq!(got.values().sum::<i64>(), flinks.values().sum::<i64>());
    for which in [&[0, 2, 7][..], &[0, 1, 2, 3, 4, 5, 6]] {
        assert_eq!(columns(&got, which).symmetric_difference(&columns(&flinks, which)).next(), None);
    }
}

/// Flink can't plan q6. As it is published, it averages each valid bid with the ten before it on the seller's auctions.
#[test]
fn average_prices_of_sellers_are_those_computed_by_hand() {
    let events: Vec<serde_json::Value> =
        unpacked("events.jsonl.gz").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let of_kind = |kind: i64, names: [&'static str; 4]| {
        events.iter().filter(move |event| event["t"] == kind).map(move |event| names.map(|name| event[name].as_i64().unwrap()))
    };
    let auctions: BTreeMap<_, _> =
        of_kind(1, ["id", "seller", "dateTime", "expires"]).map(|[id, rest @ ..]| (id, rest)).collect();
    let mut sellers: BTreeMap<i64, BTreeMap<i64, i64>> = BTreeMap::new();
    for [auction, _, time, price] in of_kind(2, ["auction", "bidder", "dateTime", "price"]) {
        if let Some([seller, ..]) = auctions.get(&auction).filter(|[_, from, to]| (from..=to).contains(&&time)) {
            sellers.entry(*seller).or_default().insert(time, price);
        }
    }
    let mut by_hand = BTreeMap::new();
    for (seller, prices) in sellers {
        let prices: Vec<i64> = prices.into_values().collect();
        for frame in (0..prices.len()).map(|last| &prices[last.saturating_sub(10)..=last]) {
            *by_hand.entry(format!("{seller}\t{}", frame.iter().sum::<i64>() / frame.len() as i64)).or_insert(0) += 1;
        }
    }
    assert!(by_hand.len() > 1000 && answered("q6", 2) == by_hand);
}
