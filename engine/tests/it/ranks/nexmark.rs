//! The Nexmark queries with ranks and sessions, against Flink's results.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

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
    let got = answered("q19", 2);
    let flinks = expected("q19");
    assert_eq!(got.values().sum::<i64>(), flinks.values().sum::<i64>());

    for which in [&[0, 2, 7][..], &[0, 1, 2, 3, 4, 5, 6]] {
        assert_eq!(columns(&got, which).symmetric_difference(&columns(&flinks, which)).next(), None);
    }
}

/// Flink can't plan q6. The model closes the auctions one by one, and remembers each seller's last ten prices.
#[test]
fn average_prices_of_sellers_are_those_computed_by_hand() {
    let events: Vec<serde_json::Value> =
        unpacked("events.jsonl.gz").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let of_kind = |kind: i64, names: [&'static str; 4]| {
        events.iter().filter(move |event| event["t"] == kind).map(move |event| names.map(|name| event[name].as_i64().unwrap()))
    };
    let mut auctions: Vec<_> = of_kind(1, ["expires", "id", "seller", "dateTime"]).collect();
    auctions.sort_unstable();

    let mut bids: BTreeMap<i64, Vec<(i64, i64)>> = BTreeMap::new();
    for [auction, _, time, price] in of_kind(2, ["auction", "bidder", "dateTime", "price"]) {
        bids.entry(auction).or_default().push((time, price));
    }

    let mut sellers = BTreeMap::<i64, VecDeque<i64>>::new();
    let mut by_hand = BTreeMap::new();
    let mut forgotten = 0;
    for [closes, id, seller, opens] in auctions {
        let valid = bids.get(&id).into_iter().flatten().filter(|(time, _)| (opens..=closes).contains(time));
        let Some(price) = valid.map(|(_, price)| *price).max() else { continue };
        let prices = sellers.entry(seller).or_default();
        prices.push_back(price);
        if prices.len() > 10 {
            prices.pop_front();
            forgotten += 1;
        }
        *by_hand.entry(format!("{seller}\t{}", prices.iter().sum::<i64>() / prices.len() as i64)).or_insert(0) += 1;
    }

    assert!(forgotten > 100, "{forgotten}");
    assert!(answered("q6", 2) == by_hand);
}
