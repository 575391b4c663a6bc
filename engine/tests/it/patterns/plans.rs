//! What the planner shows of a pattern.

use tiderace_engine::error::Code;
use tiderace_engine::plan::{ExplainFormat, JobPlan, Planner};

use super::TABLE;

fn query(condition: &str) -> String {
    format!(
        "SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES A.v AS v PATTERN (A+ B) WITHIN INTERVAL '1' HOUR DEFINE B AS {condition})"
    )
}

fn plan(statements: &str) -> JobPlan {
    Planner::new().plan(&format!("{} {statements}", TABLE.replace("memory", "datagen"))).unwrap()
}

#[test]
fn plain_comparisons_need_no_batch() {
    for (condition, needs_batch) in [
        ("LAST(A.v, 1) IS NULL OR v > max(A.v) AND count(A.*) < 5", false),
        ("ts > FIRST(A.ts)", false),
        ("v > sum(A.v)", true),
        ("v / A.v > 2", true),
    ] {
        let text = plan(&query(condition)).explain(ExplainFormat::Text);
        assert_eq!(text.contains("batches"), needs_batch, "{text}");
    }
}

#[test]
fn a_view_is_shown_as_it_was_written() {
    let create = format!("CREATE VIEW m AS\n{}", query("v > A.v"));
    assert_eq!(plan(&format!("{create}; SHOW CREATE VIEW m; SELECT * FROM m")).texts, [create]);
}

#[test]
fn a_greedy_quantifier_that_can_give_rows_back_is_noted() {
    for (pattern, has_note) in [
        ("A+ B", true),
        ("A B* A", true),
        ("A{1,3} B", true),
        ("A? B", true),
        ("A+? B", false),
        ("A{3} B", false),
        ("A B+", false),
    ] {
        let notes = plan(&query("v > 0").replace("A+ B", pattern)).notes;
        let is_noted = notes.iter().any(|note| note.code == Code::OtherInFlink && note.message.contains("greedy"));
        assert_eq!(is_noted, has_note, "{pattern}");
    }
}
