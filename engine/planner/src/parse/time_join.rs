//! The syntax of joins that DataFusion doesn't know. Each becomes a plain join with a call of [`MARKER`] in its condition, which the
//! planner takes out again before the optimizer can move it:
//!
//! | written | becomes |
//! |---|---|
//! | `ASOF JOIN r MATCH_CONDITION (c) ON e` | `JOIN r ON marker('asof') AND (c) AND e` |
//! | `… MATCH_CONDITION (NEAREST(a, b)) ON e` | `JOIN r ON marker('nearest', a, b) AND e` |
//! | `TEMPORAL PROBE JOIN r ON e TIMESTAMPS (a, b) LIST (…) AS p` | `JOIN r ON (e) AND marker('probe', a, b, '…') JOIN LATERAL (…) p ON marker('offsets')` |
//! | `JOIN r FOR SYSTEM_TIME AS OF t ON e` | `JOIN r ON marker('temporal', t) AND (e)` |
//! | `/*+ BROADCAST(r) */ … JOIN r ON e` | `JOIN r ON marker('broadcast') AND (e)` |

use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use super::dialect::TideraceDialect;
use super::keyword::is_word;
use super::marker::marker;
use super::tokens::span_of;
use crate::connect::parse_duration;
use crate::error::{Code, Diagnostic, Result};

/// The function that marks a join.
pub(crate) const MARKER: &str = marker!("time_join");
/// The maximum number of offsets of a probe.
const OFFSETS_MAX: usize = 1000;
/// The greatest offset: a hundred years.
const OFFSET_MS_MAX: u128 = 100 * 366 * 86_400_000;
/// The maximum number of ASOF joins and probes in a statement. Each costs a pass over its tokens.
const JOINS_MAX: usize = 64;
/// The maximum number of tokens in a qualified column name.
const NAME_TOKENS_MAX: usize = 16;

const ASOF_FORM: &str = "write ASOF [LEFT] JOIN b MATCH_CONDITION (a.ts >= b.ts) ON a.k = b.k";
const PROBE_FORM: &str = "write TEMPORAL PROBE JOIN b ON a.k = b.k TIMESTAMPS (a.ts, b.ts), then RANGE FROM 0s TO 30s STEP 5s or LIST (0s, 5s), then AS p";
/// Words at which a join has ended.
const ENDS: &[&str] = &["JOIN", "WHERE", "USING", "SELECT"];

/// Rewrites the ASOF joins and probes among a statement's tokens.
pub(crate) fn adapt(mut tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    let mut joins = 0;
    for start in (0..tokens.len()).rev() {
        let is_asof = is_word(&tokens[start].token, "ASOF");
        if !is_asof && !is_word(&tokens[start].token, "TEMPORAL") {
            continue;
        }

        // A name.
        let before = tokens[..start].iter().rfind(|token| !matches!(token.token, Token::Whitespace(_)));
        if before.is_some_and(|before| {
            before.token == Token::Period || ["AS", "FROM", "JOIN"].iter().any(|word| is_word(&before.token, word))
        }) {
            continue;
        }

        let mut clause = Clause {
            rest: &tokens[start + 1..],
            first: &tokens[start],
            form: if is_asof { ASOF_FORM } else { PROBE_FORM },
            out: Vec::new(),
        };

        let is_join = (is_asof || clause.takes("PROBE")) && clause.join_words()?;
        if !is_join {
            continue;
        }

        joins += 1;
        if joins > JOINS_MAX {
            let message = format!("the statement has more than {JOINS_MAX} ASOF joins and probes");
            return Err(Diagnostic::new(Code::QueryTooLarge, message).at(span_of(clause.first.span)).hint("split it into views"));
        }

        if is_asof { clause.as_of() } else { clause.probe() }?;
        let end = tokens.len() - clause.rest.len();
        let out = clause.out;
        tokens.splice(start..end, out);
    }

    Ok(tokens)
}

/// A join clause being rewritten.
struct Clause<'t> {
    first: &'t TokenWithSpan,
    rest: &'t [TokenWithSpan],
    form: &'static str,
    out: Vec<TokenWithSpan>,
}

