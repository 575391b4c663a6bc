//! An invalid constant argument is refused at planning; an argument that comes from a column never is.

use tiderace_engine::error::Code;
use tiderace_engine::plan::Planner;

fn planning_error(expr: &str) -> Option<Code> {
    let table = "CREATE TABLE t (s STRING, n BIGINT, b BYTES, a ARRAY<INT>, ts TIMESTAMP(3))
                 WITH ('connector' = 'filesystem', 'path' = '.', 'format' = 'json')";
    Planner::new().plan(&format!("{table}; SELECT {expr} AS x FROM t")).err().map(|errors| errors.0[0].code)
}

#[test]
fn an_invalid_constant_is_refused() {
    for expr in [
        "encode(s, 'UTF-9')",
        "encode(b, 'x')",
        "decode(s, 'x')",
        "array_sort(a, 'up')",
        "sha2(s, 1)",
        "convert_tz(s, 'UTC', 'Mars')",
        "regexp_extract_all(s, '(')",
        "json_query(s, '$[?(@.a)]' WITH WRAPPER)",
        "parse_url(s, 'NOPE')",
    ] {
        assert_eq!(planning_error(expr), Some(Code::InvalidArgument), "{expr}");
    }
}

#[test]
fn a_placeholder_causes_no_refusal() {
    for expr in [
        "decode(s, 'hex')",
        "decode(encode(s, 'base64'), 'base64')",
        "array_sort(a, 'DESC')",
        "array_slice(a, 2, 5)",
        "array_position(a, 1, 5)",
        "parse_url(s, 'HOST')",
        "parse_url('http://example.com/', s)",
        "regexp_extract('abc', s, 1)",
        "regexp_replace('abc', 'b', 'x', s)",
        "json_value('{}', s)",
        "to_timestamp_ltz(1, n)",
    ] {
        assert_eq!(planning_error(expr), None, "{expr}");
    }
}
