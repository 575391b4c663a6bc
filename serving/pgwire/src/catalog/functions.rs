//! PostgreSQL's functions about the session and the catalog. They work on text, row by row, as their inputs are small.

use std::fmt;
use std::hash::{Hash, Hasher};

use arrow::array::{Array, ArrayRef, AsArray, new_empty_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{DataFusionError, ScalarValue, exec_err};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};
use pgwire::api::Type;

use super::Catalog;
use super::relations::{Relation, quote_name};
use crate::settings::SERVER_VERSION;
use crate::sql::parser::parse_name;
use crate::sql::tokens::{Token, tokenize};
use crate::values::types::{self, TYPES};

/// Arguments are names and numbers. Without a limit, nested calls of `quote_ident` would double a text again and again.
const ARGUMENT_BYTES_MAX: usize = 4096;

/// `None` is NULL.
#[derive(Clone, Copy)]
enum Body {
    Text(fn(&Call<'_>) -> Option<String>),
    Number(fn(&Call<'_>) -> Option<i64>),
    Flag(fn(&Call<'_>) -> Option<bool>),
    List(fn(&Call<'_>) -> Option<Vec<String>>),
    /// Reads only the type of its argument.
    TypeName,
}

fn body(name: &str) -> Option<Body> {
    Some(match name {
        "version" => Body::Text(|_| Some(format!("PostgreSQL {SERVER_VERSION}"))),
        "current_database" => Body::Text(|call| Some(call.catalog.run.name.clone())),
        "current_schema" => Body::Text(|_| Some("public".to_owned())),
        "current_schemas" => Body::List(current_schemas),
        "current_user" | "session_user" | "pg_get_userbyid" => Body::Text(|call| Some(call.catalog.login.role().to_owned())),
        "current_setting" => Body::Text(|call| Some(call.catalog.settings.find(call.text(0)?).ok()?.1.to_owned())),
        "pg_backend_pid" => Body::Number(|call| Some(call.catalog.process_id.into())),
        "pg_advisory_unlock_all" => Body::Text(|_| Some(String::new())),
        "pg_is_in_recovery" => Body::Flag(|_| Some(false)),
        "pg_encoding_to_char" => Body::Text(|_| Some("UTF8".to_owned())),
        "pg_table_is_visible" | "pg_type_is_visible" => Body::Flag(|_| Some(true)),
        "has_table_privilege" => Body::Flag(|call| Some(call.is_last("select") && call.relation(call.last(1)?).is_some())),
        "has_schema_privilege" => Body::Flag(|call| Some(call.is_last("usage"))),
        "has_database_privilege" => Body::Flag(|call| Some(call.is_last("connect"))),
        "quote_ident" => Body::Text(|call| call.text(0).map(quote_name)),
        "parse_ident" => Body::List(|call| Some(tokenize(call.text(0)?).ok()?.iter().step_by(2).map(Token::value).collect())),
        "format_type" => {
            Body::Text(|call| Some(types::sql_name(&Type::from_oid(call.number(0)?)?, call.number(1).unwrap_or(-1))))
        }
        "pg_typeof" => Body::TypeName,
        "to_regtype" => Body::Number(type_oid),
        "to_regclass" => Body::Number(|call| Some(call.relation(0)?.oid)),
        "regclassout" => Body::Text(|call| Some(quote_name(&call.relation(0)?.name))),
        "pg_get_indexdef" => Body::Text(index_definition),
        "pg_table_size" | "pg_relation_size" | "pg_total_relation_size" => {
            Body::Number(|call| call.relation(0).filter(|relation| relation.is_view()).map(|view| view.bytes))
        }
        "pg_database_size" => {
            Body::Number(|call| Some(call.relations.iter().filter(|relation| relation.is_view()).map(|view| view.bytes).sum()))
        }
        "pg_size_pretty" => Body::Text(|call| call.number(0).map(pretty_size)),
        "pg_get_viewdef" => Body::Text(|_| Some("-- see the job's SQL".to_owned())),
        "pg_get_expr" | "pg_get_constraintdef" | "obj_description" | "col_description" | "shobj_description" => {
            Body::Text(|_| None)
        }
        _ => return None,
    })
}

pub(super) fn find(catalog: &Catalog, name: &str) -> Option<ScalarUDF> {
    let body = body(name)?;
    let signature = Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], Volatility::Stable);
    Some(Function { name: name.to_owned(), body, signature, catalog: catalog.clone() }.into())
}

fn current_schemas(call: &Call<'_>) -> Option<Vec<String>> {
    let implicit = (call.text(0)? == "true").then_some("pg_catalog");
    Some(implicit.into_iter().chain(["public"]).map(str::to_owned).collect())
}

fn type_oid(call: &Call<'_>) -> Option<i64> {
    let name = call.text(0)?.trim_matches('"');
    let mut all = TYPES.iter().flat_map(|info| [&info.scalar, &info.array]);
    all.find(|pg_type| pg_type.name() == name || types::sql_name(pg_type, -1) == name).map(|pg_type| pg_type.oid().into())
}

fn index_definition(call: &Call<'_>) -> Option<String> {
    let index = call.relation(0).filter(|relation| !relation.is_view())?;
    match call.number::<usize>(1) {
        None | Some(0) => Some(index.index_definition()),
        Some(column) => index.column_names().into_iter().nth(column - 1),
    }
}

fn pretty_size(bytes: u64) -> String {
    let unit = [(30, "GB"), (20, "MB"), (10, "kB")].into_iter().find(|(shift, _)| bytes >> shift >= 10);
    unit.map_or_else(|| format!("{bytes} bytes"), |(shift, unit)| format!("{} {unit}", (bytes >> (shift - 1)).div_ceil(2)))
}

/// The arguments of one row.
struct Call<'a> {
    catalog: &'a Catalog,
    relations: &'a [Relation],
    arguments: &'a [ArrayRef],
    fields: &'a [FieldRef],
    row: usize,
}

impl Call<'_> {
    fn text(&self, index: usize) -> Option<&str> {
        self.arguments.get(index).filter(|array| array.is_valid(self.row)).map(|array| array.as_string_view().value(self.row))
    }

    fn number<T: std::str::FromStr>(&self, index: usize) -> Option<T> {
        self.text(index)?.parse().ok()
    }

    /// The index of the argument that has `following` arguments after it.
    fn last(&self, following: usize) -> Option<usize> {
        self.arguments.len().checked_sub(following + 1)
    }

    fn is_last(&self, word: &str) -> bool {
        self.last(0).and_then(|index| self.text(index)).is_some_and(|text| text.eq_ignore_ascii_case(word))
    }

    /// By OID or by name.
    fn relation(&self, index: usize) -> Option<&Relation> {
        match self.number::<i64>(index) {
            Some(oid) => self.relations.iter().find(|relation| relation.oid == oid),
            None => parse_name(self.text(index)?).ok()?.find(self.relations, |relation| &relation.name),
        }
    }
}

impl Body {
    fn data_type(self) -> DataType {
        match self {
            Self::Text(_) | Self::TypeName => DataType::Utf8View,
            Self::Number(_) => DataType::Int64,
            Self::Flag(_) => DataType::Boolean,
            Self::List(_) => DataType::new_list(DataType::Utf8View, true),
        }
    }

    fn evaluate(self, call: &Call<'_>) -> ScalarValue {
        let list = |texts: Vec<String>| {
            let items: Vec<_> = texts.into_iter().map(|text| ScalarValue::Utf8View(Some(text))).collect();
            ScalarValue::List(ScalarValue::new_list_nullable(&items, &DataType::Utf8View))
        };
        match self {
            Self::Text(body) => ScalarValue::Utf8View(body(call)),
            Self::TypeName => {
                ScalarValue::Utf8View(call.fields.first().map(|field| types::sql_name(&types::of_field(field), -1)))
            }
            Self::Number(body) => ScalarValue::Int64(body(call)),
            Self::Flag(body) => ScalarValue::Boolean(body(call)),
            Self::List(body) => body(call).map_or_else(|| ScalarValue::new_null_list(DataType::Utf8View, true, 1), list),
        }
    }
}

/// Identified by its name, as a query has one catalog.
struct Function {
    name: String,
    body: Body,
    signature: Signature,
    catalog: Catalog,
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType, DataFusionError> {
        Ok(self.body.data_type())
    }

    fn invoke_with_args(&self, input: ScalarFunctionArgs) -> Result<ColumnarValue, DataFusionError> {
        if input.number_rows == 0 {
            return Ok(new_empty_array(&self.body.data_type()).into());
        }
        let mut arguments = Vec::new();
        for argument in input.args.iter().filter(|_| !matches!(self.body, Body::TypeName)) {
            let texts = cast(&argument.to_array(input.number_rows)?, &DataType::Utf8View)?;
            if texts.as_string_view().iter().flatten().any(|text| text.len() > ARGUMENT_BYTES_MAX) {
                return exec_err!("an argument of {} is longer than {ARGUMENT_BYTES_MAX} bytes", self.name);
            }
            arguments.push(texts);
        }
        let (catalog, relations, fields) = (&self.catalog, &Relation::all(&self.catalog), &input.arg_fields);
        let values = (0..input.number_rows)
            .map(|row| self.body.evaluate(&Call { catalog, relations, arguments: &arguments, fields, row }));
        Ok(ScalarValue::iter_to_array(values)?.into())
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}
