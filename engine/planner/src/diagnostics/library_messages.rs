//! Translates DataFusion's messages into the user's terms. They are matched by their text. A message that we don't translate yet
//! is passed through as TR-9001, with internal layer and type names removed.

use crate::error::library_messages::{about_a_value, in_sql_types, without_layers};
use crate::error::{Code, Diagnostic};
use crate::parse::keyword;

/// Translates a planner message.
pub(crate) fn translated(text: &str) -> Diagnostic {
    let text = without_layers(text);
    let line = in_sql_types(first_line(text));
    let line = if line.is_empty() { "the planner gave no reason".to_owned() } else { line };
    let known = value(text)
        .or_else(|| function(text, &line))
        .or_else(|| operator(&line))
        .or_else(|| group(&line))
        .or_else(|| shape(&line));

    known.unwrap_or_else(|| {
        let lower = line.to_lowercase();
        let code = if ["not supported", "unsupported", "not implemented", "not yet", "not currently"]
            .iter()
            .any(|w| lower.contains(w))
        {
            Code::Unsupported
        } else if lower.contains("cast") || lower.contains("parser error") || lower.contains("parsing") {
            Code::TypeMismatch
        } else {
            Code::Datafusion
        };
        Diagnostic::new(code, line)
    })
}

/// Reports an unsupported feature, stripping any syntax tree dump from the message.
pub(crate) fn not_done(text: &str) -> Diagnostic {
    let known = translated(text);
    if known.code != Code::Unsupported && known.code != Code::Datafusion {
        return known;
    }

    // The tree is shown after a colon, or in braces.
    let line = known.message;
    let cut = ["{", "[", "Ident", "Span", "Some(", ": "].iter().filter_map(|sign| line.find(sign)).min().unwrap_or(line.len());
    let has_tree = line[cut..].contains(['{', '(']) || line[cut..].contains("Ident");
    let shown = if has_tree { line[..cut].trim_end_matches([' ', ':', '(']) } else { line.as_str() };
    let lower = shown.to_lowercase();
    let message = if lower.contains("ast node") || lower.contains("sqltorel") || shown.is_empty() {
        "this part of the statement is not supported".to_owned()
    } else {
        shown.to_owned()
    };
    Diagnostic::new(Code::Unsupported, message).hint("see docs/guide/sql.md for the supported SQL")
}

/// Messages about constants and casts.
fn value(text: &str) -> Option<Diagnostic> {
    let (code, message) = about_a_value(text)?;
    let code = if code == Code::InvalidCast { Code::TypeMismatch } else { code };
    Some(Diagnostic::new(code, message))
}

