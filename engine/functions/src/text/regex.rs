//! Regular expression functions, with a small per-thread cache of compiled patterns.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanBuilder};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::Volatility;
use memchr::memmem;
use regex_automata::dfa::onepass;
use regex_automata::meta::{self, Regex};
use regex_automata::util::captures::Captures;
use regex_automata::util::prefilter::Prefilter;
use regex_automata::util::primitives::NonMaxUsize;
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input, MatchKind};
use regex_syntax::hir::Hir;
use regex_syntax::hir::literal::{ExtractKind, Extractor};

use super::substrings::Substrings;
use crate::call::{Call, Function, Integer, Text, error_with_hint, is_integer, is_text};
use crate::error::Code;

/// How many compiled expressions a thread keeps.
const CACHED_MAX: usize = 32;
/// The largest compiled expression.
const COMPILED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The function that implements `text SIMILAR TO pattern`.
pub const SIMILAR_TO: &str = "similar_to";

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "regexp_replace",
        aliases: &[],
        family: "text",
        signature: "regexp_replace(text, expression, new [, flags])",
        doc: "Replaces the first match of a regular expression with `new`, or all matches with the flag 'g'. Other flags: \
             i (ignore case), n (. does not match a newline, ^ and $ match at line boundaries), x (ignore whitespace). In \
             `new`, \\1 is a group and \\& the whole match.",
        volatility: Volatility::Immutable,
        types: |types| {
            (matches!(types.len(), 3 | 4) && types.iter().all(is_text))
                .then(|| (vec![DataType::Utf8View; types.len()], DataType::Utf8View))
        },
        eval: regexp_replace,
    },
    Function {
        name: SIMILAR_TO,
        aliases: &[],
        family: "text",
        signature: "text SIMILAR TO pattern",
        doc: "Whether the whole string matches a SQL pattern: % matches any string, _ any character, and | * + ? {n} ( ) \
             [ ] work as in regular expressions.",
        volatility: Volatility::Immutable,
        types: |types| {
            (matches!(types.len(), 2 | 3) && types.iter().all(is_text))
                .then(|| (vec![DataType::Utf8View; types.len()], DataType::Boolean))
        },
        eval: similar_to,
    },
    Function {
        name: "regexp_extract",
        aliases: &["regexp_substr"],
        family: "text",
        signature: "regexp_extract(text, expression [, group])",
        doc: "The substring matched by a group of a regular expression; group 0, the default, is the whole match. NULL if \
             there is no match.",
        volatility: Volatility::Immutable,
        types: |types| match types {
            [a, b] if is_text(a) && is_text(b) => Some((vec![DataType::Utf8View; 2], DataType::Utf8View)),
            [a, b, c] if is_text(a) && is_text(b) && is_integer(c) => {
                Some((vec![DataType::Utf8View, DataType::Utf8View, DataType::Int64], DataType::Utf8View))
            }
            _ => None,
        },
        eval: regexp_extract,
    },
];

/// A piece of the replacement string.
enum Piece {
    Text(String),
    Group(usize),
}

/// Reads `a\1b`: a backslash and a digit is a group, `\&` the whole match, two backslashes are one.
fn pieces(new: &str) -> Vec<Piece> {
    let (mut out, mut text) = (Vec::new(), String::new());
    let mut chars = new.chars().peekable();
    while let Some(ch) = chars.next() {
        let group = match (ch, chars.peek()) {
            ('\\', Some('&')) => 0,
            ('\\', Some(digit @ '0'..='9')) => *digit as usize - '0' as usize,
            ('\\', Some('\\')) => {
                chars.next();
                text.push('\\');
                continue;
            }
            _ => {
                text.push(ch);
                continue;
            }
        };
        chars.next();
        if !text.is_empty() {
            out.push(Piece::Text(std::mem::take(&mut text)));
        }
        out.push(Piece::Group(group));
    }
    if !text.is_empty() {
        out.push(Piece::Text(text));
    }
    out
}

/// Prefixes the pattern with PostgreSQL's flags. Also returns whether matching is global.
fn with_flags(pattern: &str, flags: &str) -> Result<(String, bool)> {
    let (mut all, mut inline, mut dot_is_all) = (false, String::new(), true);
    for flag in flags.chars() {
        match flag {
            'g' => all = true,
            'i' | 'x' | 'U' | 'R' | 'u' => inline.push(flag),
            'c' | 's' => {}
            'n' | 'm' => {
                dot_is_all = false;
                inline.push('m');
            }
            _ => {
                return Err(error_with_hint(
                    Code::InvalidArgument,
                    format!("regexp_replace: unknown flag '{flag}'"),
                    "the flags are g (all matches), i (ignore case), n (multi-line) and x (ignore whitespace)",
                ));
            }
        }
    }
    if dot_is_all {
        inline.push('s');
    }
    Ok((format!("(?{inline}){pattern}"), all))
}

