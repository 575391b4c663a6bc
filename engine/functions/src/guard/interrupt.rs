//! Lets a client's query stop within a long call. A job's expressions are never interrupted.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::AsArray;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::ColumnarValue;

use crate::call::error_with_hint;
use crate::error::Code;

/// How many pairs of elements a call that cannot be interrupted may compare for one row.
const PAIRS_MAX: usize = 100_000_000;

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

/// Within [`interruptible`], refuses arrays that DataFusion would compare element by element for too long.
pub(crate) fn check_pairs(function: &str, args: &[ColumnarValue]) -> Result<()> {
    if !matches!(function, "array_has_all" | "array_has_any") || IS_CANCELED.with_borrow(Option::is_none) {
        return Ok(());
    }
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
