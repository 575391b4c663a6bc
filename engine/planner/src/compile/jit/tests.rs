//! Compiled code against the kernels, on SQL as the planner translates it.
//!
//! `TIDERACE_SEED=n` replays one generated query, `TIDERACE_QUERIES=n` runs more.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Decimal128Array, Float64Array, Int64Array, RecordBatch, StringViewArray};
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Schema};
use arrow::util::display::array_value_to_string;
use serde_json::Value;
use tiderace_base::batch::DeltaBatch;

use crate::error::Code;
use crate::operators::chain::{ChainCx, FusedChain};
use crate::operators::{RowAccounts, RowPolicy, Watermark};
use crate::plan::{ExplainFormat, JobPlan, Planner};
use crate::runtime::{Job, JobOptions};
use crate::settings::compilation::{Compilation, SETTING};
use crate::stream::op::StreamOp;

const TABLE: &str = "CREATE TABLE t (t TINYINT, s SMALLINT, i INT, j INT, b BIGINT, c BIGINT, r REAL, d DOUBLE, e DOUBLE,
    m DECIMAL(9, 2), n DECIMAL(24, 4), f BOOLEAN, g BOOLEAN, w STRING, ts TIMESTAMP(6), day DATE) WITH (connector = 'datagen');";

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    fn word(&mut self, words: &'static str) -> &'static str {
        self.pick(&words.split('|').collect::<Vec<_>>())
    }

    /// `template` with a number for each `#`, and a condition for each `?`.
    fn filled(&mut self, template: &str, depth: usize) -> String {
        let part = |symbol| match symbol {
            '#' => self.number(depth),
            '?' => self.condition(depth),
            other => other.to_string(),
        };
        template.chars().map(part).collect()
    }

    fn number(&mut self, depth: usize) -> String {
        if depth == 0 {
            let columns = "t|s|i|j|b|c|i|b|r|d|e|d|m|n";
            let constants = "0|1|-1|3|7|100|0.5|-2.25|1e0|2147483647|4611686018427387904|CAST(NULL AS INT)|char_length(w)";
            return if self.below(4) == 0 { self.word(constants) } else { self.word(columns) }.to_owned();
        }

        let template = self.word(
            "(# + #)|(# - #)|(# * #)|(# + #)|(# - #)|(# * #)|(# / #)|(# % #)|(- #)|abs(#)|coalesce(#, #)|nullif(#, 0)|floor(#)|\
             CAST(# AS TYPE)|CAST(# AS TYPE)|TRY_CAST(# AS TYPE)|CAST(? AS INT)|CASE WHEN ? THEN # END|\
             CASE WHEN ? THEN # ELSE # END|CASE WHEN ? THEN # WHEN ? THEN # ELSE # END|CASE # WHEN 0 THEN # WHEN # THEN # END",
        );

        let types = "TINYINT|SMALLINT|INT|BIGINT|REAL|DOUBLE|DECIMAL(5, 1)|DECIMAL(18, 3)|DECIMAL(38, 6)";
        let template = template.replace("TYPE", self.word(types));
        let depth = self.below(depth);
        self.filled(&template, depth)
    }

    fn condition(&mut self, depth: usize) -> String {
        let simple = "(# OP #)|(# OP #)|(# OP #)|f|g|(f OP g)|(w = 'a')|(w LIKE 'b%')|(ts OP TIMESTAMP '1970-01-01 00:00:00')|\
            (day OP DATE '1970-01-03')|(# IS NULL)|(# IS NOT NULL)|(# BETWEEN # AND #)|(# IN (0, 1, 2, 5, -3))|\
            (# NOT IN (0, 1, 2, 5, NULL))";
        let compound = "(? AND ?)|(? OR ?)|(? AND ?)|(? OR ?)|(NOT ?)|(? IS TRUE)|(? IS NOT FALSE)|CASE WHEN ? THEN ? ELSE ? END";
        let template = if depth == 0 || self.below(2) == 0 { self.word(simple) } else { self.word(compound) };
        let template = template.replace("OP", self.word("=|<>|<|<=|>|>=|IS DISTINCT FROM|IS NOT DISTINCT FROM"));
        self.filled(&template, depth.saturating_sub(1))
    }

    fn query(&mut self) -> String {
        let columns = self.word("# AS x|# AS x|# AS x, # AS y|? AS x, # AS y|CASE WHEN ? THEN 'one' WHEN ? THEN w END AS x");
        let filter = self.word("|| WHERE ?");
        self.filled(&format!("SELECT {columns} FROM t{filter}"), 3)
    }

    /// Small values, and about one extreme in `extreme_every`. NULL slots hold such values too.
    fn column(&mut self, data_type: &DataType, rows: usize, extreme_every: usize, has_nulls: bool) -> ArrayRef {
        let mut values = |extremes: &[i128]| -> Vec<i128> {
            let value = |_| if self.below(extreme_every) == 0 { self.pick(extremes) } else { self.below(23) as i128 - 11 };
            (0..rows).map(value).collect()
        };
        let array: ArrayRef = match data_type {
            DataType::Boolean => Arc::new(values(&[0]).into_iter().map(|value| Some(value > 0)).collect::<BooleanArray>()),
            DataType::Utf8View => Arc::new(StringViewArray::from_iter_values((0..rows).map(|_| self.word("a|b|bcd|")))),
            DataType::Float32 | DataType::Float64 => {
                let extremes = [f64::NAN, f64::INFINITY, 0.0, f64::MAX, 5e-324, 1e39, 2147483647.5, 2e15 + 0.5, 3e15, 1e19, 0.1];
                let value = |_| match self.below(extreme_every) {
                    0 => self.pick(&extremes).copysign(self.pick(&[1.0, -1.0])),
                    _ => (self.below(23) as f64 - 11.0) / self.pick(&[1.0, -2.0, 3.0]),
                };
                Arc::new(Float64Array::from_iter_values((0..rows).map(value)))
            }
            DataType::Decimal128(precision, _) => {
                let max = 10_i128.pow((*precision).into()) - 1;
                let extremes =
                    [max, -max, i64::MAX.into(), i64::MIN.into(), 1 << 64, (1 << 53) + 1].map(|value| value.clamp(-max, max));
                let values = values(&extremes).into_iter().map(|value| if value.abs() < 12 { value * 125 } else { value });
                Arc::new(Decimal128Array::from_iter_values(values).with_data_type(data_type.clone()))
            }
            _ => {
                let end = 1_i128 << (8 * data_type.primitive_width().unwrap() - 1);
                let values = values(&[-end, 1 - end, end - 1, end / 2, -end / 2, end.isqrt() + 1, -1]);
                Arc::new(Int64Array::from_iter_values(values.into_iter().map(|value| value as i64)))
            }
        };

        let array = cast(&array, data_type).unwrap();
        let nulls: BooleanArray = (0..rows).map(|_| Some(self.below(5) == 0)).collect();
        if has_nulls { nullif(&array, &nulls).unwrap() } else { array }
    }

    /// A slice of a longer batch.
    fn batch(&mut self, schema: &Schema, rows: usize, extreme_every: usize) -> RecordBatch {
        let offset = self.below(70);
        let has_nulls = self.below(2) == 0;
        let columns = schema.fields().iter().map(|field| {
            let has_nulls = has_nulls && self.below(4) > 0;
            self.column(field.data_type(), offset + rows + 3, extreme_every, has_nulls)
        });
        RecordBatch::try_new(Arc::new(schema.clone()), columns.collect()).unwrap().slice(offset, rows)
    }
}

