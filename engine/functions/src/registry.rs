//! The list of all scalar functions: registers them with DataFusion, and describes them for `tiderace functions`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use datafusion::common::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::ScalarUDF;

use crate::call::{self, Builtin, Function};
use crate::properties::{Fails, Properties, ZoneUse};
use crate::{collection, datetime, json, number, postgres, text};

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
        collection::array::FUNCTIONS,
        datetime::clock::FUNCTIONS,
        datetime::date_bin::FUNCTIONS,
        collection::element::FUNCTIONS,
        text::hash::FUNCTIONS,
        datetime::interval::FUNCTIONS,
        json::query::FUNCTIONS,
        json::construct::FUNCTIONS,
        text::regex::FUNCTIONS,
        number::sign::FUNCTIONS,
        text::strings::FUNCTIONS,
        datetime::convert::FUNCTIONS,
        datetime::add::FUNCTIONS,
        datetime::round::FUNCTIONS,
        text::url::FUNCTIONS,
        datetime::zone::FUNCTIONS,
        text::charsets::FUNCTIONS,
        text::encodings::FUNCTIONS,
        text::flink::FUNCTIONS,
        text::flink_casts::FUNCTIONS,
        text::java_regex::FUNCTIONS,
        text::printf::FUNCTIONS,
        text::search::FUNCTIONS,
        collection::bitmap::FUNCTIONS,
        collection::flink::FUNCTIONS,
        collection::map::FUNCTIONS,
        collection::whole::FUNCTIONS,
        json::clauses::FUNCTIONS,
        json::text::FUNCTIONS,
        datetime::convert_tz::FUNCTIONS,
        datetime::overlaps::FUNCTIONS,
        datetime::fields::FUNCTIONS,
        text::any_pattern::FUNCTIONS,
        postgres::calls::FUNCTIONS,
    ]
    .into_iter()
    .flatten()
}

/// The properties of the function with this name, which is not an alias.
pub fn properties_of(name: &str) -> Properties {
    static OWN: LazyLock<BTreeMap<&str, Properties>> =
        LazyLock::new(|| own().map(|function| (function.name, function.properties)).collect());

    OWN.get(name).copied().unwrap_or_else(|| match name {
        // Ours that have no table entry.
        number::cast::NUMBER_CAST | "read_instant" => Properties::PARTIAL,
        number::cast::NUMBER_TRY_CAST => Properties::TOTAL,
        number::decimal_math::DECIMAL_QUOTIENT => Properties::BY_SECOND_ARGUMENT,
        datetime::date_part::NAME => Properties::TOTAL.hoisted().in_zone(ZoneUse::Fields),
        // DataFusion's.
        "sqrt" | "ln" | "log" | "log2" | "log10" => Properties { fails: Fails::OutsideDomain, ..Properties::PLAIN },
        "power" | "asin" | "acos" | "factorial" | "chr" | "decode" | "make_date" | "make_time" => Properties::PARTIAL,
        "regexp_count" | "regexp_instr" | "regexp_like" | "regexp_match" => Properties::BY_SECOND_ARGUMENT,
        "get_field" | "coalesce" | "nullif" | "greatest" | "least" => Properties::TOTAL,
        "btrim" | "character_length" => Properties::TOTAL.hoisted(),
        "ltrim" | "rtrim" | "octet_length" => Properties::PLAIN.hoisted(),
        _ => Properties::PLAIN,
    })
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
pub const REWRITTEN: &[(&str, &str, &str)] = &[
    ("if", "if(condition, then, else)", "Returns `then` if the condition is true, otherwise `else`."),
    ("mod", "mod(a, b)", "The remainder of a / b, with the sign of a: a % b."),
    (
        "locate",
        "locate(part, text [, start])",
        "The position (from 1) of the first occurrence of `part` in `text`, searching from `start`; 0 if not found.",
    ),
    ("e", "e()", "Euler's number."),
    ("elt", "elt(n, value, …)", "The nth of the values, from 1; NULL if there is none."),
    ("rand_integer", "rand_integer(bound)", "A random INT from 0 to bound - 1."),
    ("grouping_id", "grouping_id(key, …)", "The same as grouping(key, …): a bit for each key that the row's grouping set lacks."),
    ("object_of", "object_of('class', 'field', value, …)", "A ROW with these fields."),
    ("map_of", "MAP[key, value, …]", "A MAP of these keys and values; also map_of(key, value, …)."),
    (
        "make_interval",
        "make_interval([years, months, weeks, days, hours, mins, secs])",
        "An INTERVAL of these fields, which are 0 by default and may be named: make_interval(days => 2).",
    ),
    ("json_build_array", "json_build_array(value, …)", "A JSON array of the values, as in PostgreSQL. NULL becomes null."),
    ("json_build_object", "json_build_object(key, value, …)", "A JSON object of the keys and values, as in PostgreSQL."),
    ("jsonb_build_array", "jsonb_build_array(value, …)", "Like json_build_array, in the spelling of jsonb."),
    ("jsonb_build_object", "jsonb_build_object(key, value, …)", "Like json_build_object, with sorted keys that don't repeat."),
    ("to_jsonb", "to_jsonb(value)", "A value as JSON in the spelling of jsonb; NULL for NULL."),
    ("timezone", "timezone(zone, time)", "The same as time AT TIME ZONE zone."),
    (
        "timestampadd",
        "timestampadd(unit, count, time)",
        "Adds `count` units to `time`: SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER or YEAR.",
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
pub fn date_part() -> ScalarUDF {
    ScalarUDF::new_from_impl(datetime::date_part::DatePart::new())
}

/// Looks up a built-in function for the planner to call.
pub fn builtin(name: &str) -> Result<ScalarUDF> {
    let function = own().find(|function| function.name == name);
    let function =
        function.ok_or_else(|| call::error(crate::error::Code::Internal, format!("unknown built-in function {name}")))?;
    Ok(ScalarUDF::new_from_impl(Builtin::new(function)))
}

/// Whether a Java or PostgreSQL pattern includes a time zone. Invalid patterns are reported where they are used.
pub fn pattern_says_zone(text: &str) -> bool {
    datetime::pattern::Pattern::either(text)
        .or_else(|_| datetime::pattern::Pattern::postgres(text))
        .or_else(|_| datetime::pattern::Pattern::java(text))
        .is_ok_and(|pattern| pattern.has_zone())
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

    for (name, signature, doc) in json::query::FOREIGN {
        found.insert((*name).to_owned(), entry(name, &[], "json", signature, doc));
    }

    for (name, signature, doc) in REWRITTEN {
        found.insert((*name).to_owned(), entry(name, &[], "other", signature, doc));
    }

    for function in own().filter(|function| function.family != call::INTERNAL) {
        found.insert(
            function.name.to_owned(),
            entry(function.name, function.aliases, function.family, function.signature, function.doc),
        );
    }

    found.insert(
        datetime::date_part::NAME.to_owned(),
        entry(datetime::date_part::NAME, &["datepart"], "time", datetime::date_part::SIGNATURE, datetime::date_part::DOC),
    );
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_search_for_a_pattern_declares_that_the_pattern_can_fail() {
        for function in list().iter().filter(|function| function.name.starts_with("regexp_")) {
            assert_eq!(properties_of(&function.name).fails, Fails::BySecondArgument, "{}", function.name);
        }
    }
}
