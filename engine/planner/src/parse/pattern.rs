//! The forms of `MATCH_RECOGNIZE` that sqlparser doesn't know:
//!
//! | written | becomes |
//! |---|---|
//! | `(SELECT …) MATCH_RECOGNIZE` | `input((SELECT * FROM (SELECT …))) MATCH_RECOGNIZE` |
//! | `WITHIN i DEFINE …` | `DEFINE within AS i, …` |
//! | `SKIP TO a` | `SKIP TO LAST a` |
//! | `RUNNING f(…)`, and `FINAL f(…)` in a measure | `f(…)`, which means the same with one row per match |

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::keyword::is_word;
use super::marker::marker;
use super::tokens::span_of;
use crate::error::{Code, Diagnostic, Result};

/// The table function around an input that isn't a name.
pub(crate) const INPUT: &str = marker!("pattern input");
/// The variable whose definition is the interval of `WITHIN`.
pub(crate) const WITHIN: &str = marker!("within");
/// The most clauses in a statement. Each costs a pass over its tokens.
const CLAUSES_MAX: usize = 64;
/// The most groups, alternatives and quantifiers in a pattern: sqlparser doesn't limit its recursion there.
const OPERATORS_MAX: usize = 200;

/// Rewrites the clauses among a statement's tokens.
pub(crate) fn adapt(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    let is_keyword = |token: &TokenWithSpan| is_word(&token.token, "MATCH_RECOGNIZE");
    if !tokens.iter().any(is_keyword) {
        return Ok(tokens);
    }

    let code: Vec<usize> = (0..tokens.len()).filter(|at| !matches!(tokens[*at].token, Token::Whitespace(_))).collect();
    let mut edits = Edits { tokens: &tokens, code, out: tokens.iter().map(|token| vec![token.token.clone()]).collect() };
    let is_clause = |at: &usize| edits.is(*at, "MATCH_RECOGNIZE") && *edits.token(at + 1) == Token::LParen;
    for (count, start) in Vec::from_iter((1..edits.code.len()).filter(is_clause)).into_iter().enumerate() {
        if count == CLAUSES_MAX {
            let what = format!("the statement has more than {CLAUSES_MAX} MATCH_RECOGNIZE clauses");
            return Err(edits.refuse(start, &what, "split it into views"));
        }
        edits.wrap_input(start, true);
        edits.clause(start + 2)?;
    }

    let placed = edits.out.into_iter().zip(&tokens);
    Ok(placed.flat_map(|(new, old)| new.into_iter().map(|token| TokenWithSpan::new(token, old.span))).collect())
}

/// Positions count the tokens that aren't white space.
struct Edits<'t> {
    tokens: &'t [TokenWithSpan],
    code: Vec<usize>,
    /// What each token becomes.
    out: Vec<Vec<Token>>,
}

fn nesting(token: &Token) -> i64 {
    i64::from(*token == Token::LParen) - i64::from(*token == Token::RParen)
}

