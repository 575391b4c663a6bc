//! Lets a client's query stop within a long call. A job's expressions are never interrupted.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::AsArray;
use arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::ColumnarValue;
use regex_syntax::hir::{Hir, HirKind};
use tiderace_base::batch::values_bytes;

use crate::call::error_with_hint;
use crate::error::Code;

/// How many pairs of elements a call that cannot be interrupted may compare for one row.
const PAIRS_MAX: usize = 100_000_000;
/// The most steps that a search may need in the worst case: the bytes of its text times the size of its pattern.
const SEARCH_STEPS_MAX: usize = 500_000_000;

/// `strpos` compares its part at each place of a text, but many bytes at once.
const BYTES_COMPARED_PER_STEP: usize = 64;

thread_local! {
    static IS_CANCELED: RefCell<Option<Arc<AtomicBool>>> = const { RefCell::new(None) };
}

/// Runs `work`, whose searches fail once `is_canceled` is set.
pub fn interruptible<T>(is_canceled: &Arc<AtomicBool>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Arc<AtomicBool>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_CANCELED.set(self.0.take());
        }
    }
    let _restore = Restore(IS_CANCELED.replace(Some(is_canceled.clone())));
    work()
}

pub(crate) fn check() -> Result<()> {
    if IS_CANCELED.with_borrow(|flag| flag.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed))) {
        return exec_err!("the query was canceled");
    }
    Ok(())
}

/// Within [`interruptible`], refuses a search that may take too long, as it cannot be stopped.
pub(crate) fn check_steps(steps: usize) -> Result<()> {
    if steps <= SEARCH_STEPS_MAX || IS_CANCELED.with_borrow(Option::is_none) {
        return check();
    }
    let message = format!("matching this pattern may take more than {SEARCH_STEPS_MAX} steps");
    Err(error_with_hint(Code::ClientLimit, message, "use a shorter pattern or text, or match it in a materialized view"))
}

/// The language of a pattern.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum PatternSyntax {
    /// That of `LIKE` and `ILIKE`.
    Like,
    /// A regular expression.
    Regex,
}

impl PatternSyntax {
    /// How many places of `pattern` a search may have to follow at once.
    #[must_use]
    pub fn size(self, pattern: &str) -> usize {
        match self {
            Self::Like => pattern.len(),
            Self::Regex => regex_syntax::parse(pattern).map_or(pattern.len(), |hir| expanded_size(&hir)),
        }
    }

    /// Within [`interruptible`], refuses to search `texts` for `patterns` in one call if that may take too long.
    pub fn check_search(self, texts: &ColumnarValue, patterns: &ColumnarValue) -> Result<()> {
        if IS_CANCELED.with_borrow(Option::is_none) {
            return Ok(());
        }
        check_steps(self.steps(texts, patterns)?)
    }

    fn steps(self, texts: &ColumnarValue, patterns: &ColumnarValue) -> Result<usize> {
        let values = |value: &ColumnarValue| match value {
            ColumnarValue::Array(array) => Ok(array.clone()),
            ColumnarValue::Scalar(constant) => constant.to_array(),
        };
        let texts = values(texts)?;
        let patterns = arrow::compute::cast(&values(patterns)?, &DataType::Utf8View)?;
        let size = patterns.as_string_view().iter().flatten().map(|pattern| self.size(pattern)).max().unwrap_or(0);
        Ok(values_bytes(&texts, 0, texts.len()).saturating_mul(size))
    }
}

/// With counted repetitions written out. The parser limits the depth.
fn expanded_size(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Literal(bytes) => bytes.0.len(),
        HirKind::Repetition(repeated) => {
            expanded_size(&repeated.sub).saturating_mul(repeated.max.unwrap_or(repeated.min).max(1) as usize)
        }
        other => other.subs().iter().map(expanded_size).fold(0, usize::saturating_add).max(1),
    }
}

/// Within [`interruptible`], refuses a call of DataFusion's that may take too long.
pub(crate) fn check_call(function: &str, args: &[ColumnarValue]) -> Result<()> {
    if IS_CANCELED.with_borrow(Option::is_none) {
        return Ok(());
    }

    match (function, args) {
        ("regexp_like" | "regexp_match", [texts, patterns, ..]) => PatternSyntax::Regex.check_search(texts, patterns),
        // Each character of a text is searched among those of the set.
        ("btrim" | "ltrim" | "rtrim", [texts, sets]) => PatternSyntax::Like.check_search(texts, sets),
        ("strpos", [texts, parts]) => check_steps(PatternSyntax::Like.steps(texts, parts)? / BYTES_COMPARED_PER_STEP),
        ("array_has_all" | "array_has_any", _) => check_pairs(function, args),
        _ => Ok(()),
    }
}

fn check_pairs(function: &str, args: &[ColumnarValue]) -> Result<()> {
    let longest = |arg: &ColumnarValue| {
        let lists = if let ColumnarValue::Array(lists) = arg { lists.clone() } else { arg.to_array(1).ok()? };
        lists.as_list_opt::<i32>()?.offsets().lengths().max()
    };
    if args.iter().filter_map(longest).fold(1, usize::saturating_mul) <= PAIRS_MAX {
        return Ok(());
    }

    let message = format!("{function} would compare more than {PAIRS_MAX} pairs of elements");
    Err(error_with_hint(Code::ClientLimit, message, "use array_except or array_intersect"))
}