/// Messages about functions and their arguments.
fn function(text: &str, line: &str) -> Option<Diagnostic> {
    const LIST: &str = "run `tiderace functions` to list the functions and their arguments";

    let wrong = |message: String| Diagnostic::new(Code::UnknownFunction, message).hint(LIST);
    if let Some(name) = between(line, "Invalid function '", "'") {
        let error = Diagnostic::new(Code::UnknownFunction, format!("function `{name}` does not exist"));
        // Function names from other systems, for which the closest name here would be a misleading suggestion.
        let known_as = match name {
            "strftime" => Some("date_format"),
            "strptime" => Some("to_timestamp"),
            "date_diff" | "datediff" => Some("timestampdiff"),
            "typeof" => Some("DESCRIBE"),
            "quantile" | "quantile_disc" => Some("quantile_cont"),
            "json_extract" | "json_extract_string" => Some("json_value"),
            _ => None,
        };

        return Some(match known_as.or_else(|| keyword::closest(name, between(text, "Did you mean '", "'"))) {
            Some(near) => error.hint(format!("did you mean `{near}`?")),
            None => error.hint(LIST),
        });
    }

    if let Some(name) =
        between(line, "Window Function ", " not found").or_else(|| between(line, "no window function named ", "\n"))
    {
        return Some(Diagnostic::new(Code::UnsupportedOver, format!("window function `{name}` does not exist")));
    }

    if let Some(name) = line.strip_prefix("Function ").and_then(|rest| rest.strip_suffix(" not found")) {
        return Some(wrong(format!("function `{}` does not exist", name.trim_matches('\''))));
    }

    if line.contains("Table Functions are not supported") || line.contains("table function") {
        return Some(
            Diagnostic::new(Code::UnknownFunction, "unknown table function")
                .hint("jobs have TUMBLE, HOP, CUMULATE, SESSION and UNNEST"),
        );
    }

    if line.starts_with("Substring without") {
        return Some(wrong("substring requires a start position: substring(text, start, length)".to_owned()));
    }

    // Our functions' own messages are embedded in the planner's.
    if let Some(own) = crate::functions::take_overload_error().filter(|own| line.contains(&own.message)) {
        return Some(own);
    }
    if let Some((_, inner)) = line.split_once("failed to match any signature, errors: ") {
        return Some(translated(inner.split(",Error during planning: ").next().unwrap_or(inner)));
    }
    if let Some(call) = between(line, "given name and argument types '", "'") {
        return Some(wrong(format!("no function matches the call {call}")));
    }

    if let (Some(name), Some((_, from))) = (between(line, "call to '", "'"), line.split_once("coercion from ")) {
        let types = from.split_once(" to the signature").map_or(from, |(types, _)| types);
        return Some(wrong(format!("function `{name}` does not accept {}", types.trim_matches(['[', ']', ' ']))));
    }

    if let Some((name, kind)) = line.split_once(" does not support type ")
        && !name.contains(' ')
    {
        return Some(wrong(format!("function `{name}` does not accept {kind}")));
    }

    let name = ["function '", "Function '", "function \"", "The function "]
        .iter()
        .find_map(|start| line.split_once(start))
        .map(|(_, rest)| rest.split(['\'', '"', ' ']).next().unwrap_or_default().to_owned())
        .filter(|name| !name.is_empty())?;

    if let Some((_, inner)) = line.split_once("user-defined coercion failed with: ") {
        let inner = translated(inner).message;
        return Some(wrong(format!("invalid arguments for function `{name}`: {inner}")));
    }

    if let Some((_, wanted)) = line.split_once(" requires ") {
        let (wanted, given) = wanted.split_once(", but received ").unwrap_or((wanted, "something else"));
        let given = given.split(" (DataType").next().unwrap_or(given);
        return Some(wrong(format!("function `{name}` expects {wanted}, not {given}")));
    }

    let expects = ["expects ", "expected "].iter().find_map(|word| line.split_once(word)).map(|(_, rest)| rest);
    if let Some(rest) = expects {
        let (wanted, given) = ["but received ", "but "].iter().find_map(|word| rest.split_once(word)).unwrap_or((rest, ""));
        let wanted = wanted.trim_end_matches([',', ' ']);
        let given = given.trim_end_matches(" were provided").trim_end_matches('.');
        let given = if given.is_empty() { String::new() } else { format!(", not {given}") };
        return Some(wrong(format!("function `{name}` expects {wanted}{given}")));
    }

    if line.contains("does not support zero arguments") || line.contains("does not accept") {
        return Some(wrong(format!("function `{name}` requires arguments")));
    }

    if line.contains("failed to match any signature")
        || line.contains("does not support type")
        || line.contains("does not support")
    {
        return Some(wrong(format!("invalid arguments for function `{name}`")));
    }

    None
}

