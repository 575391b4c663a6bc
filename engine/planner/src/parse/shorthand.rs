//! DuckDB's shorthand syntax, expanded at the token level. Only available in batch queries.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::keyword::is_word;

/// `DESCRIBE query` becomes a call of the table function of this name.
pub(crate) const DESCRIBE: &str = "describe_query";
/// The same for `SUMMARIZE`.
pub(crate) const SUMMARIZE: &str = "summarize_query";
/// `x IN list` becomes `x IN (elements(list))`.
pub(crate) const ELEMENTS: &str = "elements";

const SET_OPERATORS: &[&str] = &["UNION", "INTERSECT", "EXCEPT"];
const CLAUSES_AFTER_FROM: &[&str] = &["WHERE", "GROUP", "HAVING", "WINDOW", "QUALIFY", "ORDER", "LIMIT", "OFFSET", "FETCH"];

/// Expands the shorthand in one statement. Inserted tokens take the span of the token that they expand.
pub(crate) fn write_out(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    // Hints are comments, and have to stay.
    tokens.retain(|token| !matches!(&token.token, Token::Whitespace(space) if !space.to_string().starts_with("/*+")));
    select_first(missing_words(operators(about_query(tokens))))
}

fn is_any(token: &Token, words: &[&str]) -> bool {
    words.iter().any(|word| is_word(token, word))
}

fn added<const N: usize>(tokens: [Token; N], at: &TokenWithSpan) -> [TokenWithSpan; N] {
    tokens.map(|token| TokenWithSpan::new(token, at.span))
}

/// `DESCRIBE query`, `SUMMARIZE query` and `SUMMARIZE table`.
fn about_query(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let [first, second, rest @ ..] = tokens.as_slice() else { return tokens };
    let is_query = second.token == Token::LParen || is_any(&second.token, &["SELECT", "WITH", "FROM"]);
    let is_call = rest.first().is_some_and(|third| third.token == Token::LParen);
    let function = match &first.token {
        word if is_word(word, "SUMMARIZE") => SUMMARIZE,
        word if is_any(word, &["DESCRIBE", "DESC"]) && (is_query || is_call) => DESCRIBE,
        _ => return tokens,
    };

    let from = || Token::make_keyword("FROM");
    let mut call = added([from(), Token::make_keyword(function), Token::LParen, Token::LParen], first).to_vec();
    if !is_query {
        call.extend(added([from()], first));
    }

    call.extend_from_slice(&tokens[1..]);
    call.extend(added([Token::RParen, Token::RParen], rest.last().unwrap_or(second)));
    call
}

/// `a // b`, `a ** b` and `x IN list`.
fn operators(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let get = |at: usize| tokens.get(at).map_or(&Token::EOF, |token| &token.token);
    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // For each open bracket, whether IN is an operator inside it.
    let mut levels = vec![!is_word(get(0), "SHOW")];

    // The depth of each list after IN that has not ended yet.
    let mut lists = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let previous = get(at.wrapping_sub(1));
        let next = get(at + 1);
        match (&token.token, out.last_mut()) {
            // `/` truncates integers already.
            (Token::Div, _) if *previous == Token::Div && *next != Token::Div => continue,
            (Token::Mul, Some(last)) if last.token == Token::Mul => {
                last.token = Token::Caret;
                continue;
            }
            (Token::LParen | Token::LBracket, _) => levels.push(!is_word(previous, "POSITION")),
            (Token::RParen | Token::RBracket, _) => drop(levels.pop()),
            _ => {}
        }

        out.push(token.clone());
        let is_operator = levels.last() == Some(&true)
            && !matches!(previous, Token::Period | Token::Comma)
            && !is_any(previous, &["AS", "SELECT"]);
        if is_word(&token.token, "IN")
            && is_operator
            && matches!(next, Token::Word(_) | Token::LBracket)
            && !is_word(next, "UNNEST")
        {
            out.extend(added([Token::LParen, Token::make_keyword(ELEMENTS), Token::LParen], token));
            lists.push(levels.len());
        } else if lists.last() == Some(&levels.len())
            && token.token != Token::Period
            && !matches!(next, Token::Period | Token::LParen | Token::LBracket)
        {
            out.extend(added([Token::RParen, Token::RParen], token));
            lists.pop();
        }
    }

    out
}

/// `a, FROM`, `ANTI JOIN` without LEFT, `FILTER (…)` without WHERE.
fn missing_words(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut out = Vec::with_capacity(tokens.len());
    for (at, token) in tokens.iter().enumerate() {
        let near = |by| at.checked_add_signed(by).and_then(|at| tokens.get(at)).map_or(&Token::EOF, |token| &token.token);
        if *near(0) == Token::Comma && is_word(near(1), "FROM") {
            continue;
        }

        if is_any(near(0), &["ANTI", "SEMI"]) && is_word(near(1), "JOIN") && !is_any(near(-1), &["LEFT", "RIGHT", "AS"]) {
            out.extend(added([Token::make_keyword("LEFT")], token));
        }
        out.push(token.clone());
        if *near(-2) == Token::RParen && is_word(near(-1), "FILTER") && *near(0) == Token::LParen && !is_word(near(1), "WHERE") {
            out.extend(added([Token::make_keyword("WHERE")], token));
        }
    }

    out
}

/// `FROM t` is `SELECT * FROM t`, and `FROM t SELECT a` is `SELECT a FROM t`.
fn select_first(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    /// The state inside one pair of parentheses; numbers are indexes into `out`.
    #[derive(Default)]
    struct Level {
        begun: bool,
        from: Option<usize>,
        select: Option<usize>,
    }

    fn settle(level: &mut Level, out: &mut Vec<TokenWithSpan>) {
        match (level.from.take(), level.select.take()) {
            (Some(from), Some(select)) => out[from..].rotate_left(select - from),
            (Some(from), None) => {
                let all = added([Token::make_keyword("SELECT"), Token::Mul], &out[from]);
                out.splice(from..from, all);
            }
            (None, _) => {}
        }
    }

    let mut out = Vec::<TokenWithSpan>::new();
    let mut level = Level::default();
    let mut outer = Vec::new();
    for token in tokens {
        let previous = out.last().map_or(&Token::EOF, |token| &token.token);
        match &token.token {
            // Deeper queries are refused by the parser; moving their tokens would take quadratic time.
            Token::LParen => {
                let begun = is_any(previous, &["TRIM", "EXTRACT", "SUBSTRING", "OVERLAY"]) || outer.len() > 50;
                outer.push(std::mem::replace(&mut level, Level { begun, ..Level::default() }));
            }
            Token::RParen => {
                settle(&mut level, &mut out);
                level = outer.pop().unwrap_or_default();
            }
            _ if *previous == Token::Period => {}
            word if is_word(word, "SELECT") => {
                level.begun = true;
                level.select = Some(out.len());
            }
            word if is_word(word, "FROM") && !level.begun => {
                let is_first = matches!(previous, Token::EOF | Token::LParen) || is_any(previous, &["AS", "ALL"]);
                let follows_with = outer.is_empty() && *previous == Token::RParen && is_word(&out[0].token, "WITH");
                if is_first || follows_with || is_any(previous, SET_OPERATORS) {
                    level.begun = true;
                    level.from = Some(out.len());
                }
            }
            word if is_any(word, CLAUSES_AFTER_FROM) => settle(&mut level, &mut out),
            word if is_any(word, SET_OPERATORS) && *previous != Token::Mul && !is_word(previous, "AS") => {
                settle(&mut level, &mut out);
                level.begun = false;
            }
            _ => {}
        }

        out.push(token);
    }

    settle(&mut level, &mut out);
    out
}
