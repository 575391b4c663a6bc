//! PostgreSQL's functions about the session and the catalog.

use pgwire::api::Type;

use super::connections::{instant, interrupt};
use super::objects::Objects;
use super::relations::{Kind, VIEW_DEFINITION, quote_name};
use super::value::Value;
use crate::backends::Backend;
use crate::settings::SERVER_VERSION;
use crate::sql::tokens::{Token, tokenize};
use crate::values::types;

/// `None` is NULL.
pub(super) type Body = fn(Call<'_>) -> Option<Value>;

/// They describe objects that a job doesn't have.
const ALWAYS_NULL: &str = "col_description obj_description shobj_description pg_get_expr pg_get_serial_sequence pg_get_triggerdef \
    pg_get_ruledef pg_get_partkeydef pg_get_partition_constraintdef pg_get_statisticsobjdef pg_get_statisticsobjdef_columns \
    pg_get_functiondef pg_get_function_result pg_get_function_arguments pg_get_function_identity_arguments pg_get_function_sqlbody \
    pg_tablespace_location pg_relation_filepath inet_server_addr inet_client_addr";

/// The type of its result, and the function.
pub(super) fn find(name: &str) -> Option<(Type, Body)> {
    let (pg_type, body): (Type, Body) = match name {
        "version" => (Type::TEXT, |_| some(format!("PostgreSQL {SERVER_VERSION}"))),
        "current_database" | "current_catalog" => (Type::NAME, |call| some(&*call.objects.catalog.run.name)),
        "current_schema" => (Type::NAME, |_| some("public")),
        "current_schemas" => (Type::NAME_ARRAY, |call| {
            Some(Value::list(call.get(0)?.flag()?.then_some("pg_catalog").into_iter().chain(["public"])))
        }),
        "current_user" | "current_role" | "session_user" | "pg_get_userbyid" => {
            (Type::NAME, |call| some(call.objects.catalog.login.role()))
        }
        "current_setting" => (Type::TEXT, |call| some(call.objects.catalog.settings.find(call.text(0)?).ok()?.1)),
        "pg_backend_pid" => (Type::INT4, |call| some(call.objects.catalog.process_id)),
        "pg_cancel_backend" => (Type::BOOL, |call| interrupt(call, Backend::cancel)),
        "pg_terminate_backend" => (Type::BOOL, |call| interrupt(call, |backend| backend.terminated.cancel())),
        "pg_postmaster_start_time" => (Type::TIMESTAMPTZ, |call| some(instant(call.objects.catalog.backends.began))),
        "txid_current" => (Type::INT8, |call| some(call.objects.catalog.transaction_id)),
        "pg_advisory_unlock_all" => (Type::TEXT, |_| some("")),
        "pg_my_temp_schema" => (Type::OID, |_| some(0)),
        "pg_is_in_recovery" | "pg_is_other_temp_schema" | "pg_relation_is_publishable" => (Type::BOOL, |_| some(false)),
        "pg_encoding_to_char" | "pg_client_encoding" | "getdatabaseencoding" => (Type::NAME, |_| some("UTF8")),
        "pg_char_to_encoding" => (Type::INT4, |call| some(if call.text(0)?.eq_ignore_ascii_case("UTF8") { 6 } else { -1 })),
        "pg_has_role" => (Type::BOOL, |_| some(true)),
        _ if name.starts_with("pg_") && name.ends_with("_is_visible") => (Type::BOOL, |_| some(true)),
        "has_table_privilege" | "has_any_column_privilege" => (Type::BOOL, |call| may_select(call, 1)),
        "has_column_privilege" => (Type::BOOL, |call| may_select(call, 2)),
        "has_schema_privilege" => (Type::BOOL, |call| some(asks_for(call, "usage")?)),
        "has_function_privilege" => (Type::BOOL, |call| some(asks_for(call, "execute")?)),
        "has_database_privilege" => (Type::BOOL, |call| some(asks_for(call, "connect")?)),
        "quote_ident" => (Type::TEXT, |call| some(quote_name(call.text(0)?))),
        "parse_ident" => {
            (Type::TEXT_ARRAY, |call| Some(Value::list(tokenize(call.text(0)?).ok()?.iter().step_by(2).map(Token::value))))
        }
        "format_type" => {
            (Type::TEXT, |call| some(types::sql_name(&Type::from_oid(call.number(0)?)?, call.number(1).unwrap_or(-1))))
        }
        "to_regtype" => (Type::REGTYPE, |call| some(call.objects.oid(&Type::REGTYPE, call.get(0)?))),
        "to_regclass" => (Type::REGCLASS, |call| some(call.objects.oid(&Type::REGCLASS, call.get(0)?))),
        "to_regproc" => (Type::REGPROC, |call| some(call.objects.oid(&Type::REGPROC, call.get(0)?))),
        "to_regnamespace" => (Type::REGNAMESPACE, |call| some(call.objects.oid(&Type::REGNAMESPACE, call.get(0)?))),
        "regclassout" => (Type::TEXT, |call| some(quote_name(&call.objects.relation(call.get(0)?)?.name))),
        "pg_get_indexdef" => (Type::TEXT, index_definition),
        "pg_get_constraintdef" => (Type::TEXT, |call| {
            let key = call.objects.relation(call.get(0)?).filter(|index| index.kind == Kind::Key)?;
            some(format!("PRIMARY KEY ({})", key.column_names().join(", ")))
        }),
        "pg_table_size" | "pg_relation_size" | "pg_total_relation_size" => {
            (Type::INT8, |call| some(call.objects.relation(call.get(0)?).filter(|relation| relation.is_view())?.bytes))
        }
        // A view's size includes them.
        "pg_indexes_size" => (Type::INT8, |_| some(0)),
        "pg_stat_get_numscans" => (Type::INT8, |_| None),
        "pg_database_size" => (Type::INT8, |call| some(call.objects.views().map(|view| view.bytes).sum::<i64>())),
        "pg_size_pretty" => (Type::TEXT, |call| some(pretty_size(call.number(0)?))),
        "pg_get_viewdef" => (Type::TEXT, |_| some(VIEW_DEFINITION)),
        _ if ALWAYS_NULL.split(' ').any(|known| known == name) => (Type::TEXT, |_| None),
        _ => return None,
    };
    Some((pg_type, body))
}

pub(super) fn some(value: impl Into<Value>) -> Option<Value> {
    Some(value.into())
}

fn asks_for(call: Call<'_>, privilege: &str) -> Option<bool> {
    Some(call.arguments.last()?.text()?.split(',').any(|asked| asked.trim().eq_ignore_ascii_case(privilege)))
}

/// The view has `following` arguments after it.
fn may_select(call: Call<'_>, following: usize) -> Option<Value> {
    some(asks_for(call, "select")? && call.objects.relation(call.arguments.iter().nth_back(following)?).is_some())
}

fn index_definition(call: Call<'_>) -> Option<Value> {
    let index = call.objects.relation(call.get(0)?).filter(|relation| !relation.is_view())?;
    match call.number::<usize>(1) {
        None | Some(0) => some(index.index_definition()),
        Some(column) => some(index.column_names().into_iter().nth(column - 1)),
    }
}

fn pretty_size(bytes: u64) -> String {
    let unit = [(30, "GB"), (20, "MB"), (10, "kB")].into_iter().find(|(shift, _)| bytes >> shift >= 10);
    unit.map_or_else(|| format!("{bytes} bytes"), |(shift, unit)| format!("{} {unit}", (bytes >> (shift - 1)).div_ceil(2)))
}

#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub objects: &'a Objects,
    pub arguments: &'a [Value],
}

impl<'a> Call<'a> {
    pub fn get(self, index: usize) -> Option<&'a Value> {
        self.arguments.get(index)
    }

    pub fn text(self, index: usize) -> Option<&'a str> {
        self.get(index)?.text()
    }

    pub fn number<T: TryFrom<i64>>(self, index: usize) -> Option<T> {
        self.get(index)?.number().or_else(|| self.text(index)?.parse().ok())?.try_into().ok()
    }
}