/// Messages about operators, conversions and conditions.
fn operator(line: &str) -> Option<Diagnostic> {
    const CAST: &str = "cast one operand to the type of the other";

    let meaningless = |what: &str| Diagnostic::new(Code::TypeMismatch, format!("operator does not exist: {what}")).hint(CAST);
    if let Some(what) = between(line, "Cannot coerce arithmetic expression ", " to valid types") {
        return Some(meaningless(what));
    }

    if line.starts_with("Cannot infer common") || line.starts_with("Cannot get result type for") {
        let what = line.split_once("operation ").map_or(line, |(_, what)| what);
        // Arrow's reason follows.
        let reason = what.find(": Invalid").or_else(|| what.find(": Cast")).or_else(|| what.find(": Compute"));
        return Some(meaningless(reason.map_or(what, |at| &what[..at])));
    }

    if let Some((_, of)) = line.split_once("There isn't a common type to coerce ") {
        let of = of.trim_end_matches(" expression");
        return Some(Diagnostic::new(Code::TypeMismatch, format!("incompatible types: {of}")).hint(CAST));
    }

    if let Some((_, kind)) = line.rsplit_once(" returning ").filter(|_| line.contains("non-boolean")) {
        return Some(
            Diagnostic::new(Code::TypeMismatch, format!("a condition must be BOOLEAN, not {kind}"))
                .hint("write a comparison, such as column = value"),
        );
    }

    if let Some((_, types)) = line.split_once("Incompatible inputs for Union: Previous inputs were of type ")
        && let Some((first, rest)) = types.split_once(", but got incompatible type ")
        && let Some((second, column)) = rest.rsplit_once(" on column ")
    {
        let message =
            format!("the combined queries have incompatible types {first} and {second} for column {}", backquoted(column));
        return Some(Diagnostic::new(Code::TypeMismatch, message).hint(CAST));
    }

    if let Some((_, kind)) = line.split_once(": type ").filter(|_| line.starts_with("Cannot access field")) {
        return Some(no_fields("this", kind.split(" is not ").next().unwrap_or(kind)));
    }
    if let Some(rest) = line.strip_prefix("get_field is only possible on maps or structs. Received ") {
        return Some(no_fields("this", rest.split(" with ").next().unwrap_or(rest)));
    }

    for (start, between, verb) in [
        ("Can not find compatible types to compare ", " with [", "cannot be compared with"),
        ("Cannot find compatible types to compare ", " with [", "cannot be compared with"),
        ("Cannot automatically convert ", " to ", "cannot be converted to"),
    ] {
        if let Some((left, right)) = line.strip_prefix(start).and_then(|rest| rest.split_once(between)) {
            let right = right.trim_end_matches(']');
            return Some(Diagnostic::new(Code::TypeMismatch, format!("{left} {verb} {right}")).hint(CAST));
        }
    }

    if let Some((_, kind)) = line.split_once(" must be boolean type, but got ") {
        return Some(
            Diagnostic::new(Code::TypeMismatch, format!("a condition must be BOOLEAN, not {kind}"))
                .hint("write a comparison, such as column = value"),
        );
    }

    if let Some((_, kind)) = line.split_once("requires a boolean expression, got ") {
        return Some(
            Diagnostic::new(Code::TypeMismatch, format!("the argument of NOT must be BOOLEAN, not {kind}"))
                .hint("write a comparison, such as NOT column = value"),
        );
    }

    if line.starts_with("Negation only supports") || (line.starts_with("Unary operator ") && line.contains(" only supports ")) {
        let message = "unary + and - require a number, an INTERVAL or a TIMESTAMP";
        return Some(Diagnostic::new(Code::TypeMismatch, message).hint("cast the value to one of these types"));
    }

    if let Some(op) = line.split_once("unary operator ").map(|(_, op)| op) {
        let hint = match op {
            "PGAbs" => "write abs(value)",
            "PGSquareRoot" => "write sqrt(value)",
            "PGCubeRoot" => "write cbrt(value)",
            "PGPrefixFactorial" | "PGPostfixFactorial" => "write factorial(value)",
            _ => "use a function instead",
        };
        return Some(Diagnostic::new(Code::Unsupported, "this operator is not supported").hint(hint));
    }

    if line.starts_with("Invalid escape character") {
        let what = if line.contains("SIMILAR TO") { "SIMILAR TO" } else { "LIKE" };
        return Some(
            Diagnostic::new(Code::InvalidArgument, format!("the ESCAPE string of {what} must be one character"))
                .hint("write ESCAPE '\\'"),
        );
    }

    by_keyword(line)
}