fn regexp_replace(call: &Call<'_>) -> Result<ArrayRef> {
    let (text, pattern, new) = (call.text(0)?, call.text(1)?, call.text(2)?);
    let flags = if call.arity() == 4 { call.text(3)? } else { Text::Constant(Some("")) };
    let mut out = Substrings::new(text, call.rows);
    // The previous row's pattern and replacement, cached for the next row.
    let mut current: Option<([&str; 3], Rc<Pattern>, Captures, Vec<Piece>, bool)> = None;
    let mut buffer = String::new();
    for row in 0..call.rows {
        let (Some(text), Some(pattern), Some(new), Some(flags)) = (text.get(row), pattern.get(row), new.get(row), flags.get(row))
        else {
            out.push_null();
            continue;
        };
        if current.as_ref().is_none_or(|(known, ..)| *known != [pattern, new, flags]) {
            let (whole, all) = with_flags(pattern, flags)?;
            let compiled = compiled(&whole)?;
            let captures = compiled.general.create_captures();
            current = Some(([pattern, new, flags], compiled, captures, pieces(new), all));
        }
        let Some((_, compiled, captures, pieces, all)) = &mut current else { continue };
        buffer.clear();
        let (mut copied, mut from, mut found) = (0, 0, false);
        while from <= text.len() {
            compiled.general.captures(Input::new(text).span(from..text.len()), captures);
            let Some(matched) = captures.get_match() else { break };
            found = true;
            buffer.push_str(&text[copied..matched.start()]);
            for piece in pieces.iter() {
                match piece {
                    Piece::Text(text) => buffer.push_str(text),
                    Piece::Group(group) => {
                        if let Some(span) = captures.get_group(*group) {
                            buffer.push_str(&text[span.range()]);
                        }
                    }
                }
            }
            copied = matched.end();
            // After an empty match, advance a whole character: a match can't start inside one.
            let next = text[copied..].chars().next().map_or(1, char::len_utf8);
            from = if matched.is_empty() { copied + next } else { copied };
            if !*all {
                break;
            }
        }
        if found {
            buffer.push_str(&text[copied..]);
            out.push_new(&buffer);
        } else {
            out.push(row, 0..text.len());
        }
    }
    Ok(out.finish())
}

/// A pattern of SIMILAR TO as a regular expression.
fn similar_pattern(pattern: &str, escape: Option<char>) -> String {
    let mut out = String::from("(?s)^(?:");
    let mut is_in_set = false;
    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        if Some(ch) == escape {
            if let Some(next) = chars.next() {
                out.push_str(&regex_syntax::escape(next.encode_utf8(&mut [0; 4])));
            }
            continue;
        }
        match ch {
            '\\' => out.push_str("\\\\"),
            _ if is_in_set => {
                is_in_set = ch != ']';
                out.push(ch);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '.' | '^' | '$' => {
                out.push('\\');
                out.push(ch);
            }
            _ => {
                is_in_set = ch == '[';
                out.push(ch);
            }
        }
    }
    out + ")$"
}

fn similar_to(call: &Call<'_>) -> Result<ArrayRef> {
    let (text, pattern) = (call.text(0)?, call.text(1)?);
    let escape = if call.arity() == 3 { call.text(2)? } else { Text::Constant(Some("\\")) };
    let mut out = BooleanBuilder::with_capacity(call.rows);
    let mut current: Option<([&str; 2], Rc<Pattern>)> = None;
    for row in 0..call.rows {
        let (Some(text), Some(pattern), Some(escape)) = (text.get(row), pattern.get(row), escape.get(row)) else {
            out.append_null();
            continue;
        };
        if current.as_ref().is_none_or(|(known, _)| *known != [pattern, escape]) {
            current = Some(([pattern, escape], compiled(&similar_pattern(pattern, escape.chars().next()))?));
        }
        out.append_option(current.as_ref().map(|(_, compiled)| compiled.general.is_match(text)));
    }
    Ok(Arc::new(out.finish()))
}

