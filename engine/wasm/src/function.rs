//! Calls a module for a batch, in parts if the whole exceeds a limit.
//!
//! Every call has the same limits, and a row fails only if it fails alone in a new instance. So the outcome does not depend on
//! how rows are batched, which differs between a row and its retraction.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::concat;

use crate::error::{Error, Result};
use crate::instance::{Instance, Limits};
use crate::layout::Returns;
use crate::module::Module;

const CALL_ROWS_MAX: usize = 1 << 16;
/// A failed call is repeated with this many times fewer rows.
const SPLIT_FACTOR: usize = 8;
/// The size of the results for one batch. A job splits a batch that exceeds it.
const RESULT_BYTES_MAX: usize = 256 << 20;

/// An exported function, which several threads may call at once.
pub struct Function {
    module: Module,
    export: String,
    returns: Returns,
    limits: Limits,
    /// At most one for each calling thread. The lock is not held during a call.
    idle: Mutex<Vec<Caller>>,
}

struct Caller {
    instance: Option<Instance>,
    /// How many rows the next call may have.
    rows_max: usize,
}

impl Function {
    /// Checks that the module starts within `limits`, and has the required exports.
    pub fn new(module: &Module, export: &str, returns: Returns, limits: Limits) -> Result<Self> {
        Instance::new(module, export, limits)?;
        Ok(Self { module: module.clone(), export: export.to_owned(), returns, limits, idle: Mutex::default() })
    }

    /// The limits of each call.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns a value for each row. The batch must not be empty, and its types must be [supported](crate::is_supported).
    pub fn call(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let mut caller = idle().pop().unwrap_or(Caller { instance: None, rows_max: CALL_ROWS_MAX });
        let result = self.call_in_parts(&mut caller, batch);
        idle().push(caller);
        result
    }

    fn call_in_parts(&self, caller: &mut Caller, batch: &RecordBatch) -> Result<ArrayRef> {
        let mut parts = Vec::new();
        let mut done = 0;
        let mut bytes = 0;
        while done < batch.num_rows() {
            let part = self.call_first_rows(caller, &batch.slice(done, batch.num_rows() - done))?;
            done += part.len();
            bytes += part.get_buffer_memory_size();
            if bytes > RESULT_BYTES_MAX {
                return Err(Error::Result("more than 256 MiB for one batch"));
            }
            parts.push(part);
        }

        Ok(concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?)
    }

    /// The results for at least one row.
    fn call_first_rows(&self, caller: &mut Caller, batch: &RecordBatch) -> Result<ArrayRef> {
        loop {
            let rows = batch.num_rows().min(caller.rows_max);
            let is_new = caller.instance.is_none();
            let mut instance =
                caller.instance.take().map_or_else(|| Instance::new(&self.module, &self.export, self.limits), Ok)?;
            match instance.call(&batch.slice(0, rows), &self.returns) {
                Ok(values) => {
                    if instance.has_fuel_to_spare() {
                        caller.rows_max = (2 * rows).clamp(caller.rows_max, CALL_ROWS_MAX);
                    }
                    caller.instance = Some(instance);
                    return Ok(values);
                }
                Err(error) if rows == 1 && is_new => return Err(error),
                // Any trap may mean too many rows: a module's allocator can have a limit of its own.
                Err(_) => caller.rows_max = rows.div_ceil(SPLIT_FACTOR),
            }
        }
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Function").field("export", &self.export).field("limits", &self.limits).finish_non_exhaustive()
    }
}