/// Type errors that are recognized by a few words, wherever they stand.
fn by_keyword(line: &str) -> Option<Diagnostic> {
    let lower = line.to_lowercase();
    if lower.contains("unnest() can only be applied") || lower.contains("unnest on non-list") {
        return Some(
            Diagnostic::new(Code::TypeMismatch, "UNNEST requires an ARRAY")
                .hint("UNNEST returns one row for each element of an array"),
        );
    }

    let is_type = [
        "can't be evaluated",
        "incompatible",
        "type mismatch",
        "cannot cast",
        "can't cast",
        "unsupported cast",
        "must be boolean",
        "requires boolean",
        "can not find compatible types",
        "cannot find compatible types",
        "inconsistent data type",
        "temporal operation",
        "cannot automatically convert",
        "no valid cast exists",
        "error parsing",
        "is not supported for type",
    ];

    if is_type.iter().any(|sign| lower.contains(sign)) || lower.starts_with("parser error") || lower.starts_with("cast error") {
        return Some(Diagnostic::new(Code::TypeMismatch, line.to_owned()));
    }
    if lower.starts_with("unsupported") && lower.contains("operator") {
        return Some(Diagnostic::new(Code::Unsupported, "this operator is not supported".to_owned()));
    }

    None
}

/// Messages about grouping.
fn group(line: &str) -> Option<Diagnostic> {
    let lower = line.to_lowercase();
    if lower.contains("must appear in the group by") || lower.contains("could not be resolved from available columns") {
        let column = between(line, "column \"", "\"").or_else(|| between(line, "Expression ", " could not"));
        let name = column.map(|column| column.rsplit('.').next().unwrap_or(column).trim_matches('"'));
        let message = match name {
            Some(name) => format!("column `{name}` must appear in GROUP BY or be used in an aggregate function"),
            None => "a column must appear in GROUP BY or be used in an aggregate function".to_owned(),
        };
        return Some(
            Diagnostic::new(Code::NotGrouped, message)
                .hint("add it to GROUP BY, or aggregate it, for example with max(…) or arg_max(…, ts)"),
        );
    }

    if lower.contains("aggregate functions are not allowed") {
        return Some(Diagnostic::new(Code::NotGrouped, "aggregate functions are not allowed in WHERE").hint("write HAVING"));
    }

    if lower.contains("having clause references") {
        return Some(
            Diagnostic::new(Code::NotGrouped, "a column in HAVING must appear in GROUP BY or be used in an aggregate function")
                .hint("add it to GROUP BY, or aggregate it, for example with max(…) or arg_max(…, ts)"),
        );
    }

    if lower.contains("with position") {
        let range = line.split_once("Valid columns: ").map_or("", |(_, range)| range);
        return Some(
            Diagnostic::new(Code::NotGrouped, "a position in GROUP BY or ORDER BY is not in the select list")
                .hint(format!("valid positions: {range}").trim_end().to_owned()),
        );
    }

    if lower.contains("cannot be nested") {
        return Some(
            Diagnostic::new(Code::NotGrouped, "aggregate function calls cannot be nested").hint("aggregate in a subquery first"),
        );
    }

    if lower.contains("within group") {
        return Some(Diagnostic::new(Code::NotGrouped, "this function does not support WITHIN GROUP".to_owned()));
    }

    if lower.contains("distinct on expressions must match") {
        return Some(
            Diagnostic::new(Code::UnsupportedOrder, "ORDER BY must begin with the keys of DISTINCT ON")
                .hint("write DISTINCT ON (key) … ORDER BY key, time DESC"),
        );
    }

    if lower.contains("qualify clause requires") {
        return Some(Diagnostic::new(Code::UnsupportedOver, "QUALIFY requires a window function").hint("use WHERE or HAVING"));
    }
    if lower.contains("window frame") || lower.starts_with("the window ") || lower.contains("requires exactly one order by") {
        return Some(Diagnostic::new(Code::UnsupportedOver, "the window in OVER is undefined or has an invalid frame").hint("define a named window with WINDOW w AS (…); frame offsets must be constants, and RANGE with an offset needs exactly one ORDER BY column"));
    }

    None
}

