//! Quotes names and texts, and takes apart the types and engines that ClickHouse prints.

pub(crate) fn name(text: &str) -> String {
    quoted(text, '`')
}

pub(crate) fn text(text: &str) -> String {
    quoted(text, '\'')
}

fn quoted(text: &str, quote: char) -> String {
    format!("{quote}{}{quote}", text.replace('\\', r"\\").replace(quote, &format!("\\{quote}")))
}

/// The content of a name or a text, which need not be quoted.
pub(crate) fn unquoted(text: &str) -> String {
    let Some(inner) = text.strip_prefix(['`', '\'']).and_then(|rest| rest.strip_suffix(['`', '\''])) else {
        return text.to_owned();
    };
    let unescaped =
        |c| "0bfnrt".chars().zip("\0\x08\x0c\n\r\t".chars()).find(|(letter, _)| *letter == c).map_or(c, |(_, plain)| plain);
    let mut chars = inner.chars();
    std::iter::from_fn(|| chars.next().and_then(|c| if c == '\\' { chars.next().map(unescaped) } else { Some(c) })).collect()
}

/// Splits at the separators outside quotes and parentheses.
pub(crate) fn split(text: &str, separator: char) -> Vec<&str> {
    let mut depth = 0_i64;
    let mut quote = None;
    let mut is_escaped = false;
    let parts = text.split(|c| {
        match (quote, c) {
            _ if is_escaped => is_escaped = false,
            (Some(_), '\\') => is_escaped = true,
            (Some(open), _) => quote = (c != open).then_some(open),
            (None, '`' | '\'') => quote = Some(c),
            (None, '(') => depth += 1,
            (None, ')') => depth -= 1,
            (None, _) => return depth == 0 && c == separator,
        }
        false
    });
    parts.map(str::trim).filter(|part| !part.is_empty()).collect()
}

/// The name and arguments of `name(a, b)` or `name`.
pub(crate) fn call(text: &str) -> (&str, Vec<&str>) {
    let parts = text.strip_suffix(')').and_then(|text| text.split_once('('));
    parts.map_or((text, Vec::new()), |(name, arguments)| (name, split(arguments, ',')))
}

/// Whether an expression has this name of a column or a function.
pub(crate) fn mentions(expression: &str, word: &str) -> bool {
    expression.contains(&name(word)) || expression.split(|c: char| !c.is_alphanumeric() && c != '_').any(|part| part == word)
}

/// Whether an expression calls a function whose result may differ in a retry.
pub(crate) fn varies(expression: &str) -> bool {
    const CLOCKS: [&str; 8] =
        ["now", "now64", "nowinblock", "nowinblock64", "today", "yesterday", "utctimestamp", "utc_timestamp"];
    const GENERATORS: [&str; 3] = ["rand", "generateuuid", "generatesnowflakeid"];

    let expression = expression.to_lowercase();
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let before_parentheses = expression.match_indices('(').map(|(at, _)| &expression[..at]);
    let mut functions = before_parentheses.filter_map(|before| before.rsplit(|c| !is_name(c)).next());
    functions.any(|name| CLOCKS.contains(&name) || GENERATORS.iter().any(|start| name.starts_with(start)))
        || ["current_date", "current_timestamp"].iter().any(|keyword| mentions(&expression, keyword))
}

/// Whether tables of this engine have replicas.
pub(crate) fn is_replicated(engine: &str) -> bool {
    engine.starts_with("Replicated") || engine.starts_with("Shared")
}

/// Selects a table's rows in a system table.
pub(crate) fn filter(database: &str, name_column: &str, table: &str) -> String {
    format!("WHERE database = {} AND {name_column} = {}", text(database), text(table))
}