/// The only chain of a query.
struct Chains {
    input: Arc<Schema>,
    interpreted: FusedChain,
    compiled: FusedChain,
}

impl Chains {
    fn of(query: &str) -> Option<Self> {
        let plan = Planner::new().setting(SETTING, "never").plan(&format!("{TABLE} {query}")).ok()?;
        plan.stream.nodes.iter().find_map(|node| {
            let StreamOp::Chain { chain, .. } = &node.op else { return None };
            let input = plan.stream[node.inputs[0].from].schema.clone();
            let mut compiled = chain.clone();
            super::enable(&mut compiled, Compilation::Always);
            (!input.fields().is_empty()).then(|| Self { input, interpreted: chain.clone(), compiled })
        })
    }

    /// Asserts that both chains agree on a batch. Returns whether compiled code computed it, and the number of failed rows.
    fn compare(&self, rows: &RecordBatch, context: &str) -> (bool, usize) {
        let before = self.compiled.compiled_rows();
        let expected = outcome(&self.interpreted, rows);
        // Arrays compare floats by their bits.
        assert_eq!(outcome(&self.compiled, rows), expected, "{context}\n{rows:?}");
        (self.compiled.compiled_rows() > before, expected.1.len())
    }
}

/// The output of a chain, and the code, message and row of each error.
fn outcome(chain: &FusedChain, rows: &RecordBatch) -> (Vec<RecordBatch>, Vec<(Code, String, String)>) {
    let mut accounts = RowAccounts { policy: RowPolicy::DeadLetter, ..RowAccounts::default() };
    let mut cx = ChainCx { time_us: 0, watermark: Watermark::MIN, rows: &mut accounts };
    let parts = chain.apply(DeltaBatch::append(rows.clone()), &mut cx).unwrap();
    let errors = accounts.dead_letters.into_iter().map(|bad| (bad.code, bad.message, bad.raw)).collect();
    (parts.into_iter().map(|part| part.rows).collect(), errors)
}

