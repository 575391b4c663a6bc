//! The Nexmark queries with ranks and sessions, against what Flink answers.

use std::collections::{BTreeMap, BTreeSet};

use crate::golden::{answered, expected};

#[test]
fn sessions_and_last_bids_are_flinks() {
    for query in ["q11", "q18"] {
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
