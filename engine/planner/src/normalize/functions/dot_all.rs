//! In PostgreSQL's regular expressions a dot also matches a line end, `[[:<:]]` begins a word, a group may be NULL, and `^`
//! doesn't match where a search starts. Those that only Flink or DuckDB has stay as they are.

use sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectNamePart, Value, VisitMut,
};

use super::synonyms::{filled, replace, text_of};
use crate::error::Result;
use crate::parse::names;

/// Besides `^`, the parts of a pattern that depend on the text before a match.
const LOOKING_BEHIND: [&str; 8] = [r"\A", r"\b", r"\B", r"\<", r"\>", "(?<", "[[:<:]]", "[[:>:]]"];

/// Our function that takes the arguments of one of DataFusion's searches.
pub(crate) fn own_search(name: &str) -> Option<&'static str> {
    match name.to_ascii_lowercase().as_str() {
        "regexp_count" => Some("regexp_match_count"),
        "regexp_instr" => Some("regexp_match_position"),
        _ => None,
    }
}

/// Puts the flag before each pattern that may have a dot, if `applies`.
pub(crate) fn apply(node: &mut impl VisitMut, is_flink: bool, applies: &dyn Fn() -> bool) -> Result<()> {
    use BinaryOperator::{PGRegexIMatch, PGRegexMatch, PGRegexNotIMatch, PGRegexNotMatch};

    replace(node, |expr| {
        match expr {
            Expr::BinaryOp { op: PGRegexMatch | PGRegexIMatch | PGRegexNotMatch | PGRegexNotIMatch, right, .. } => {
                add_flag(right, None, applies)?;
            }
            Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) => {
                let flags_at = match (names::last(name).to_ascii_lowercase().as_str(), list.args.len()) {
                    ("regexp_count" | "regexp_instr" | "regexp_substr", 2) if is_flink => return Ok(None),
                    ("regexp_like" | "regexp_match", _) | ("regexp_substr", 2) => 2,
                    ("regexp_count", _) => 3,
                    ("regexp_instr", _) => 4,
                    _ => return Ok(None),
                };

                let may_skip_group = |pattern: &mut Expr| {
                    text_of(pattern)
                        .is_none_or(|text| text.contains('(') && [")?", ")*", "){0", "|"].iter().any(|part| text.contains(part)))
                };
                if names::last(name).eq_ignore_ascii_case("regexp_match")
                    && list.args.get_mut(1).and_then(positional).is_some_and(may_skip_group)
                    && applies()
                {
                    name.0 = vec![ObjectNamePart::Identifier(Ident::new("regexp_match_groups"))];
                }

                // DataFusion cuts the text off at the start.
                let looks_behind = |pattern: &mut Expr| {
                    let has = |text: String| {
                        text.replace("[^", "").contains('^') || LOOKING_BEHIND.iter().any(|part| text.contains(part))
                    };
                    text_of(pattern).is_none_or(has)
                };

                if let Some(ours) = own_search(&names::last(name))
                    && list.args.len() > 2
                    && list.args.get_mut(2).and_then(positional).is_some_and(|start| start.to_string() != "1")
                    && list.args.get_mut(1).and_then(positional).is_some_and(looks_behind)
                    && applies()
                {
                    name.0 = vec![ObjectNamePart::Identifier(Ident::new(ours))];
                }

                let flags = list.args.get_mut(flags_at).and_then(positional).cloned();
                if let Some(pattern) = list.args.get_mut(1).and_then(positional) {
                    add_flag(pattern, flags, applies)?;
                }
            }
            _ => {}
        }

        Ok(None)
    })
}

fn positional(argument: &mut FunctionArg) -> Option<&mut Expr> {
    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument { Some(expr) } else { None }
}

/// The `flags` m and n make a pattern sensitive to line ends.
fn add_flag(pattern: &mut Expr, flags: Option<Expr>, applies: &dyn Fn() -> bool) -> Result<()> {
    if let Some(text) = text_of(pattern).filter(|text| (text.contains("[[:<:]]") || text.contains("[[:>:]]")) && applies())
        && let Expr::Value(literal) = pattern
    {
        literal.value = Value::SingleQuotedString(text.replace("[[:<:]]", r"\b{start}").replace("[[:>:]]", r"\b{end}"));
    }

    let text = text_of(pattern);
    let known_flags = flags.as_ref().map_or(Some(String::new()), text_of);
    let is_by_line = known_flags.as_ref().is_some_and(|flags| flags.contains(['m', 'n']));
    if is_by_line || text.as_deref().is_some_and(|text| !has_dot(text)) || !applies() {
        return Ok(());
    }

    match (flags.filter(|_| known_flags.is_none()), text, &mut *pattern) {
        (None, Some(text), Expr::Value(literal)) => literal.value = Value::SingleQuotedString(format!("(?s){text}")),
        (None, ..) => *pattern = filled("('(?s)' || $1)", &[pattern], pattern)?,
        (Some(flags), ..) => {
            *pattern = filled("(CASE WHEN $2 ~ '[mn]' THEN '' ELSE '(?s)' END || $1)", &[pattern, &flags], pattern)?;
        }
    }

    Ok(())
}

/// Whether it has a dot that is not escaped, nor a class of its own.
fn has_dot(pattern: &str) -> bool {
    pattern.replace(r"\\", "").replace(r"\.", "").replace("[.]", "").contains('.')
}
