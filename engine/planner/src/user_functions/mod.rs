//! The code behind user functions, and how a plan calls it. `bind::user_functions` defines them and resolves their calls.

pub(crate) mod call;
pub(crate) mod modules;
pub(crate) mod rust;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Fields};

use self::modules::Modules;
use self::rust::RustFunction;

/// The code that definitions can name, besides files.
#[derive(Clone, Debug, Default)]
pub(crate) struct Provided {
    pub rust: BTreeMap<String, RustFunction>,
    /// The modules of a checkpoint, which take the place of their files.
    pub modules: Modules,
}

/// A table function returns a list of these for each row: its only column, or a struct of all.
pub(crate) fn table_row(columns: &Fields) -> FieldRef {
    Arc::new(match &columns[..] {
        [only] => only.as_ref().clone().with_name(Field::LIST_FIELD_DEFAULT_NAME),
        _ => Field::new_list_field(DataType::Struct(columns.clone()), true),
    })
}
