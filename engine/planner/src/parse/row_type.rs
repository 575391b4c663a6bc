//! The standard's `ROW(a INT)`, which means `ROW<a INT>`.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::keyword::is_word;

/// How a field's type can begin. In the constructor `ROW(…)`, such a word follows none but [`PREFIXES`].
const TYPES: &str = "ARRAY BIGINT BINARY BOOLEAN BYTES CHAR DATE DECIMAL DOUBLE FLOAT INT INTEGER MAP NUMERIC REAL ROW SMALLINT STRING \
                     TEXT TIME TIMESTAMP TIMESTAMP_LTZ TINYINT VARBINARY VARCHAR";
const PREFIXES: &str = "ALL CASE DISTINCT INTERVAL NOT SELECT WITH";

pub(super) fn adapt(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_one_of = |token: &Token, words: &str| words.split(' ').any(|word| is_word(token, word));
    let mut code = Vec::from_iter(tokens.iter_mut().map(|it| &mut it.token).filter(|it| !matches!(it, Token::Whitespace(_))));

    // For each open parenthesis, whether it is a type's. Outside all of them, `row` would be the name of a table or a function.
    let mut open = Vec::new();
    for at in 0..code.len() {
        if *code[at] == Token::LParen {
            let is_type = !open.is_empty()
                && is_word(code[at - 1], "ROW")
                && matches!(&code[at + 1..], [name @ Token::Word(_), kind, ..] if !is_one_of(name, PREFIXES) && is_one_of(kind, TYPES));
            if is_type {
                *code[at] = Token::Lt;
            }
            open.push(is_type);
        } else if *code[at] == Token::RParen && open.pop() == Some(true) {
            *code[at] = Token::Gt;
        }
    }

    tokens
}
