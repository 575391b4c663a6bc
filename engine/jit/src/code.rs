//! Machine code, and the executable memory that holds it.
#![expect(unsafe_code, reason = "turns generated code into functions, and unmaps it")]

use std::sync::{Mutex, PoisonError};

use cranelift_jit::{JITBuilder, JITModule};
use cranelift_module::{Module, ModuleError, default_libcall_names};

use crate::function::{self, Definition, Entry};
use crate::program::CompileError;

/// The generated code assumes 64-bit addresses and little-endian columns.
const IS_SUPPORTED: bool = cfg!(all(any(target_arch = "x86_64", target_arch = "aarch64"), target_endian = "little"));

/// Cranelift is built without optimization, and its verifier would take most of the time.
const FLAGS: [(&str, &str); 3] = [("opt_level", "speed"), ("enable_verifier", "false"), ("unwind_info", "false")];

/// One compiled function. Its memory is writable or executable, never both, and is unmapped on drop.
pub(crate) struct Code {
    entry: Entry,
    /// For each output, whether the function writes its validity.
    pub writes_validity: Vec<bool>,
    _memory: Memory,
}

/// The mutex only makes the module `Sync`; it is never locked.
struct Memory(Mutex<Option<JITModule>>);

impl Code {
    pub(crate) fn compile(definition: Definition<'_>) -> Result<Self, CompileError> {
        if !IS_SUPPORTED {
            return Err(CompileError::Unavailable);
        }

        let unavailable = |_: ModuleError| CompileError::Unavailable;
        let builder = JITBuilder::with_flags(&FLAGS, default_libcall_names()).map_err(unavailable)?;
        let mut memory = Memory(Mutex::new(None));
        let module = memory.module().insert(JITModule::new(builder));
        let mut context = module.make_context();
        let writes_validity = function::build(&mut context.func, module.target_config(), definition)?;
        debug_assert_eq!(cranelift_codegen::verify_function(&context.func, module.isa()), Ok(()));

        let id = module.declare_anonymous_function(&context.func.signature).map_err(unavailable)?;
        module.define_function(id, &mut context).map_err(unavailable)?;
        module.finalize_definitions().map_err(unavailable)?;

        // SAFETY: `function::build` gave the function the signature of `Entry`, and `make_context` the host's C calling convention.
        let entry = unsafe { std::mem::transmute::<*const u8, Entry>(module.get_finalized_function(id)) };
        Ok(Self { entry, writes_validity, _memory: memory })
    }

    /// Computes `blocks` blocks of rows. Returns false if the code declines them.
    ///
    /// # Safety
    /// `table` must be as [`function`] describes it for this code's definition. Each address that the code uses must be valid for
    /// `blocks` blocks, those of bitmaps aligned to 8 bytes, and those of outputs for exclusive writes.
    pub(crate) unsafe fn call(&self, table: &[*const u8], blocks: usize) -> bool {
        // SAFETY: the caller vouches for the table, and `self` keeps the code mapped.
        blocks == 0 || unsafe { (self.entry)(table.as_ptr(), blocks) } == 0
    }
}

impl Memory {
    fn module(&mut self) -> &mut Option<JITModule> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        if let Some(module) = self.module().take() {
            // SAFETY: the only pointer into this memory is the private `entry` of the `Code` that owns it, and calls borrow that.
            unsafe { module.free_memory() };
        }
    }
}
