//! Characters that word processors, chats and input methods substitute for SQL's punctuation.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::span_of;
use crate::error::{Code, Diagnostic};

/// A character's name and its SQL equivalent.
fn instead(c: char) -> Option<(&'static str, &'static str)> {
    Some(match c {
        '‘' | '’' | '‚' | '‛' | '´' | '′' => ("a typographic quote", "use ' for strings"),
        '“' | '”' | '„' | '‟' | '″' | '«' | '»' => ("a typographic quote", "use ' for strings and \" for names"),
        '–' | '—' | '−' | '‒' | '―' => ("a typographic dash", "use - for minus and -- for comments"),
        '，' | '、' => ("a full-width comma", "write ,"),
        '；' => ("a full-width semicolon", "write ;"),
        '（' | '）' => ("a full-width parenthesis", "write ( and )"),
        '＝' => ("a full-width equals sign", "write ="),
        '≤' | '≥' | '≠' => ("a mathematical symbol", "write <=, >= or <>"),
        '×' => ("a mathematical symbol", "write *"),
        '\u{200B}'..='\u{200F}' | '\u{2060}' | '\u{FEFF}' | '\u{AD}' => {
            ("an invisible character", "delete it, or retype the line")
        }
        _ => return None,
    })
}

/// An error about the first such character among `tokens`. Inside strings and quoted names they are ordinary content, not tokens.
pub(crate) fn find(tokens: &[TokenWithSpan]) -> Option<Diagnostic> {
    tokens.iter().find_map(|token| {
        let Token::Char(c) = token.token else { return None };
        let (what, hint) = instead(c)?;
        let shown = if what.contains("invisible") { String::new() } else { format!("{c} is ") };
        let message = format!("{shown}{what} (U+{:04X}), which is not valid in SQL", u32::from(c));
        Some(Diagnostic::new(Code::Syntax, message).at(span_of(token.span)).hint(hint))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use crate::error::Code;

    #[test]
    fn what_editors_make_of_quotes_and_dashes_is_named_with_its_place() {
        for (text, at, hint) in [
            ("SELECT * FROM t WHERE a = ‘x’", "‘", "use ' for strings"),
            ("SELECT “Order ID” FROM t", "“", "\" for names"),
            ("SELECT a – b FROM t", "–", "use - for minus"),
            ("SELECT a，b FROM t", "，", "write ,"),
            ("SELECT\u{FEFF} a FROM t", "\u{FEFF}", "delete it"),
        ] {
            let refused = crate::normalize::parse(text, &BTreeMap::new()).unwrap_err().0;
            assert_eq!((refused.len(), refused[0].code), (1, Code::Syntax), "{text}: {refused:?}");
            let span = refused[0].span.unwrap();
            assert_eq!(&text[span.start..span.end], at, "{text}");
            assert!(refused[0].hint.as_deref().unwrap().contains(hint), "{text}: {refused:?}");
        }

        assert!(
            crate::normalize::parse("SELECT '’ –'\u{a0}FROM\u{a0}t", &BTreeMap::new()).is_ok(),
            "in texts they mean themselves"
        );
    }
}
