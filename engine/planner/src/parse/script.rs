//! The statement loop: splits a script into statements, parses each by itself, collects all errors.
//!
//! Each statement gets its own parser and tokens. An unclosed parenthesis thus can't swallow later statements, and "the statement
//! ends here" is reported at the right position.

use std::collections::BTreeMap;

use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::ast::{Insert, Script, Statement, StatementKind};
use super::dialect::{TideraceDialect, is_end};
use super::keyword::is_word;
use super::tokens::{StatementTokens, span_of, split};
use super::variables::Substituted;
use super::{SCRIPT_BYTES_MAX, shorthand, statement, syntax_error, variables};
use crate::error::{Code, Diagnostic, Diagnostics, Result, Span};

/// A parse error, either sqlparser's or ours.
#[derive(Debug)]
pub(crate) enum Stop {
    /// From sqlparser.
    Syntax(ParserError),
    /// Ours, with its span.
    Known(Box<Diagnostic>),
}

impl From<ParserError> for Stop {
    fn from(error: ParserError) -> Self {
        Self::Syntax(error)
    }
}

impl From<Diagnostic> for Stop {
    fn from(error: Diagnostic) -> Self {
        Self::Known(Box::new(error))
    }
}

/// The result of our own rules.
pub(crate) type Parsed<T> = std::result::Result<T, Stop>;

/// The maximum nesting depth of functions, CASE, parentheses and subqueries in a job. Each level uses stack.
pub(crate) const NESTING_MAX: usize = 250;
/// The maximum nesting depth on a normal-sized stack.
pub(crate) const SHALLOW_MAX: usize = 50;

/// The valid statements of a script, and the errors in the others.
#[derive(Debug)]
pub(crate) struct Partial {
    /// The valid statements.
    pub script: Script,
    /// The errors, ordered by position.
    pub errors: Vec<Diagnostic>,
    /// The names that broken CREATE statements would have defined.
    pub broken: Vec<String>,
    /// Whether the valid statements can be trusted. False if a `${variable}` has no value, or a quote is left open.
    pub is_whole: bool,
}

/// Rewrites a parsed statement, and returns its errors. The flag is set for batch queries.
pub(crate) type Normalize = fn(&mut Statement, bool) -> Vec<Diagnostic>;

impl Partial {
    /// All statements, or all errors.
    pub(crate) fn into_result(self) -> Result<Script, Diagnostics> {
        if self.errors.is_empty() { Ok(self.script) } else { Err(Diagnostics(self.errors)) }
    }
}

/// Parses each statement up to a depth of `nesting`, and passes it to `normalize`. `is_batch` enables the short forms of `query`.
pub(crate) fn parse_up_to(
    source: &str,
    variables: &BTreeMap<String, String>,
    nesting: usize,
    is_batch: bool,
    normalize: Normalize,
) -> Partial {
    let (substituted, errors) = variables::substitute(source, variables);
    parse_substituted(substituted, errors, nesting, is_batch, normalize)
}

/// The same for a text whose variables have been replaced, with the errors of that.
pub(crate) fn parse_substituted(
    substituted: Substituted,
    mut errors: Vec<Diagnostic>,
    nesting: usize,
    is_batch: bool,
    normalize: Normalize,
) -> Partial {
    if substituted.text.len() > SCRIPT_BYTES_MAX {
        let message = format!("the job's SQL is {} bytes long, but the limit is {SCRIPT_BYTES_MAX}", substituted.text.len());
        let errors = vec![Diagnostic::new(Code::Syntax, message)];
        return Partial { script: Script { statements: Vec::new() }, errors, broken: Vec::new(), is_whole: false };
    }

    let (parts, more) = split(&substituted);
    errors.extend(more);
    let is_whole = errors.iter().all(|error| error.code == Code::UnknownHint);

    let mut script = Loop { statements: Vec::new(), errors, broken: Vec::new(), set: None, nesting, is_batch, normalize };
    for part in parts {
        let tokens = if is_batch { shorthand::write_out(part.tokens) } else { part.tokens };
        script.take(StatementTokens { tokens, span: part.span });
    }

    script.finish(is_whole)
}

