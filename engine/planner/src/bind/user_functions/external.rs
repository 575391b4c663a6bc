//! The bodies of functions in WebAssembly and Rust: a call of their code with all parameters.

use datafusion::logical_expr::{Expr, ScalarUDF, ident};
use tiderace_wasm::{Function, Limits, Returns, is_supported};

use super::declared::Header;
use crate::connect::Options;
use crate::error::{Code, Diagnostic, Result};
use crate::functions::{cuts_times, time_cut};
use crate::parse::statement::function::{ClauseKind, FunctionDefinition};
use crate::parse::types::sql_name;
use crate::user_functions::call::{External, Implementation, UserCall};
use crate::user_functions::modules::{self, Modules};
use crate::user_functions::{Provided, table_row};

/// A core does nothing else during a call.
const FUEL_MAX: u64 = 1_000_000_000;
const MEMORY_BYTES_MAX: u64 = 1 << 30;

/// Adds the function's module to `modules`.
pub(super) fn wasm(header: &Header, definition: &FunctionDefinition, modules: &mut Modules, stored: &Modules) -> Result<Expr> {
    let mut fields = header.parameters.fields().iter().chain(&header.columns).chain([&header.result]);
    if let Some(field) = fields.find(|field| !is_supported(field)) {
        let error = Diagnostic::new(Code::InvalidFunction, format!("a module cannot take or return {}", sql_name(field)));
        return Err(error.hint("pass JSON as a STRING, a MAP as two ARRAYs, and an INTERVAL as a number"));
    }
    let file = definition.clause(ClauseKind::File).ok_or_else(|| {
        Diagnostic::new(Code::InvalidFunction, "its module is missing")
            .hint("add USING FILE and the path of a .wasm or .wat file")
    })?;
    let path = &file.text;
    let module = modules.load(path, stored).map_err(|error| error.at(file.span))?;
    let export = definition.text(ClauseKind::Symbol).unwrap_or(&header.name);
    let returns = match header.columns.len() {
        0 | 1 => Returns::Value(header.result.data_type().clone()),
        _ => Returns::Rows(table_row(&header.columns)),
    };
    let function = Function::new(&module, export, returns, limits(&definition.options)?)
        .map_err(|error| modules::unusable(path, &error).at(file.span))?;
    Ok(call(header, definition, External::Wasm(function), format!("wasm:{}:{export}", modules::digest(&module))))
}

fn limits(options: &Options) -> Result<Limits> {
    let mut limits = Limits::default();
    match options.integer("fuel")? {
        Some(fuel @ 1..=FUEL_MAX) => limits.fuel = fuel,
        Some(_) => return Err(options.invalid("fuel", format!("must be between 1 and {FUEL_MAX}"))),
        None => {}
    }

    match options.bytes("memory")? {
        Some(bytes @ ..=MEMORY_BYTES_MAX) => limits.memory_bytes = bytes as usize,
        Some(_) => return Err(options.invalid("memory", format!("must be at most {} GiB", MEMORY_BYTES_MAX >> 30))),
        None => {}
    }

    Ok(limits)
}

pub(super) fn rust(header: &Header, definition: &FunctionDefinition, provided: &Provided) -> Result<Expr> {
    let name = definition.text(ClauseKind::Symbol).unwrap_or(&header.name);
    let is_table = !header.columns.is_empty();
    let Some(function) = provided.rust.get(name).filter(|function| function.is_table() == is_table) else {
        let kind = if is_table { "table" } else { "scalar" };
        let error = Diagnostic::new(Code::InvalidFunction, format!("the program has registered no {kind} function '{name}'"));
        return Err(error.hint("register it with PipelineBuilder::function; outside of a program of your own, use LANGUAGE wasm"));
    };
    Ok(call(header, definition, External::Rust(function.clone(), header.columns.clone()), format!("rust:{name}")))
}

fn call(header: &Header, definition: &FunctionDefinition, code: External, identity: String) -> Expr {
    let Header { name, parameters, result, .. } = header;
    let is_volatile = definition.clause(ClauseKind::Volatile).is_some() || definition.clause(ClauseKind::Immutable).is_none();
    let function =
        UserCall::new(name, parameters.clone(), result.clone(), is_volatile, Implementation::External { code, identity });
    let call = ScalarUDF::from(function).call(parameters.fields().iter().map(|field| ident(field.name())).collect());
    if cuts_times(result) { time_cut(call, result) } else { call }
}
