//! Scalar functions: all of DataFusion's, plus those of Flink and PostgreSQL that it lacks or defines differently.
//!
//! One file per family; each lists its [`Function`]s in a table, which is what [`register`] registers and [`list`] prints. They
//! take whole columns: text as `Utf8View`, times in µs. Substrings share their input's buffer. An error is about one row, and is
//! a [`Diagnostic`](crate::error::Diagnostic) inside
//! [`DataFusionError::External`](datafusion::common::DataFusionError::External).
//!
//! Some functions are only another way to write an expression (`IF`, `MOD`, `FLOOR(ts TO DAY)`, …): the parser rewrites those
//! (`tiderace_engine::sql`), and they are listed in [`REWRITTEN`].

mod array;
mod call;
mod checked_call;
mod clock;
mod date_bin;
mod date_part;
mod decimal;
mod decimal_math;
mod element;
mod flink;
mod hash;
mod interval;
mod json;
mod json_make;
mod json_path;
mod number_cast;
mod number_format;
mod regex;
mod sign;
mod substrings;
mod text;
mod time;
mod time_add;
mod time_cut;
mod time_format;
mod time_round;
mod time_text;
mod time_unit;
mod url;
mod value_limit;
mod zone;

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::ScalarUDF;

pub use crate::time::interval_text::with_interval_texts;
use call::{Builtin, Function};
#[doc(hidden)]
pub use checked_call::CheckedCall;
#[doc(hidden)]
pub use decimal::{DIGITS_MAX as DECIMAL_DIGITS_MAX, average, exact as exact_decimal};
#[doc(hidden)]
pub use decimal_math::{DECIMAL_PRODUCT, DECIMAL_QUOTIENT, DecimalMath};
pub use flink::{FLINK_DIFFERENCES, FlinkDifference};
#[doc(hidden)]
pub use interval::{INTERVAL_DIVIDED, INTERVAL_LENGTH, INTERVAL_TEXT, INTERVAL_TIMES, JUSTIFY_INTERVAL};
#[doc(hidden)]
pub use json_make::EMBEDDED as EMBEDDED_JSON;
#[doc(hidden)]
pub use number_cast::{NUMBER_CAST, NUMBER_TRY_CAST, cast_constant, casts_numbers, number_cast};
#[doc(hidden)]
pub use regex::SIMILAR_TO;
#[doc(hidden)]
pub use time_add::{DATE_ADD, DATE_SUBTRACT};
#[doc(hidden)]
pub use time_cut::{TIME_CUT, cuts_times, least_digits, time_cut};
#[doc(hidden)]
pub use time_text::{TIME_TEXT, WRITTEN_TIME, as_written, list_text, read_instant, time_text, with_seconds, written_time};
#[doc(hidden)]
pub use time_unit::is_unit_of_time;
#[doc(hidden)]
pub use value_limit::{VALUE_BYTES_MAX, longest_value};
#[doc(hidden)]
pub use zone::AT_TIME_ZONE;

/// A function's entry in `tiderace functions`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FunctionDoc {
    /// Its name, in lower case.
    pub name: String,
    /// Alternative names.
    pub aliases: Vec<String>,
    /// The category: `text`, `time`, `json`, …
    pub family: String,
    /// The call syntax: `split_index(text, separator, index)`.
    pub signature: String,
    /// One sentence.
    pub doc: String,
}

/// Our own functions, family by family.
fn own() -> impl Iterator<Item = &'static Function> {
    [
        array::FUNCTIONS,
        clock::FUNCTIONS,
        date_bin::FUNCTIONS,
        element::FUNCTIONS,
        hash::FUNCTIONS,
        interval::FUNCTIONS,
        json::FUNCTIONS,
        json_make::FUNCTIONS,
        regex::FUNCTIONS,
        sign::FUNCTIONS,
        text::FUNCTIONS,
        time::FUNCTIONS,
        time_add::FUNCTIONS,
        time_round::FUNCTIONS,
        url::FUNCTIONS,
        zone::FUNCTIONS,
    ]
    .into_iter()
    .flatten()
}

/// Other names for functions of DataFusion.
const ALIASES: &[(&str, &[&str])] = &[
    ("ceil", &["ceiling"]),
    ("character_length", &["len"]),
    ("lower", &["lcase"]),
    ("upper", &["ucase"]),
    ("random", &["rand"]),
    ("regexp_like", &["regexp"]),
    ("trunc", &["truncate"]),
    ("uuid", &["gen_random_uuid"]),
];

/// Functions of DataFusion that are left out: they would be folded to a constant, or mean something else here.
const REPLACED: &[&str] = &[
    "regexp_replace",
    "array_remove",
    "array_remove_all",
    "array_replace",
    "array_replace_all",
    "now",
    "current_date",
    "current_time",
    "date_bin",
    "date_part",
    "date_trunc",
    "to_char",
    "to_date",
    "to_timestamp",
    "from_unixtime",
];