/// The name that a CREATE statement would define, which follows its kind and IF NOT EXISTS.
fn created_name(tokens: &[TokenWithSpan]) -> Option<String> {
    const BEFORE: &[&str] = &[
        "CREATE",
        "OR",
        "REPLACE",
        "TEMPORARY",
        "TEMP",
        "SYSTEM",
        "TABLE",
        "SOURCE",
        "SINK",
        "VIEW",
        "STREAM",
        "MATERIALIZED",
        "FUNCTION",
        "IF",
        "NOT",
        "EXISTS",
    ];

    let mut words = tokens.iter().map(|token| &token.token).filter(|token| !matches!(token, Token::Whitespace(_)));
    if !words.next().is_some_and(|first| is_word(first, "CREATE")) {
        return None;
    }

    let name = words.find(|token| !BEFORE.iter().any(|word| is_word(token, word)))?;
    match name {
        Token::Word(word) => Some(word.value.clone()),
        _ => None,
    }
}

/// A statement set whose `END` has not come yet.
struct OpenSet {
    inserts: Vec<Insert>,
    explain: Option<statement::ExplainOptions>,
    begin: Span,
}

struct Loop {
    statements: Vec<Statement>,
    errors: Vec<Diagnostic>,
    broken: Vec<String>,
    set: Option<OpenSet>,
    nesting: usize,
    is_batch: bool,
    normalize: Normalize,
}

impl Loop {
    fn take(&mut self, part: StatementTokens) {
        let StatementTokens { tokens, span } = part;
        let mut parser =
            Parser::new(&TideraceDialect).with_recursion_limit(self.nesting).with_tokens_with_locations(tokens.clone());
        let errors_before = self.errors.len();
        let parsed = self.statement(&mut parser, span);
        self.keep(parsed, &tokens, span);

        if self.errors.len() > errors_before {
            self.broken.extend(created_name(&tokens));
        }
    }

    fn keep(&mut self, parsed: Parsed<Option<Statement>>, tokens: &[TokenWithSpan], span: Span) {
        match parsed {
            Ok(Some(mut parsed)) => {
                let errors = (self.normalize)(&mut parsed, self.is_batch);
                if !errors.is_empty() {
                    self.errors.extend(errors);
                    return;
                }

                let parsed_span = parsed.span;
                match (&mut self.set, parsed.kind) {
                    (Some(set), StatementKind::Insert(insert)) => set.inserts.push(insert),
                    (Some(_), _) => self.errors.push(
                        Diagnostic::new(Code::Syntax, "a statement set can only contain INSERT statements")
                            .at(parsed_span)
                            .hint("move it before EXECUTE STATEMENT SET"),
                    ),
                    (None, kind) => self.statements.push(Statement { kind, span: parsed_span }),
                }
            }
            Ok(None) => {}
            Err(Stop::Syntax(error)) => self.errors.push(syntax_error::diagnose(&error, tokens, span)),
            Err(Stop::Known(error)) => {
                let place = error.span.unwrap_or(span);
                self.errors.push(error.at(place));
            }
        }
    }

    /// One statement; `None` when it was only the beginning or the end of a set.
    fn statement(&mut self, parser: &mut Parser<'_>, span: Span) -> Parsed<Option<Statement>> {
        if self.is_batch {
            for (word, hint) in [
                ("PIVOT", "write an aggregate with FILTER for each value: sum(x) FILTER (WHERE k = 'a') AS a"),
                ("UNPIVOT", "write SELECT 'a' AS k, a AS v FROM t UNION ALL SELECT 'b', b FROM t"),
                ("COPY", "write a file with: tiderace query \"SELECT …\" -o FILE"),
            ] {
                if take_word(parser, word) {
                    return Err(Diagnostic::new(Code::Unsupported, format!("{word} is not supported")).hint(hint).into());
                }
            }
        }

        if let Some(explain) = statement::explain_set(parser)? {
            self.open_set(span, Some(explain))?;
        } else if statement::begin_set(parser)? {
            self.open_set(span, None)?;
        } else if self.set.is_some() && is_word(&parser.peek_token_ref().token, "END") {
            parser.advance_token();
            expect_end(parser)?;
            self.close_set(span);
            return Ok(None);
        }

        if is_end(&parser.peek_token_ref().token) {
            return Ok(None);
        }

        let start = span_of(parser.peek_token_ref().span).map_or(span.start, |s| s.start);
        let own_span = Span { start, end: span.end };
        let kind = if self.is_batch && statement::is_table_as(parser) {
            statement::table_as(parser, own_span)?
        } else {
            statement::parse(parser, own_span)?
        };
        expect_end(parser)?;
        Ok(Some(Statement { kind, span: Span { start, end: span.end } }))
    }

