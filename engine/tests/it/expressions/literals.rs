//! String literals that stand for arrays, bytes and numbers, in jobs and in batch queries.

use super::rows_given::{in_job, in_query};

fn in_both(columns: &str) -> [Result<String, String>; 2] {
    let sql = format!("SELECT {columns} FROM (VALUES (1.25, 'a', x'00ff')) t (d, s, b)");
    [in_job(&sql, 1), in_query(&sql)]
}

#[test]
fn a_literal_takes_the_type_of_its_place() {
    for (columns, expected) in [
        ("s = ANY('{a,b}'::TEXT[]), s = ANY('{a}'), s = ANY('{}'), cardinality('{}'::TEXT[])", "true,true,false,0"),
        ("'{{1},{2,3}}'::INT[][], TRY_CAST('1' AS INT[]) IS NULL", "[[1], [2, 3]],true"),
        ("d IN ('1.251', '30'), d BETWEEN '1.251' AND '3', '1.251' IN (SELECT 1.25)", "false,false,false"),
        ("nullif(d, '1.251'), CASE d WHEN '1.251' THEN 1 ELSE 0 END, greatest(d, '1.251')", "1.25,0,1.251"),
        (r"'\x00ff'::BYTEA, CAST('\x00ff' AS BYTEA), x'00ff', b = '\x00ff'", "00ff,00ff,00ff,true"),
        (r"CAST('\x0' AS BYTES), TRY_CAST('\x0' AS BYTEA) IS NULL", "5c7830,true"),
    ] {
        for outcome in in_both(columns) {
            assert_eq!(outcome.as_deref(), Ok(expected), "{columns}");
        }
    }
}

#[test]
fn any_is_null_if_only_a_null_element_could_match() {
    for (comparison, expected) in [
        ("s = ANY('{a,NULL}'::TEXT[])", "true"),
        ("s = ANY('{b,NULL}'::TEXT[])", "null"),
        ("s = ANY('{b}'::TEXT[])", "false"),
        ("s = ANY(NULL::TEXT[])", "null"),
        ("s = ANY(NULL)", "null"),
        ("nullif(s, 'a') = ANY('{}'::TEXT[])", "false"),
        ("d > ANY(make_array(d, NULL))", "null"),
        ("d >= ANY(make_array(d, NULL))", "true"),
    ] {
        for outcome in in_both(&format!("coalesce(CAST({comparison} AS TEXT), 'null')")) {
            assert_eq!(outcome.as_deref(), Ok(expected), "{comparison}");
        }
    }
}

#[test]
fn what_cannot_be_computed_exactly_fails() {
    for (columns, expected) in [
        ("'a'::TEXT[]", "as an array"),
        ("'{{a}}'::TEXT[]", "as an array"),
        ("d = '1.250000000000000000000000000000000000000001'", "as DECIMAL"),
        ("(SELECT 9223372036854775807) + length(s)", "TR-2001"),
        ("(SELECT count(*) FROM (SELECT 1 AS n) u WHERE n = 9223372036854775807 + length(s))", "TR-2001"),
    ] {
        for outcome in in_both(columns) {
            assert!(outcome.as_ref().is_err_and(|error| error.contains(expected)), "{columns}: {outcome:?}");
        }
    }
}