/// After this many failed candidate positions, fall back to the general search, which is always linear.
const FAILED_STARTS_MAX: usize = 16;

/// A compiled expression.
#[derive(Debug)]
struct Pattern {
    general: Regex,
    direct: Option<Direct>,
}

/// The fast path for expressions that begin with one of a few literals: a vectorised search for the literals, then one pass over
/// the match. The general search makes up to three passes, and a fourth for groups.
#[derive(Debug)]
struct Direct {
    words: Words,
    dfa: onepass::DFA,
}

/// The literal prefixes. Every match starts with one of them.
#[derive(Debug)]
enum Words {
    /// A literal with and without a leading byte, as in `(&|^)name=`. Searching for the common suffix is faster than searching
    /// for both.
    Tail { word: memmem::Finder<'static>, before: u8 },
    /// Any small set of literals.
    Any(Prefilter),
}

impl Words {
    fn new(hir: &Hir) -> Option<Self> {
        let begins = Extractor::new().kind(ExtractKind::Prefix).extract(hir);
        if let Some([a, b]) = begins.literals() {
            let (short, long) = if a.len() < b.len() { (a.as_bytes(), b.as_bytes()) } else { (b.as_bytes(), a.as_bytes()) };
            if let Some((before, tail)) = long.split_first()
                && tail == short
                && !short.is_empty()
            {
                return Some(Self::Tail { word: memmem::Finder::new(short).into_owned(), before: *before });
            }
        }
        Prefilter::from_hir_prefix(MatchKind::LeftmostFirst, hir).map(Self::Any)
    }

    /// The first position at or after `from` where a prefix starts.
    fn find(&self, text: &[u8], from: usize) -> Option<usize> {
        match self {
            Self::Tail { word, before } => {
                let at = from + word.find(text.get(from..)?)?;
                Some(if at > from && text[at - 1] == *before { at - 1 } else { at })
            }
            Self::Any(words) => words.find(text, regex_automata::Span { start: from, end: text.len() }).map(|found| found.start),
        }
    }
}

impl Direct {
    fn new(pattern: &str) -> Option<Self> {
        let hir = syntax::parse(pattern).ok()?;
        // The prefilter never skips the start of a match, so the first match found is the leftmost.
        let words = Words::new(&hir)?;
        let config = onepass::Config::new().size_limit(Some(COMPILED_BYTES_MAX));
        let dfa = onepass::Builder::new().configure(config).build(pattern).ok()?;
        Some(Self { words, dfa })
    }

    /// Whether there is a match; its groups are in `slots`. `None`: too many candidate positions.
    fn search(&self, cache: &mut onepass::Cache, text: &str, slots: &mut [Option<NonMaxUsize>]) -> Option<bool> {
        let mut from = 0;
        for _ in 0..FAILED_STARTS_MAX {
            let Some(start) = self.words.find(text.as_bytes(), from) else { return Some(false) };
            let input = Input::new(text).span(start..text.len()).anchored(Anchored::Yes);
            match self.dfa.try_search_slots(cache, &input, slots) {
                Ok(Some(_)) => return Some(true),
                Ok(None) => from = start + 1,
                Err(_) => return None,
            }
        }
        None
    }
}

thread_local! {
    /// The expressions used last, newest at the end.
    static CACHE: RefCell<Vec<(String, Rc<Pattern>)>> = const { RefCell::new(Vec::new()) };
}

/// The compiled form of `pattern`.
fn compiled(pattern: &str) -> Result<Rc<Pattern>> {
    CACHE.with_borrow_mut(|cache| {
        if let Some(index) = cache.iter().position(|(text, _)| text == pattern) {
            let last = cache.len() - 1;
            cache.swap(index, last);
            return Ok(cache[last].1.clone());
        }
        let config = meta::Config::new().nfa_size_limit(Some(COMPILED_BYTES_MAX));
        let general = meta::Builder::new().configure(config).build(pattern).map_err(|error| {
            let reason = error.syntax_error().map_or_else(|| error.to_string(), ToString::to_string);
            let reason = reason.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
            error_with_hint(
                Code::InvalidArgument,
                format!("invalid regular expression '{pattern}': {reason}"),
                "patterns use the syntax of Rust's regex crate, which has no look-around or backreferences",
            )
        })?;
        if cache.len() == CACHED_MAX {
            cache.remove(0);
        }
        let compiled = Rc::new(Pattern { direct: Direct::new(pattern), general });
        cache.push((pattern.to_owned(), compiled.clone()));
        Ok(compiled)
    })
}

/// A pattern and its scratch space, reused across a batch.
struct Matcher {
    pattern: Rc<Pattern>,
    cache: Option<onepass::Cache>,
    slots: Vec<Option<NonMaxUsize>>,
    captures: Captures,
}

impl Matcher {
    fn new(pattern: Rc<Pattern>) -> Self {
        let captures = pattern.general.create_captures();
        let cache = pattern.direct.as_ref().map(|direct| direct.dfa.create_cache());
        Self { cache, slots: vec![None; 2 * pattern.general.captures_len()], captures, pattern }
    }