impl<'t> Clause<'t> {
    fn peek(&mut self) -> &'t Token {
        while let [TokenWithSpan { token: Token::Whitespace(_), .. }, rest @ ..] = self.rest {
            self.rest = rest;
        }
        self.rest.first().map_or(&Token::EOF, |next| &next.token)
    }

    /// Consumes the next token if it is this word or symbol.
    fn takes(&mut self, text: &str) -> bool {
        let is_it = is(self.peek(), text);
        self.rest = &self.rest[usize::from(is_it)..];
        is_it
    }

    fn wrong(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic::new(Code::Syntax, message).at(span_of(self.rest.first().unwrap_or(self.first).span)).hint(self.form)
    }

    fn expect(&mut self, text: &str) -> Result<()> {
        if self.takes(text) { Ok(()) } else { Err(self.wrong(format!("expected {text} in this join"))) }
    }

    /// Consumes the tokens before the first of `ends` outside of parentheses, or before the end of the join.
    fn until(&mut self, ends: &[&str]) -> &'t [TokenWithSpan] {
        let mut depth = 0usize;
        let mut is_field = false;
        let end = self.rest.iter().position(|TokenWithSpan { token, .. }| {
            if depth == 0 && (*token == Token::RParen || (!is_field && ends.iter().chain(ENDS).any(|end| is(token, end)))) {
                return true;
            }
            depth = depth + usize::from(*token == Token::LParen) - usize::from(*token == Token::RParen);
            is_field = *token == Token::Period;
            false
        });

        let (taken, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    /// Writes `sql` with the next of `parts` for each `{}`.
    fn write(&mut self, sql: &str, parts: &[&[TokenWithSpan]]) -> Result<()> {
        for (at, text) in sql.split("{}").enumerate() {
            let tokens =
                Tokenizer::new(&TideraceDialect, text).tokenize().map_err(|e| Diagnostic::new(Code::Internal, e.message))?;
            self.out.extend(tokens.into_iter().map(|token| TokenWithSpan::new(token, self.first.span)));
            self.out.extend_from_slice(parts.get(at).copied().unwrap_or_default());
        }
        Ok(())
    }

    /// Copies the words up to JOIN. Returns whether JOIN was found.
    fn join_words(&mut self) -> Result<bool> {
        for word in ["INNER", "LEFT", "RIGHT", "FULL", "OUTER"] {
            if self.takes(word) {
                self.write(word, &[])?;
            }
        }
        Ok(self.takes("JOIN"))
    }

    fn as_of(&mut self) -> Result<()> {
        let table = self.until(&["MATCH_CONDITION", "ON"]);
        if self.takes("ON") {
            return self.write(&format!("JOIN {{}} ON `{MARKER}`('asof') AND"), &[table]);
        }

        self.expect("MATCH_CONDITION")?;
        let is_enclosed = self.takes("(");
        let condition = self.rest;
        if self.takes("NEAREST") && self.takes("(") {
            let [left, right] = self.two_times()?;
            self.write(&format!("JOIN {{}} ON `{MARKER}`('nearest', {{}}, {{}})"), &[table, left, right])?;
        } else {
            self.rest = condition;
            let condition = self.until(&["ON"]);
            self.write(&format!("JOIN {{}} ON `{MARKER}`('asof') AND ({{}})"), &[table, condition])?;
        }

        if is_enclosed {
            self.expect(")")?;
        } else if !is(self.peek(), "ON") {
            return Err(self.wrong("expected ON after a MATCH_CONDITION without parentheses"));
        }

        if is(self.peek(), "USING") {
            return Err(self.wrong("an ASOF join requires ON, not USING"));
        }

        if self.takes("ON") { self.write("AND", &[]) } else { Ok(()) }
    }

    /// `a, b)`.
    fn two_times(&mut self) -> Result<[&'t [TokenWithSpan]; 2]> {
        let mut time = |end| {
            let name = self.until(&[","]);
            if !(1..=NAME_TOKENS_MAX).contains(&name.iter().filter(|token| !matches!(token.token, Token::Whitespace(_))).count())
            {
                return Err(self.wrong("expected the name of a time column"));
            }
            self.expect(end).map(|()| name)
        };
        Ok([time(",")?, time(")")?])
    }

    fn probe(&mut self) -> Result<()> {
        let table = self.until(&["ON", "TIMESTAMPS"]);
        self.write("JOIN {} ON", &[table])?;

        if self.takes("ON") {
            let condition = self.until(&["TIMESTAMPS"]);
            self.write("({}) AND", &[condition])?;
        }
        self.expect("TIMESTAMPS")?;
        self.expect("(")?;

        let [left, right] = self.two_times()?;
        let offsets = self.offsets_ms()?.iter().map(i64::to_string).collect::<Vec<_>>().join(" ");
        self.expect("AS")?;
        if !matches!(self.peek(), Token::Word(_)) {
            return Err(self.wrong("expected a name for the offsets"));
        }

        let (name, rest) = self.rest.split_at(1);
        self.rest = rest;

        // The subquery only gives the two columns their names and types.
        let columns = "SELECT CAST(0 AS BIGINT) AS offset_ms, {} AS probe_ts";
        let sql =
            format!("`{MARKER}`('probe', {{}}, {{}}, '{offsets}') JOIN LATERAL ({columns}) AS {{}} ON `{MARKER}`('offsets')");
        self.write(&sql, &[left, right, left, name])
    }

    fn offsets_ms(&mut self) -> Result<Vec<i64>> {
        let mut offsets = Vec::new();
        if self.takes("LIST") {
            self.expect("(")?;
            while offsets.is_empty() || self.takes(",") {
                offsets.push(self.offset_ms()?);
            }
            self.expect(")")?;
        } else {
            self.expect("RANGE")?;
            let mut behind = |word| self.expect(word).and_then(|()| self.offset_ms());
            let from = behind("FROM")?;
            let to = behind("TO")?;
            let step = behind("STEP")?;
            if step <= 0 || to < from {
                return Err(self.wrong("RANGE must be ascending, with a positive STEP"));
            }
            offsets.extend((from..=to).step_by(step as usize).take(OFFSETS_MAX + 1));
        }

        if offsets.len() > OFFSETS_MAX {
            return Err(self.wrong(format!("a probe can have at most {OFFSETS_MAX} offsets")));
        }

        Ok(offsets)
    }

    /// `-5s`, `INTERVAL '-5' SECOND`.
    fn offset_ms(&mut self) -> Result<i64> {
        self.takes("INTERVAL");
        let start = self.rest;
        let text: String =
            self.until(&[",", "TO", "STEP", "AS"]).iter().map(|token| token.to_string().replace('\'', "")).collect();

        let (sign, length) = text.trim().strip_prefix('-').map_or((1, text.trim()), |length| (-1, length.trim()));
        match parse_duration(length).map(|length| (length.as_nanos() + 500) / 1000) {
            Some(us) if us.is_multiple_of(1000) && us / 1000 <= OFFSET_MS_MAX => Ok(sign * (us / 1000) as i64),
            _ => {
                self.rest = start;
                Err(self.wrong("expected an offset in whole milliseconds, such as 5s, -250ms or 1h"))
            }
        }
    }
}

fn is(token: &Token, text: &str) -> bool {
    matches!((token, text), (Token::LParen, "(") | (Token::RParen, ")") | (Token::Comma, ",")) || is_word(token, text)
}