    fn open_set(&mut self, begin: Span, explain: Option<statement::ExplainOptions>) -> Result<()> {
        if self.set.is_some() {
            return Err(Diagnostic::new(Code::Syntax, "statement sets cannot be nested")
                .at(begin)
                .hint("end the first with END;"));
        }
        self.set = Some(OpenSet { inserts: Vec::new(), explain, begin });
        Ok(())
    }

    fn close_set(&mut self, end: Span) {
        let Some(set) = self.set.take() else { return };
        let span = set.begin.to(end);
        if set.inserts.is_empty() {
            if self.errors.is_empty() {
                self.errors.push(Diagnostic::new(Code::NothingToRun, "the statement set is empty").at(span));
            }
            return;
        }

        let statement = Statement { kind: StatementKind::StatementSet(set.inserts), span };
        self.statements.push(match set.explain {
            Some(explain) => Statement { kind: StatementKind::Explain(explain.of(statement)), span },
            None => statement,
        });
    }

    fn finish(mut self, is_whole: bool) -> Partial {
        if let Some(set) = &self.set {
            self.errors.push(
                Diagnostic::new(Code::Syntax, "unterminated statement set").at(set.begin).hint("add END; after its last INSERT"),
            );
        }
        self.errors.sort_by_key(|error| error.span.map_or(usize::MAX, |span| span.start));
        self.errors.dedup();
        Partial { script: Script { statements: self.statements }, errors: self.errors, broken: self.broken, is_whole }
    }
}

/// Fails if the statement has tokens left.
pub(crate) fn expect_end(parser: &Parser<'_>) -> Result<(), ParserError> {
    let next = parser.peek_token_ref();
    if is_end(&next.token) { Ok(()) } else { parser.expected_ref("end of statement", next) }
}

/// Consumes the next token if it is `word`.
pub(crate) fn take_word(parser: &mut Parser<'_>, word: &str) -> bool {
    let found = is_word(&parser.peek_token_ref().token, word);
    if found {
        parser.advance_token();
    }
    found
}

/// Consumes `words` if they all match, and otherwise nothing.
pub(crate) fn take_words(parser: &mut Parser<'_>, words: &[&str]) -> bool {
    let found = words.iter().enumerate().all(|(n, word)| is_word(&parser.peek_nth_token_ref(n).token, word));
    if found {
        for _ in words {
            parser.advance_token();
        }
    }
    found
}

/// Consumes `word`, or reports that it was expected.
pub(crate) fn expect_word(parser: &mut Parser<'_>, word: &str) -> Result<(), ParserError> {
    if take_word(parser, word) { Ok(()) } else { parser.expected_ref(word, parser.peek_token_ref()) }
}

/// The span of the next token or, at the end, the position after the last one.
pub(crate) fn next_span(parser: &Parser<'_>) -> Option<Span> {
    span_of(parser.peek_token_ref().span)
}

/// The span of the last consumed token.
pub(crate) fn last_span(parser: &Parser<'_>) -> Option<Span> {
    let mut index = parser.index();
    while index > 0 {
        index -= 1;
        let token = parser.token_at(index);
        if !matches!(token.token, Token::Whitespace(_) | Token::EOF) {
            return span_of(token.span);
        }
    }

    None
}

/// The span from `start` to the last consumed token.
pub(crate) fn span_since(parser: &Parser<'_>, start: Option<Span>) -> Option<Span> {
    let start = start?;
    Some(last_span(parser).map_or(start, |last| start.to(last)))
}
