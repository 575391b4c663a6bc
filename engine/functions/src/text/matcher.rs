//! Compiles and runs regular expressions, with a small per-thread cache.
//!
//! Matching takes linear time. Only an expression that needs it, for look-around or a backreference, uses backtracking.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use datafusion::common::Result;
use memchr::memmem;
use regex_automata::dfa::onepass;
use regex_automata::meta::{self, Regex};
use regex_automata::util::prefilter::Prefilter;
use regex_automata::util::primitives::NonMaxUsize;
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input, MatchKind};
use regex_syntax::hir::Hir;
use regex_syntax::hir::literal::{ExtractKind, Extractor};

use crate::call::error_with_hint;
use crate::error::Code;
use crate::guard::interrupt::{PatternSyntax, check, check_steps};

/// How many compiled expressions a thread keeps.
const CACHED_MAX: usize = 32;
/// The largest compiled expression.
const COMPILED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How often the search for one match may backtrack.
const BACKTRACKS_MAX: usize = 1_000_000;
/// After this many failed candidate positions, fall back to the general search, which is always linear.
const FAILED_STARTS_MAX: usize = 16;
/// A search of up to this many steps isn't worth a check for cancellation.
const UNCHECKED_STEPS_MAX: usize = 1 << 14;

/// A compiled expression.
#[derive(Debug)]
struct Pattern {
    text: String,
    /// See [`PatternSyntax::size`].
    size: usize,
    general: Engine,
    direct: Option<Direct>,
}

#[derive(Debug)]
enum Engine {
    Linear(Regex),
    Backtracking(fancy_regex::Regex),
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
    static CACHE: RefCell<Vec<Rc<Pattern>>> = const { RefCell::new(Vec::new()) };
}

/// The compiled form of `text`.
fn compiled(text: &str) -> Result<Rc<Pattern>> {
    CACHE.with_borrow_mut(|cache| {
        if let Some(index) = cache.iter().position(|pattern| pattern.text == text) {
            let last = cache.len() - 1;
            cache.swap(index, last);
            return Ok(cache[last].clone());
        }

        let general = engine(text)?;
        let size = PatternSyntax::Regex.size(text);
        let compiled = Rc::new(Pattern { general, size, direct: Direct::new(text), text: text.to_owned() });
        if cache.len() == CACHED_MAX {
            cache.remove(0);
        }
        cache.push(compiled.clone());
        Ok(compiled)
    })
}

/// Whether an expression has look-around, a backreference or an atomic group.
pub fn needs_backtracking(pattern: &str) -> bool {
    use regex_syntax::ast::ErrorKind::{EscapeUnrecognized, FlagUnrecognized, UnsupportedBackreference, UnsupportedLookAround};
    regex_syntax::ast::parse::Parser::new().parse(pattern).is_err_and(|error| match error.kind() {
        UnsupportedLookAround | UnsupportedBackreference => true,
        FlagUnrecognized => pattern.contains("(?>"),
        EscapeUnrecognized => pattern.contains("\\k<"),
        _ => false,
    })
}

fn engine(pattern: &str) -> Result<Engine> {
    let config = meta::Config::new().nfa_size_limit(Some(COMPILED_BYTES_MAX));
    let reason = match meta::Builder::new().configure(config).build(pattern) {
        Ok(regex) => return Ok(Engine::Linear(regex)),
        Err(_) if needs_backtracking(pattern) => {
            let mut builder = fancy_regex::RegexBuilder::new(pattern);
            match builder.backtrack_limit(BACKTRACKS_MAX).delegate_size_limit(COMPILED_BYTES_MAX).build() {
                Ok(regex) => return Ok(Engine::Backtracking(regex)),
                Err(error) => error.to_string(),
            }
        }
        Err(error) => error.syntax_error().map_or_else(|| error.to_string(), ToString::to_string),
    };

    let reason = reason.lines().last().unwrap_or_default().trim_start_matches("error: ");
    Err(error_with_hint(
        Code::InvalidArgument,
        format!("invalid regular expression '{pattern}': {reason}"),
        "patterns use the syntax of Rust's regex crate, plus look-around and backreferences",
    ))
}

/// A pattern and its scratch space, reused across a batch.
pub(super) struct Matcher {
    pattern: Rc<Pattern>,
    cache: Option<onepass::Cache>,
    /// The start and end of each group in the last match.
    slots: Vec<Option<NonMaxUsize>>,
}