#[test]
fn generated_expressions_give_the_values_and_errors_of_the_kernels() {
    let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let only = number("TIDERACE_SEED");
    let seeds = only.map_or(0..number("TIDERACE_QUERIES").unwrap_or(40), |seed| seed..seed + 1);
    let mut compiled_queries = 0;
    let mut batches = 0;
    let mut compiled_batches = 0;
    let mut failed_rows = 0;

    for seed in seeds.clone() {
        let mut random = Random(seed);
        let query = random.query();
        let Some(chains) = Chains::of(&query) else { continue };

        // One declined row hides the others of its batch, so most batches with extremes are small.
        let large = [(64, usize::MAX), (131, usize::MAX), (70, 200)];
        for (rows, extreme_every) in large.into_iter().chain([(1, 2), (2, 4), (3, 8)].repeat(16)) {
            let batch = random.batch(&chains.input, rows, extreme_every);
            let (is_compiled, failed) = chains.compare(&batch, &format!("TIDERACE_SEED={seed} {query}"));
            batches += 1;
            compiled_batches += usize::from(is_compiled);
            failed_rows += failed;
        }

        compiled_queries += usize::from(chains.compiled.compiled_rows() > 0);
    }

    let summary =
        format!("compiled {compiled_queries} queries, {compiled_batches} of {batches} batches; {failed_rows} rows failed");
    println!("{summary}");

    let is_thorough = compiled_queries * 4 > seeds.count() * 3 && compiled_batches * 2 > batches && failed_rows > 0;
    assert!(only.is_some() || is_thorough, "{summary}");
}

/// Each expression is one operation, or has guards that keep its small values from failing. So nothing may be declined.
#[test]
fn each_operation_is_compiled_and_agrees_at_the_extremes() {
    let expressions = "t + t|s - s * 2|CAST(s AS INT) * i|b + c|b - c|b * c|b / 7|b % 7|b / nullif(c, 0)|i % nullif(j, 0)|-b|-t|abs(b)|\
        abs(i)|d * e - d|r * r + r|-d|abs(r)|d / 3|d <= e|r > 0|b < c|f > g|i IS DISTINCT FROM j|d IS DISTINCT FROM e|f AND g|f OR NOT g|\
        i IN (1, 2, 3, 4, NULL)|ts > TIMESTAMP '1970-01-01 00:00:00'|m + n|m * n|n % 0.7|0.908 * b|CAST(b AS SMALLINT)|CAST(b AS REAL)|\
        CAST(b AS DOUBLE)|CAST(d AS BIGINT)|TRY_CAST(d AS INT)|CAST(d AS REAL)|CAST(n AS DOUBLE)|CAST(n AS BIGINT)|\
        CAST(n AS DECIMAL(9, 1))|CAST(i AS DECIMAL(9, 2))|j <> 0 AND i / j > 1|CASE WHEN c = 0 THEN 0 ELSE b / c END|\
        CASE WHEN e <> 0 THEN d / e END|CASE i WHEN 1 THEN b WHEN j THEN c END|CASE WHEN w = 'a' THEN i WHEN w LIKE 'b%' THEN -i END|\
        CASE WHEN d > 1 THEN 'high' WHEN d > 0 THEN 'low' ELSE 'none' END|round(d * e + 1, 2)|char_length(w) * i";

    let mut random = Random(0);
    for expression in expressions.split('|') {
        let chains = Chains::of(&format!("SELECT {expression} AS x FROM t")).expect(expression);
        for rows in [64, 131] {
            assert_eq!(chains.compare(&random.batch(&chains.input, rows, usize::MAX), expression), (true, 0), "{expression}");
        }
        for _ in 0..100 {
            chains.compare(&random.batch(&chains.input, 1, 2), expression);
        }
    }
}

