//! One instance of a module, and one call of it.

use arrow::array::{ArrayRef, RecordBatch};
use wasmi::{Memory, Store, StoreLimits, StoreLimitsBuilder, TrapCode, TypedFunc};

use crate::arguments::Arguments;
use crate::error::{Error, Result};
use crate::layout::Returns;
use crate::module::Module;
use crate::results;

const MEMORY: &str = "memory";
/// Returns the address for the arguments of the next call.
const INPUT: &str = "tiderace_input";
/// By convention, compilers put a library's constructors here.
const INITIALIZE: &str = "_initialize";

const PAGE_BYTES: u64 = 64 << 10;
const TABLES_MAX: usize = 8;
const TABLE_ELEMENTS_MAX: usize = 100_000;

/// What an instance may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// For each call, however many rows it has. An instruction takes about one unit.
    pub fuel: u64,
    /// The size of its linear memory.
    pub memory_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { fuel: 10_000_000, memory_bytes: 64 << 20 }
    }
}

impl Limits {
    fn explain(self, error: &wasmi::Error) -> Error {
        match error.as_trap_code() {
            Some(TrapCode::OutOfFuel) => Error::Fuel(self.fuel),
            Some(TrapCode::GrowthOperationLimited) => Error::Memory(self.memory_bytes),
            _ => Error::Trap(error.to_string()),
        }
    }
}

pub(crate) struct Instance {
    store: Store<StoreLimits>,
    memory: Memory,
    input: TypedFunc<u32, u32>,
    function: TypedFunc<(u32, u32), u32>,
    limits: Limits,
}

impl Instance {
    pub(crate) fn new(module: &Module, export: &str, limits: Limits) -> Result<Self> {
        let module = &module.translated;
        let explain = |error| limits.explain(&error);
        let pages = module.get_export(MEMORY).and_then(|export| export.memory().map(|memory| memory.minimum()));
        if pages.is_some_and(|pages| pages * PAGE_BYTES > limits.memory_bytes as u64) {
            return Err(Error::Memory(limits.memory_bytes));
        }

        let sizes =
            StoreLimitsBuilder::new().memory_size(limits.memory_bytes).tables(TABLES_MAX).table_elements(TABLE_ELEMENTS_MAX);
        let mut store = Store::new(module.engine(), sizes.trap_on_grow_failure(true).build());
        store.limiter(|sizes| sizes);
        store.set_fuel(limits.fuel).map_err(explain)?;

        let instance = wasmi::Instance::new(&mut store, module, &[]).map_err(explain)?;
        if let Ok(initialize) = instance.get_typed_func::<(), ()>(&store, INITIALIZE) {
            initialize.call(&mut store, ()).map_err(explain)?;
        }

        let missing = |name: &str, kind: &str| Error::Module(format!("it must export `{name}` as a {kind}"));
        Ok(Self {
            memory: instance.get_memory(&store, MEMORY).ok_or_else(|| missing(MEMORY, "memory"))?,
            input: instance.get_typed_func(&store, INPUT).map_err(|_| missing(INPUT, "function (i32) -> i32"))?,
            function: instance.get_typed_func(&store, export).map_err(|_| missing(export, "function (i32, i32) -> i32"))?,
            store,
            limits,
        })
    }

    /// After an error, the instance's memory may be in any state.
    pub(crate) fn call(&mut self, batch: &RecordBatch, returns: &Returns) -> Result<ArrayRef> {
        let limits = self.limits;
        let arguments = Arguments::new(batch.columns())?;
        let explain = |error| limits.explain(&error);
        if arguments.size_bytes() > limits.memory_bytes {
            return Err(Error::Memory(limits.memory_bytes));
        }

        self.store.set_fuel(limits.fuel).map_err(explain)?;
        let address = self.input.call(&mut self.store, arguments.size_bytes() as u32).map_err(explain)?;
        if address == 0 && arguments.size_bytes() > 0 {
            return Err(Error::Result("no room for its arguments"));
        }

        arguments.copy_to(self.memory.data_mut(&mut self.store), address as usize).ok_or(results::OUT_OF_BOUNDS)?;
        let result = self.function.call(&mut self.store, (batch.num_rows() as u32, address)).map_err(explain)?;
        results::read(self.memory.data(&self.store), result as usize, returns, batch.num_rows())
    }

    /// Whether the fuel of the last call would easily have sufficed for twice its rows.
    pub(crate) fn has_fuel_to_spare(&self) -> bool {
        self.store.get_fuel().is_ok_and(|left| self.limits.fuel - left < self.limits.fuel / 3)
    }
}