/// Functions that the parser rewrites into other expressions: name, signature, meaning.
#[doc(hidden)]
pub const REWRITTEN: &[(&str, &str, &str)] = &[
    (
        "if",
        "if(condition, then, else)",
        "`then` where the condition holds, else `else`: CASE WHEN condition THEN then ELSE else END.",
    ),
    ("mod", "mod(a, b)", "The remainder of a / b, with the sign of a: a % b."),
    ("locate", "locate(part, text)", "Where `part` first stands in `text`, from 1; 0: nowhere. The same as strpos(text, part)."),
    ("map_of", "MAP[key, value, …]", "A MAP of these keys and values; also map_of(key, value, …)."),
    (
        "timestampadd",
        "timestampadd(unit, count, time)",
        "`time` moved on by so many units: SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER or YEAR.",
    ),
];

/// Registers all scalar functions, DataFusion's and ours. Ours win on a name conflict.
pub fn register(registry: &mut dyn FunctionRegistry) -> Result<()> {
    for function in datafusion::functions::all_default_functions()
        .into_iter()
        .chain(datafusion::functions_nested::all_default_nested_functions())
    {
        if REPLACED.contains(&function.name()) {
            continue;
        }
        let more = ALIASES.iter().find(|(name, _)| *name == function.name()).map(|(_, aliases)| *aliases);
        match more {
            Some(aliases) => registry.register_udf(Arc::new(function.as_ref().clone().with_aliases(aliases.iter().copied())))?,
            None => registry.register_udf(function)?,
        };
    }
    datafusion_functions_json::register_all(registry)?;
    for name in REPLACED {
        registry.deregister_udf(name)?;
    }
    for function in own() {
        registry.register_udf(Arc::new(ScalarUDF::new_from_impl(Builtin::new(function))))?;
    }
    registry.register_udf(Arc::new(date_part()))?;
    Ok(())
}

/// The function that implements EXTRACT.
#[doc(hidden)]
pub fn date_part() -> ScalarUDF {
    ScalarUDF::new_from_impl(date_part::DatePart::new())
}

/// Looks up a built-in function for the planner to call.
#[doc(hidden)]
pub fn builtin(name: &str) -> Result<ScalarUDF> {
    let function = own().find(|function| function.name == name);
    let function =
        function.ok_or_else(|| call::error(crate::error::Code::Internal, format!("there is no built-in function {name}")))?;
    Ok(ScalarUDF::new_from_impl(Builtin::new(function)))
}

/// Whether a Java or PostgreSQL pattern includes a time zone. Invalid patterns are reported where they are used.
#[doc(hidden)]
pub fn pattern_says_zone(text: &str) -> bool {
    time_format::Pattern::either(text).or_else(|_| time_format::Pattern::postgres(text)).is_ok_and(|pattern| pattern.has_zone())
}

/// Every scalar function, by name.
#[must_use]
pub fn list() -> Vec<FunctionDoc> {
    let mut found: BTreeMap<String, FunctionDoc> = BTreeMap::new();
    for function in datafusion::functions::all_default_functions()
        .into_iter()
        .chain(datafusion::functions_nested::all_default_nested_functions())
    {
        if REPLACED.contains(&function.name()) {
            continue;
        }
        let doc = function.documentation();
        let mut aliases = function.aliases().to_vec();
        aliases.extend(
            ALIASES
                .iter()
                .filter(|(name, _)| *name == function.name())
                .flat_map(|(_, more)| more.iter().map(|alias| (*alias).to_owned())),
        );
        let family = doc.map_or("other", |doc| doc.doc_section.label).trim_end_matches(" Functions").to_ascii_lowercase();
        let first = |text: &str| text.split("\n\n").next().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
        found.insert(
            function.name().to_owned(),
            FunctionDoc {
                name: function.name().to_owned(),
                aliases,
                family,
                signature: doc.map_or_else(|| format!("{}(…)", function.name()), |doc| first(&doc.syntax_example)),
                doc: doc.map_or_else(String::new, |doc| first(&doc.description)),
            },
        );
    }
    for (name, signature, doc) in json::FOREIGN {
        found.insert((*name).to_owned(), entry(name, &[], "json", signature, doc));
    }
    for (name, signature, doc) in REWRITTEN {
        found.insert((*name).to_owned(), entry(name, &[], "other", signature, doc));
    }
    for function in own() {
        found.insert(
            function.name.to_owned(),
            entry(function.name, function.aliases, function.family, function.signature, function.doc),
        );
    }
    found.insert(date_part::NAME.to_owned(), entry(date_part::NAME, &["datepart"], "time", date_part::SIGNATURE, date_part::DOC));
    found.into_values().collect()
}

fn entry(name: &str, aliases: &[&str], family: &str, signature: &str, doc: &str) -> FunctionDoc {
    FunctionDoc {
        name: name.to_owned(),
        aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
        family: family.to_owned(),
        signature: signature.to_owned(),
        doc: doc.to_owned(),
    }
}