#[test]
fn volatile_calls_and_guarded_calls_are_not_computed_ahead() {
    let compiles = |expression: &str| {
        let chains = Chains::of(&format!("SELECT {expression} AS x FROM t")).expect(expression);
        outcome(&chains.compiled, &Random(0).batch(&chains.input, 64, usize::MAX));
        chains.compiled.compiled_rows() > 0
    };
    assert_eq!(["d * floor(e) + e", "d * random() + e"].map(compiles), [true, false]);
    assert_eq!(["char_length(repeat(w, i)) > j AND f", "f AND char_length(repeat(w, i)) > j"].map(compiles), [true, false]);
}

const NUMBERS: &str = "SET 'explain.duration' = '1 h'; CREATE TABLE t (k BIGINT, twice AS k * 2) WITH (connector = 'datagen',
    'rows-per-second' = '1000000000', 'fields.k.kind' = 'sequence', 'fields.k.start' = '1', 'fields.k.end' = '1000');";
const TOTALS: &str = "SELECT k % 3 AS g, sum(CASE WHEN k > 500 THEN twice + 1 ELSE 0 END) AS total FROM t GROUP BY k % 3";

fn planned(mode: &str, statement: &str) -> JobPlan {
    Planner::new().cores(2).collect_results(true).plan(&format!("SET '{SETTING}' = '{mode}'; {NUMBERS} {statement}")).unwrap()
}

fn options() -> JobOptions {
    JobOptions { cores: 2, pin: false, ..JobOptions::default() }
}

#[test]
fn explain_analyze_marks_computed_columns_and_the_keys_and_arguments_of_aggregates() {
    let marked = |mode: &str, query: &str| -> Vec<(String, u64)> {
        let plan = planned(mode, &format!("EXPLAIN (ANALYZE, FORMAT JSON) {query}"));
        plan.analyses[0].run(options()).unwrap();
        // Each run counts only its own rows.
        let told: Value = serde_json::from_str(&plan.analyses[0].run(options()).unwrap()).unwrap();
        let mark = |node: &Value| Some((node["kind"].as_str()?.to_owned(), node["measured"]["compiled_rows"].as_u64()?));
        told["nodes"].as_array().unwrap().iter().filter_map(mark).filter(|(_, rows)| *rows > 0).collect()
    };

    let all_rows_of = |kind: &str| (kind.to_owned(), 1000);
    assert_eq!(marked("always", TOTALS), [all_rows_of("Source"), all_rows_of("Chain")]);
    assert_eq!(marked("always", "SELECT count(*) FROM t GROUP BY k % 3"), [all_rows_of("Chain")]);
    assert_eq!(marked("always", "SELECT sum(k * k) FROM t"), [all_rows_of("Chain")]);
    assert_eq!(marked("always", "SELECT x.k FROM t x JOIN t y ON x.k = y.k AND x.k * y.k > 9"), [all_rows_of("Join")]);
    assert_eq!(marked("never", TOTALS), []);

    let text = |mode| planned(mode, &format!("EXPLAIN ANALYZE {TOTALS}")).analyses[0].run(options()).unwrap();
    assert!(text("always").contains("compiled: 1000 rows") && !text("never").contains("compiled"));
}

#[test]
fn the_setting_changes_neither_results_nor_plans() {
    let never = planned("never", TOTALS);
    for mode in ["auto", "always", "never"] {
        let plan = planned(mode, TOTALS);
        assert!(plan.has_same_operators(&never));
        let texts = |plan: &JobPlan| (plan.definition().to_owned(), plan.fingerprint(), plan.explain(ExplainFormat::Json));
        assert_eq!(texts(&plan), texts(&never));
        Job::start(plan.graph, options()).wait().unwrap();
        let rows = plan.results[0].rows().unwrap().rows;
        let cell = |column: usize, row| array_value_to_string(rows.column(column), row).unwrap();
        let mut totals: Vec<String> = (0..rows.num_rows()).map(|row| format!("{} {}", cell(0, row), cell(1, row))).collect();
        totals.sort();
        assert_eq!(totals, ["0 250667", "1 251001", "2 249332"], "{mode}");
    }
}