/// Messages about names, column counts and subqueries.
fn shape(line: &str) -> Option<Diagnostic> {
    let lower = line.to_lowercase();
    if lower.starts_with("table") && lower.contains("not found") {
        return Some(Diagnostic::new(Code::UnknownTable, line.to_owned()));
    }

    if let Some(name) = line.strip_prefix("Invalid qualifier ") {
        return Some(
            no_relation(name).hint("use the table's alias if it has one; .* on a ROW column is not supported: list its fields"),
        );
    }

    if lower.contains("unique expression names") {
        let name = between(line, "expression \"", "\"").unwrap_or("?");
        let is_column = name.chars().all(|ch| ch.is_alphanumeric() || matches!(ch, '_' | '.'));
        let name = if is_column { name.rsplit('.').next().unwrap_or(name) } else { name };
        return Some(
            Diagnostic::new(Code::DuplicateName, format!("two columns are named `{name}`")).hint("rename one of them with AS"),
        );
    }

    if let Some(name) = between(line, "WITH query name \"", "\"") {
        return Some(Diagnostic::new(Code::DuplicateName, format!("WITH query name `{name}` is specified more than once")));
    }
    if lower.contains("duplicate") || lower.contains("specified more than once") || lower.contains("specified multiple times") {
        return Some(Diagnostic::new(Code::DuplicateName, line.to_owned()));
    }

    if lower.contains("compound identifier") {
        return Some(
            Diagnostic::new(Code::UnknownColumn, "the qualified name does not refer to a column")
                .hint("write table.column, column.field or table.column.field"),
        );
    }

    if lower.contains("field") && lower.contains("not found in struct") {
        let field = between(line, "Field ", " not found").unwrap_or("?");
        return Some(Diagnostic::new(Code::UnknownColumn, format!("the ROW has no field {}", backquoted(field))));
    }

    if lower.contains("subquery should only return one column") {
        return Some(
            Diagnostic::new(Code::UnsupportedJoin, "this subquery must return one column")
                .hint("compare several columns with EXISTS or NOT EXISTS"),
        );
    }

    if lower.contains("scalarsubquery") || lower.contains("scalar subquery") {
        return Some(
            Diagnostic::new(Code::UnsupportedJoin, "a scalar subquery is not supported here")
                .hint("compute it as a column in FROM first"),
        );
    }

    if lower.contains("subquery") {
        return Some(
            Diagnostic::new(Code::UnsupportedJoin, "a subquery is not supported here")
                .hint("compute it as a column in FROM first"),
        );
    }

    if lower.contains("inconsistent data length across values") {
        return Some(Diagnostic::new(Code::ColumnCount, "the rows of VALUES have different numbers of columns".to_owned()));
    }

    let is_count = [
        "same number of",
        "equal number",
        "different number of columns",
        "mismatch:",
        "columns specified",
        "cannot be zero length",
    ];

    if is_count.iter().any(|sign| lower.contains(sign)) {
        let both =
            lower.contains("queries") || lower.contains("union") || lower.contains("intersect") || lower.contains("except");
        let message = if both { "the combined queries have different numbers of columns".to_owned() } else { line.to_owned() };
        return Some(Diagnostic::new(Code::ColumnCount, message));
    }

    if lower.contains("no tables specified") {
        return Some(Diagnostic::new(Code::InvalidArgument, "SELECT * requires a FROM clause".to_owned()));
    }
    if lower.contains("limit must be") || lower.contains("offset must be") || lower.contains("to be an integer or null") {
        return Some(Diagnostic::new(Code::InvalidArgument, "LIMIT and OFFSET must be non-negative integers".to_owned()));
    }

    if lower.contains("placeholder") {
        return Some(
            Diagnostic::new(Code::Unsupported, "parameters ($1, ?) are not supported").hint("use ${name} and -D name=value"),
        );
    }

    if lower.contains("unnest") {
        return Some(Diagnostic::new(
            Code::InvalidArgument,
            "UNNEST requires an ARRAY; use it in FROM or on its own in the select list".to_owned(),
        ));
    }

    None
}