impl Matcher {
    pub(super) fn new(text: &str) -> Result<Self> {
        let pattern = compiled(text)?;
        let groups = match &pattern.general {
            Engine::Linear(regex) => regex.captures_len(),
            Engine::Backtracking(regex) => regex.captures_len(),
        };

        Ok(Self {
            cache: pattern.direct.as_ref().map(|direct| direct.dfa.create_cache()),
            slots: vec![None; 2 * groups],
            pattern,
        })
    }

    /// The previous row's matcher, replaced if it is for another expression.
    pub(super) fn reuse<'m>(previous: &'m mut Option<Self>, text: &str) -> Result<&'m mut Self> {
        previous.take_if(|matcher| matcher.pattern.text != text);
        match previous {
            Some(matcher) => Ok(matcher),
            None => Ok(previous.insert(Self::new(text)?)),
        }
    }

    /// The number of groups, including the whole match.
    pub(super) fn groups(&self) -> usize {
        self.slots.len() / 2
    }

    /// Where a group is in the match that [`Self::next`] returned.
    pub(super) fn group(&self, group: usize) -> Option<Range<usize>> {
        Some(self.slots.get(2 * group)?.as_ref()?.get()..self.slots[2 * group + 1]?.get())
    }

    /// Checks a search in this many bytes against the limit for clients. Look-around may scan the text again at each position.
    #[inline]
    fn admit(&self, bytes: usize) -> Result<()> {
        let rescans = if matches!(self.pattern.general, Engine::Backtracking(_)) { bytes / 8 } else { 0 };
        let steps = bytes.saturating_mul(self.pattern.size.max(rescans));
        if steps > UNCHECKED_STEPS_MAX { check_steps(steps) } else { Ok(()) }
    }

    pub(super) fn is_match(&mut self, text: &str) -> Result<bool> {
        self.admit(text.len())?;
        match &self.pattern.general {
            Engine::Linear(regex) => Ok(regex.is_match(text)),
            Engine::Backtracking(_) => self.search(text, 0),
        }
    }

    /// Where `group` matches in the leftmost match.
    #[inline]
    pub(super) fn find(&mut self, text: &str, group: usize) -> Result<Option<Range<usize>>> {
        self.admit(text.len())?;
        let direct = self.pattern.direct.as_ref().zip(self.cache.as_mut());
        let is_found =
            match (direct.and_then(|(direct, cache)| direct.search(cache, text, &mut self.slots)), &self.pattern.general) {
                (Some(is_found), _) => is_found,
                (None, Engine::Linear(regex)) if group == 0 => return Ok(regex.find(text).map(|found| found.range())),
                (None, _) => self.search(text, 0)?,
            };
        Ok(self.group(group).filter(|_| is_found))
    }

    /// The first match at or after `from`, which is moved past it.
    pub(super) fn next(&mut self, text: &str, from: &mut usize) -> Result<Option<Range<usize>>> {
        check()?;
        self.admit(text.len().saturating_sub(*from))?;
        let is_found = *from <= text.len() && self.search(text, *from)?;
        let Some(found) = self.group(0).filter(|_| is_found) else { return Ok(None) };

        // `\K` in a look-behind can move the start into the previous match.
        let found = found.start.max(*from)..found.end.max(*from);

        // After an empty match, advance a whole character: a match can't start inside one.
        *from = found.end + if found.is_empty() { text[found.end..].chars().next().map_or(1, char::len_utf8) } else { 0 };
        Ok(Some(found))
    }

    fn search(&mut self, text: &str, from: usize) -> Result<bool> {
        let regex = match &self.pattern.general {
            Engine::Linear(regex) => {
                return Ok(regex.search_slots(&Input::new(text).span(from..text.len()), &mut self.slots).is_some());
            }
            Engine::Backtracking(regex) => regex,
        };

        let found = regex.captures_from_pos(text, from).map_err(|_| {
            error_with_hint(
                Code::RowExpression,
                format!("the regular expression '{:.80}' needs more than {BACKTRACKS_MAX} backtracking steps", self.pattern.text),
                "remove nested repetitions; an expression without look-around or backreferences has no limit",
            )
        })?;

        let Some(found) = found else { return Ok(false) };
        for (group, slots) in self.slots.as_chunks_mut::<2>().0.iter_mut().enumerate() {
            *slots = found.get(group).map_or([None; 2], |part| [part.start().min(part.end()), part.end()].map(NonMaxUsize::new));
        }

        Ok(true)
    }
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

            let mut matcher = Matcher::new(pattern).expect("a pattern");
            let reference = regex::Regex::new(pattern).expect("a pattern");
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
                    assert_eq!(matcher.find(&text, group).expect("no limit"), expected, "{pattern} group {group} in {text:?}");
                }
            }
        }

        assert!(direct >= 4, "the quick way is taken by {direct} of the patterns");
    }
}
