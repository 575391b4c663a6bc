//! Our keywords, and suggestions for misspelled ones.

use sqlparser::tokenizer::Token;

pub use tiderace_base::closest::closest;

/// Whether `token` is that word, unquoted, in any case.
pub(crate) fn is_word(token: &Token, word: &str) -> bool {
    matches!(token, Token::Word(w) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word))
}