/// A qualifier that is not a relation of the query.
pub(crate) fn no_relation(name: &str) -> Diagnostic {
    Diagnostic::new(Code::UnknownTable, format!("table or alias `{name}` does not exist in this query"))
        .hint("refer to a table by its alias if it has one, and only within the SELECT whose FROM lists it")
}

/// The error for a field access on a non-ROW value; `what` begins the sentence.
pub(crate) fn no_fields(what: &str, kind: &str) -> Diagnostic {
    if kind.starts_with("ARRAY") {
        return Diagnostic::new(Code::TypeMismatch, format!("{what} is {kind}: access its elements by index"))
            .hint("list[1] is the first element");
    }
    Diagnostic::new(Code::TypeMismatch, format!("{what} is {kind}, which has no fields"))
        .hint("only ROW values have fields, and MAP values have keys")
}

fn backquoted(name: &str) -> String {
    format!("`{}`", name.trim_matches(['\'', '"', '`']))
}

fn between<'t>(text: &'t str, start: &str, end: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(start)?;
    Some(rest.split_once(end).map_or(rest, |(found, _)| found)).filter(|found| !found.is_empty())
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default().trim().trim_end_matches('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_sentences_are_told_in_the_users_words() {
        for (sentence, code, message) in [
            ("Invalid function 'frob'.\nDid you mean 'floor'?", Code::UnknownFunction, "function `frob` does not exist"),
            (
                "Error during planning: Failed to coerce arguments to satisfy a call to 'abs' function: coercion from Utf8View to the signature Numeric(1) failed",
                Code::UnknownFunction,
                "function `abs` does not accept STRING",
            ),
            (
                "Error during planning: No function matches the given name and argument types 'substr(Int64)'. You might need to add explicit type casts.\n\tCandidate functions:",
                Code::UnknownFunction,
                "no function matches the call substr(BIGINT)",
            ),
            (
                "type_coercion\ncaused by\nError during planning: Cannot coerce arithmetic expression Int64 + Utf8View to valid types",
                Code::TypeMismatch,
                "operator does not exist: BIGINT + STRING",
            ),
            (
                "Cannot create filter with non-boolean predicate 't.id' returning Int64",
                Code::TypeMismatch,
                "a condition must be BOOLEAN, not BIGINT",
            ),
            (
                "Column in SELECT must be in GROUP BY or an aggregate function: While expanding wildcard, column \"t.id\" must appear in the GROUP BY clause",
                Code::NotGrouped,
                "column `id` must appear in GROUP BY or be used in an aggregate function",
            ),
            ("Invalid qualifier z", Code::UnknownTable, "table or alias `z` does not exist in this query"),
            (
                "Function 'power' expects 2 arguments but received 1",
                Code::UnknownFunction,
                "function `power` expects 2 arguments, not 1",
            ),
        ] {
            let known = translated(sentence);
            assert_eq!((known.code, known.message.as_str()), (code, message));
        }

        assert_eq!(translated("something that nobody has seen before").code, Code::Datafusion);
    }

    #[test]
    fn syntax_trees_are_not_shown() {
        for text in [
            "Unsupported ast node in sqltorel: Collate { expr: Identifier(Ident { value: \"k\" }) }",
            "Unsupported ast node Pivot { table: Table { name: ObjectName([Identifier(Ident)]) } } in create_relation",
        ] {
            let told = not_done(text);
            assert_eq!(told.code, Code::Unsupported);
            assert!(!told.message.contains(['{', '(']) && !told.message.contains("ast"), "{}", told.message);
        }
    }
}