impl<'t> Edits<'t> {
    fn token(&self, at: usize) -> &'t Token {
        self.code.get(at).map_or(&Token::EOF, |index| &self.tokens[*index].token)
    }

    fn is(&self, at: usize, word: &str) -> bool {
        is_word(self.token(at), word)
    }

    fn is_any(&self, at: usize, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(at, word))
    }

    fn edit(&mut self, at: usize) -> &mut Vec<Token> {
        &mut self.out[self.code[at]]
    }

    fn refuse(&self, at: usize, what: &str, hint: &str) -> Diagnostic {
        Diagnostic::new(Code::InvalidPattern, what).at(span_of(self.tokens[self.code[at]].span)).hint(hint)
    }

    /// The partner of the parenthesis with which `positions` begin.
    fn partner(&self, mut positions: impl Iterator<Item = usize>) -> Option<usize> {
        let mut depth = 0;
        positions.find(|at| {
            depth += nesting(self.token(*at));
            depth == 0
        })
    }

    /// Wraps the relation whose alias, if any, ends before `end`.
    fn wrap_input(&mut self, end: usize, may_list_columns: bool) -> Option<()> {
        let is_alias = |at: &usize| matches!(self.token(*at), Token::Word(_)) && !self.is_any(*at, &["FROM", "JOIN"]);
        let close = (0..end).rev().take(3).find(|at| !is_alias(at)).filter(|at| *self.token(*at) == Token::RParen)?;
        let before = self.partner((0..=close).rev())?.checked_sub(1)?;
        let first = match self.token(before) {
            _ if self.is(before, "TABLE") => before,
            Token::Word(_) if !self.is_any(before, &["FROM", "JOIN"]) => {
                return if may_list_columns { self.wrap_input(before + 1, false) } else { None };
            }
            _ => before + 1,
        };

        let word = Token::make_keyword;
        self.edit(first).splice(..0, [word(INPUT), Token::LParen, Token::LParen, word("SELECT"), Token::Mul, word("FROM")]);
        self.edit(close).extend([Token::RParen, Token::RParen]);
        Some(())
    }

    fn clause(&mut self, start: usize) -> Result<()> {
        let end = self.partner(start - 1..self.code.len()).unwrap_or(self.code.len());
        let is_pattern = |at: &usize| self.is(*at, "PATTERN") && *self.token(at + 1) == Token::LParen;
        let patterns = Vec::from_iter((start..end).filter(is_pattern).take(2));
        let pattern = match patterns[..] {
            [] => return Ok(()),
            [pattern] => pattern,
            [_, second, ..] => return Err(self.refuse(second, "the clause has a second PATTERN", "combine them with |")),
        };

        for at in start..end {
            if self.is(at, "SKIP") && self.is(at + 1, "TO") && at + 3 == pattern {
                self.edit(at + 1).push(Token::make_keyword("LAST"));
            }
            let functions = ["FIRST", "LAST", "COUNT", "SUM", "AVG", "MIN", "MAX"];
            if self.is_any(at, &["RUNNING", "FINAL"]) && self.is_any(at + 1, &functions) && *self.token(at + 2) == Token::LParen {
                if at > pattern && self.is(at, "FINAL") {
                    return Err(self.refuse(at, "FINAL is not allowed in DEFINE", "a condition sees only the rows so far"));
                }
                self.edit(at).clear();
            }
        }

        let close = self.partner(pattern + 1..end).unwrap_or(end);
        self.split_operators(pattern + 1..close)?;
        let Some(define) = (close..end).find(|at| self.is_any(*at, &["DEFINE", "SUBSET"])) else { return Ok(()) };

        if self.is(define, "SUBSET") {
            return Err(self.refuse(
                define,
                "SUBSET is not supported",
                "a column without a variable refers to all rows of the match",
            ));
        }

        if self.is(close + 1, "WITHIN") {
            *self.edit(close + 1) = ["DEFINE", WITHIN, "AS"].map(Token::make_keyword).into();
            *self.edit(define) = vec![Token::Comma];
        }

        Ok(())
    }

    /// Elsewhere `?` and `?|` are JSON's operators.
    fn split_operators(&mut self, pattern: std::ops::Range<usize>) -> Result<()> {
        let mut operators = 0;
        for at in pattern {
            let text = self.token(at).to_string();
            let symbols = if text.chars().all(|ch| "?*+|".contains(ch)) { &text[..] } else { "" };
            if *self.token(at) == Token::Minus {
                return Err(self.refuse(
                    at,
                    "{- … -} is not supported",
                    "remove the braces: they have no effect with one row per match",
                ));
            }

            operators += symbols.len() + usize::from(matches!(self.token(at), Token::LParen | Token::LBrace));
            if operators > OPERATORS_MAX {
                let what = format!("the pattern has more than {OPERATORS_MAX} groups, alternatives and quantifiers");
                return Err(self.refuse(at, &what, "shorten it"));
            }

            if !symbols.is_empty() {
                let tokens = symbols.chars().map(|symbol| match symbol {
                    '*' => Token::Mul,
                    '+' => Token::Plus,
                    '|' => Token::Pipe,
                    _ => Token::Placeholder("?".into()),
                });
                *self.edit(at) = tokens.collect();
            }
        }

        Ok(())
    }
}