    /// The number of groups, including the whole match.
    fn groups(&self) -> usize {
        self.pattern.general.captures_len()
    }

    /// Where `group` matches in the leftmost match.
    fn find(&mut self, text: &str, group: usize) -> Option<std::ops::Range<usize>> {
        if let (Some(direct), Some(cache)) = (&self.pattern.direct, &mut self.cache)
            && let Some(matched) = direct.search(cache, text, &mut self.slots)
        {
            let (start, end) = (self.slots[2 * group]?, self.slots[2 * group + 1]?);
            return matched.then(|| start.get()..end.get());
        }
        if group == 0 {
            return self.pattern.general.find(text).map(|found| found.range());
        }
        self.pattern.general.captures(text, &mut self.captures);
        self.captures.get_group(group).map(|span| span.range())
    }
}

fn regexp_extract(call: &Call<'_>) -> Result<ArrayRef> {
    let (text, pattern) = (call.text(0)?, call.text(1)?);
    let group = if call.arity() == 3 { call.integer(2)? } else { Integer::Constant(Some(0)) };
    let mut out = Substrings::new(text, call.rows);
    let mut current: Option<(&str, Matcher)> = None;
    for row in 0..call.rows {
        let (Some(text), Some(pattern), Some(group)) = (text.get(row), pattern.get(row), group.get(row)) else {
            out.push_null();
            continue;
        };
        let is_current = current.as_ref().is_some_and(|(known, ..)| std::ptr::eq(*known, pattern) || *known == pattern);
        if !is_current {
            current = Some((pattern, Matcher::new(compiled(pattern)?)));
        }
        let Some((_, matcher)) = &mut current else { continue };
        let found = match usize::try_from(group) {
            Ok(group) if group < matcher.groups() => matcher.find(text, group),
            _ => {
                let message =
                    format!("group {group} does not exist: the number of groups in '{pattern}' is {}", matcher.groups() - 1);
                return Err(error_with_hint(
                    Code::InvalidArgument,
                    message,
                    "groups are counted by their opening parentheses, from 1",
                ));
            }
        };
        match found {
            Some(range) => out.push(row, range),
            None => out.push_null(),
        }
    }
    Ok(out.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with the regex crate, on strings drawn from the patterns' characters.
    #[test]
    fn the_quick_way_finds_what_the_general_search_finds() {
        let random = tiderace_connect::connect::random::RandomStream::new(11, 0);
        let mut direct = 0;
        for pattern in [
            "(&|^)channel_id=([^&]*)",
            "(a|^)a(b*)",
            "(&|)aba(c?)",
            "ab(c*)",
            "(a|ab)(c|bcd)?",
            "^a(b)?",
            "a(b|$)",
            "(?i)ab(c)",
            "a[^b]*c",
            "\\bab(c?)",
            "é(a)?",
            "(a)|(b)",
            "a(?:b(c)?)?$",
            "(ab|a)(bc)?",
        ] {
            let compiled = compiled(pattern).expect("a pattern");
            direct += usize::from(compiled.direct.is_some());
            let (mut matcher, reference) = (Matcher::new(compiled), regex::Regex::new(pattern).expect("a pattern"));
            for n in 0..4000 {
                let mut word = random.word(n);
                let mut text = String::new();
                for _ in 0..word % 23 {
                    word = word.rotate_left(5).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                    text.push_str(["a", "b", "c", "d", "&", "é", "A", "channel_id=", " "][(word >> 40) as usize % 9]);
                }
                let captures = reference.captures(&text);
                for group in 0..matcher.groups() {
                    let expected = captures.as_ref().and_then(|found| found.get(group)).map(|found| found.range());
                    assert_eq!(matcher.find(&text, group), expected, "{pattern} group {group} in {text:?}");
                }
            }
        }
        assert!(direct >= 4, "the quick way is taken by {direct} of the patterns");
    }
}
