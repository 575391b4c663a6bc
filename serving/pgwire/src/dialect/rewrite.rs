//! Replaces PostgreSQL's syntax in a query's tree by what the planner knows.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use pgwire::api::Type;
use sqlparser::ast::{
    BinaryOperator, CastKind, DataType, DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, ObjectName, Query, Select, SelectItem, TableAlias, TableAliasColumnDef, TableFactor, Value,
    VisitMut, VisitorMut,
};
use tiderace_base::error::Code;
use tiderace_planner::plan::served::column_name;

use super::rows::{FindView, Names, Table, add_marker, factors};
use super::syntax::{cast, declare, declare_keys, is_interval, parser, take};
use super::{series, subquery_names};
use crate::error::{Error, Result};
use crate::limits::COLUMNS_MAX;
use crate::values::types;

/// Functions with the arguments that are integers. A parameter there would be taken for text.
const INTEGER_ARGUMENTS: [(&str, usize); 3] =
    [("left right repeat lpad rpad round trunc lag lead nth_value", 1), ("split_part", 2), ("ntile chr", 0)];
const JSONB_FUNCTIONS: &str =
    "jsonb_array_length jsonb_extract_path jsonb_extract_path_text jsonb_pretty jsonb_set jsonb_strip_nulls jsonb_typeof";
/// JSON functions whose arguments are SQL values.
const JSON_BUILDERS: [&str; 7] =
    ["to_json", "row_to_json", "array_to_json", "json_agg", "json_object_agg", "json_build_object", "json_build_array"];

/// Returns the names of the functions that the query then calls.
pub(crate) fn rewrite(query: &mut Query, views: FindView<'_>, parameters: &[Option<Type>]) -> Result<BTreeSet<String>> {
    subquery_names::apply(query);
    let mut rewriter = Rewriter {
        names: Names { views, named: Vec::new() },
        parameters,
        scopes: Vec::new(),
        calls: BTreeSet::new(),
        columns: 0,
        markers: 0,
    };
    query.visit(&mut rewriter).break_value().map_or(Ok(rewriter.calls), Err)
}

/// Text is always compared by its bytes.
pub(crate) fn compares_bytes(collation: &ObjectName) -> bool {
    matches!(&*last(collation), "default" | "c" | "posix")
}

pub(super) fn last(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(|name| name.value.to_lowercase()).unwrap_or_default()
}

struct Rewriter<'a> {
    names: Names<'a>,
    /// As the client has declared them.
    parameters: &'a [Option<Type>],
    scopes: Vec<Scope>,
    calls: BTreeSet<String>,
    /// How many were written out for whole rows.
    columns: usize,
    /// Numbers the markers of tables.
    markers: usize,
}

/// The FROM clause of a SELECT.
struct Scope {
    tables: Vec<Table>,
    /// Its calls of `json_array_elements`: the table and its column.
    elements: Vec<(Ident, Ident)>,
}

impl VisitorMut for Rewriter<'_> {
    type Break = Error;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Error> {
        for named in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.names.define(named);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Error> {
        self.names.named.truncate(self.names.named.len() - query.with.as_ref().map_or(0, |with| with.cte_tables.len()));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Error> {
        self.scopes
            .push(Scope { tables: self.names.tables(select), elements: factors(select).filter_map(name_elements).collect() });

        // A name that is replaced still names its column.
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr @ Expr::Identifier(_)) = item
                && self.expression(expr).is_some()
            {
                *item = SelectItem::ExprWithAlias { alias: Ident::new(column_name(expr)), expr: take(expr) };
            }
        }

        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Error> {
        for (position, table) in self.scopes.pop().into_iter().flat_map(|scope| scope.tables).enumerate() {
            if table.marker.is_some_and(|marker| add_marker(select, position, &marker).is_none()) {
                return ControlFlow::Break(Error::unsupported("the whole row of this table").hint("use json_build_object"));
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Error> {
        if let TableFactor::Table {
            name, alias, args: Some(sqlparser::ast::TableFunctionArgs { args, .. }), with_ordinality, ..
        }
        | TableFactor::Function { name, alias, args, with_ordinality, .. } = factor
            && let name = plain_name(name)
            && let Some(list) = self.list(&name, expressions(args))
        {
            let alias = Some(complete(alias, &name, *with_ordinality).clone());
            let with_ordinality = *with_ordinality;
            *factor = TableFactor::UNNEST {
                alias,
                array_exprs: vec![list],
                with_offset: false,
                with_offset_alias: None,
                with_ordinality,
            };
        }

        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        let replaced = match expr {
            Expr::Function(call) => self.function(call),
            _ => Ok(self.expression(expr)),
        };

        replaced.map_or_else(ControlFlow::Break, |replaced| {
            if let Some(replaced) = replaced {
                *expr = replaced;
            }
            ControlFlow::Continue(())
        })
    }
}

impl Rewriter<'_> {
    fn call(&mut self, name: &str, arguments: Vec<Expr>) -> Expr {
        self.calls.insert(name.to_owned());
        let args = FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: unnamed(arguments),
            clauses: Vec::new(),
        });

        let name = Ident::new(name).into();
        let parameters = FunctionArguments::None;
        let within_group = Vec::new();

        Expr::Function(Function {
            name,
            uses_odbc_syntax: false,
            parameters,
            args,
            filter: None,
            null_treatment: None,
            over: None,
            within_group,
        })
    }

    fn expression(&mut self, expr: &mut Expr) -> Option<Expr> {
        match expr {
            Expr::Identifier(name) if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("current_schema") => {
                Some(self.call("current_schema", Vec::new()))
            }
            Expr::Identifier(name) => self.element(name),
            Expr::Collate { expr, collation } if compares_bytes(collation) => Some(take(expr)),
            Expr::Cast { kind: CastKind::Cast | CastKind::DoubleColon, expr, data_type, .. } => self.cast(expr, data_type),
            Expr::TypedString(typed) => self.cast(&mut Expr::Value(typed.value.clone()), &mut typed.data_type),
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right),
            Expr::Substring { substring_from, substring_for, shorthand, .. } if *shorthand || substring_for.is_some() => {
                for bound in substring_from.iter_mut().chain(substring_for) {
                    declare(bound, "BIGINT");
                }
                None
            }
            _ => None,
        }
    }

    /// The column of `json_array_elements` also goes by its table's name.
    fn element(&self, name: &Ident) -> Option<Expr> {
        let mut elements = self.scopes.iter().flat_map(|scope| &scope.elements);
        let (table, column) = elements.rfind(|(table, _)| table.value.eq_ignore_ascii_case(&name.value))?;
        Some(Expr::CompoundIdentifier(vec![table.clone(), column.clone()]))
    }

    fn cast(&mut self, value: &mut Expr, to: &mut DataType) -> Option<Expr> {
        if let Some(plain) = to.to_string().strip_prefix("pg_catalog.") {
            *to = parser(plain)?.parse_data_type().ok()?;
        }

        let is_name = matches!(value, Expr::Value(literal) if !matches!(literal.value, Value::Number(..)));
        let function = match types::named(&to.to_string())? {
            Type::UUID => "uuid_in",
            Type::JSON => "json_in",
            Type::JSONB => "jsonb_in",
            Type::REGCLASS => {
                if is_name {
                    "to_regclass"
                } else {
                    "regclassout"
                }
            }
            Type::REGTYPE => {
                if is_name {
                    "to_regtype"
                } else {
                    "format_type"
                }
            }
            Type::REGPROC => "to_regproc",
            Type::REGNAMESPACE => "to_regnamespace",
            Type::OID => return Some(cast(take(value), "BIGINT")),
            Type::NAME => return Some(cast(take(value), "TEXT")),
            array @ (Type::UUID_ARRAY | Type::JSON_ARRAY | Type::JSONB_ARRAY) => {
                return Some(self.call(&format!("{}_in", array.name()), vec![cast(take(value), "TEXT[]")]));
            }
            _ => return None,
        };

        Some(self.call(function, vec![take(value)]))
    }

    fn binary(&mut self, left: &mut Expr, operator: &mut BinaryOperator, right: &mut Expr) -> Option<Expr> {
        if let BinaryOperator::PGCustomBinaryOperator(path) = operator
            && let Expr::BinaryOp { op, .. } = parser(&format!("a {} b", path.last()?))?.parse_expr().ok()?
        {
            *operator = op;
        }

        let function = match &*operator.to_string() {
            // Left to `operators`, as a job's arrows cannot tell JSON's `null` from NULL, and its arrays match NULLs.
            own @ ("->" | "->>" | "&&" | "@>" | "<@") => {
                *operator = BinaryOperator::Custom(own.to_owned());
                return None;
            }
            "*" if is_interval(left) || is_interval(right) => {
                for factor in [left, right] {
                    declare(factor, "DOUBLE PRECISION");
                }
                return None;
            }
            "?" => return Some(self.call("json_has_any", vec![take(left), take(right)])),
            "?|" => "json_has_any",
            "?&" => "json_has_all",
            "#>" => "json_extract_path",
            "#>>" => "json_extract_path_text",
            "#-" => "json_delete_path",
            _ => return None,
        };

        declare_keys(right);
        Some(self.call(function, vec![take(left), take(right)]))
    }

    fn function(&mut self, call: &mut Function) -> Result<Option<Expr>> {
        let written = plain_name(&mut call.name);
        // A function of `jsonb` is that of `json`, with its argument or its result normalized.
        let name = written.replace("jsonb", "json");
        let is_jsonb = written.contains("jsonb");
        self.calls.insert(name.clone());

        let FunctionArguments::List(FunctionArgumentList { args, duplicate_treatment, .. }) = &mut call.args else {
            return Ok(
                matches!(&*name, "current_user" | "session_user" | "current_catalog").then(|| self.call(&name, Vec::new()))
            );
        };

        if let Some(list) = self.list(&written, expressions(args)) {
            return Ok(Some(self.call("unnest", vec![list])));
        }

        let is_builder = JSON_BUILDERS.contains(&&*name);
        if let ("count", [argument], None) = (&*name, &mut args[..], &duplicate_treatment) {
            if let Some(exists) = self.table_of(argument).and_then(|table| self.presence_of(&table)) {
                *argument = FunctionArg::Unnamed(FunctionArgExpr::Expr(exists));
            }
        } else if is_builder || name == "count" {
            for argument in args.iter_mut() {
                self.write_out_row(argument)?;
            }
        }

        let mut arguments = expressions(args);
        if let ("json_agg", [_], Some(DuplicateTreatment::Distinct)) = (&*name, &arguments[..], duplicate_treatment) {
            call.name = Ident::new("array_agg").into();
            let array = self.call("json_of", vec![Expr::Function(call.clone())]);
            return Ok(Some(if is_jsonb { self.call("jsonb_in", vec![array]) } else { array }));
        }

        for (at, argument) in arguments.iter_mut().enumerate() {
            if is_builder || is_jsonb && at == 0 {
                **argument = self.call(if is_builder { "json_of" } else { "jsonb_in" }, vec![take(argument)]);
            } else if at == 1 && matches!(&*name, "json_set" | "json_exists_any" | "json_exists_all") {
                declare_keys(argument);
            } else if INTEGER_ARGUMENTS.iter().any(|(names, own)| *own == at && names.split(' ').any(|known| known == name)) {
                declare(argument, "INT");
            }
        }

        let result = match (&*name, &mut arguments[..]) {
            ("to_json" | "row_to_json" | "array_to_json", [value]) => take(value),
            ("json_agg", [_]) | ("json_object_agg", [_, _]) => {
                let item = self.call(
                    if name == "json_agg" { "json_build_array" } else { "json_build_object" },
                    arguments.into_iter().map(take).collect(),
                );
                *args = unnamed(vec![item]);
                call.name = Ident::new("array_agg").into();
                self.call("json_concatenate", vec![Expr::Function(call.clone())])
            }
            _ if !is_jsonb => return Ok(None),
            ("json_exists" | "json_exists_any", [value, keys]) => self.call("json_has_any", vec![take(value), take(keys)]),
            ("json_exists_all", [value, keys]) => self.call("json_has_all", vec![take(value), take(keys)]),
            ("json_contains", [whole, part]) => self.call("json_includes", vec![take(whole), take(part)]),
            _ if !is_builder && !JSONB_FUNCTIONS.split(' ').any(|known| known == written) => return Ok(None),
            _ => Expr::Function(Function { name: Ident::new(&name).into(), ..call.clone() }),
        };

        Ok(Some(if is_jsonb && (is_builder || name == "json_strip_nulls") {
            self.call("jsonb_in", vec![result])
        } else {
            result
        }))
    }

    /// The rows of a function as an array, if the planner lacks it as a table.
    fn list(&mut self, name: &str, mut arguments: Vec<&mut Expr>) -> Option<Expr> {
        let function = match (&*name.replace("jsonb", "json"), &mut arguments[..]) {
            ("json_array_elements", [_]) => "json_elements",
            ("json_array_elements_text", [_]) => "json_elements_text",
            ("json_each", [_]) => "json_members",
            ("json_each_text", [_]) => "json_members_text",
            (_, [_]) if name == "jsonb_object_keys" => "json_object_keys",
            ("generate_series", [first, last, step @ ..]) if step.len() < 2 => {
                series::declare_arguments([first, last], step.first_mut().map(|step| &mut **step), self.parameters)
                    .then_some(series::NAME)?
            }
            _ => return None,
        };

        let arguments = Vec::from_iter(arguments.into_iter().map(take));
        let arguments = if name.starts_with("jsonb") { vec![self.call("jsonb_in", arguments)] } else { arguments };
        Some(self.call(function, arguments))
    }

    /// It is NULL unless `exists` is true.
    fn row(&mut self, exists: Expr, fields: impl Iterator<Item = (String, Expr)>) -> FunctionArg {
        let pairs = fields.flat_map(|(key, value)| [Expr::value(Value::SingleQuotedString(key)), value]);
        let arguments = pairs.map(|value| self.call("json_of", vec![value])).chain([exists]).collect();
        FunctionArg::Unnamed(FunctionArgExpr::Expr(self.call("json_build_row", arguments)))
    }

    /// The name in `t.*`, or in `t` if that is no column.
    fn table_of(&self, argument: &FunctionArg) -> Option<Ident> {
        let is_column = |name: &Ident| {
            let tables = self.scopes.iter().flat_map(|scope| &scope.tables);
            tables.flat_map(|table| &table.columns).flatten().any(|column| column.value.eq_ignore_ascii_case(&name.value))
        };
        match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(name))) if !is_column(name) => Some(name.clone()),
            FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => name.0.last()?.as_ident().cloned(),
            _ => None,
        }
    }

    fn find(&mut self, table: &Ident) -> Option<&mut Table> {
        let mut tables = self.scopes.iter_mut().rev().flat_map(|scope| &mut scope.tables);
        tables.find(|known| known.name == table.value.to_lowercase())
    }

    /// A value that is true where `table` has a row, and NULL where an outer join has found none.
    fn presence_of(&mut self, table: &Ident) -> Option<Expr> {
        self.markers += 1;
        let name = format!("__exists{}", self.markers);
        let found = self.find(table)?;
        if !found.is_optional {
            return Some(Expr::value(Value::Boolean(true)));
        }
        let marker = found.marker.get_or_insert_with(|| Ident::new(name));
        Some(Expr::CompoundIdentifier(vec![table.clone(), marker.clone()]))
    }

    /// Replaces `ROW(…)`, or the name of a table, by an object of its columns.
    fn write_out_row(&mut self, argument: &mut FunctionArg) -> Result<()> {
        let values = match expressions(std::slice::from_mut(argument)).pop() {
            Some(Expr::Tuple(values)) => values.iter_mut().collect(),
            Some(Expr::Function(Function { name, args: FunctionArguments::List(list), .. })) if last(name) == "row" => {
                expressions(&mut list.args)
            }
            _ => Vec::new(),
        };

        if !values.is_empty() {
            let always = Expr::value(Value::Boolean(true));
            *argument = self.row(always, values.into_iter().zip(1..).map(|(value, at)| (format!("f{at}"), take(value))));
            return Ok(());
        }

        let Some(table) = self.table_of(argument) else { return Ok(()) };
        let Some(found) = self.find(&table) else { return Ok(()) };

        let key = |column: &Ident| if column.quote_style.is_some() { column.value.clone() } else { column.value.to_lowercase() };
        let unknown = || {
            Error::new(Code::Unsupported, format!("the columns of `{table}` have no known, distinct names"))
                .hint("name each with AS")
        };
        let columns = found
            .columns
            .clone()
            .filter(|all| BTreeSet::from_iter(all.iter().map(key)).len() == all.len())
            .ok_or_else(unknown)?;

        self.columns += columns.len();
        if self.columns > COLUMNS_MAX {
            return Err(Error::limit(format!("the query turns more than {COLUMNS_MAX} columns into JSON"), "select fewer"));
        }

        let qualified = |column| Expr::CompoundIdentifier(vec![table.clone(), column]);
        let Some(exists) = self.presence_of(&table) else { return Ok(()) };
        *argument = self.row(exists, columns.into_iter().map(|column| (key(&column), qualified(column))));
        Ok(())
    }
}

fn name_elements(factor: &mut TableFactor) -> Option<(Ident, Ident)> {
    let (TableFactor::Table { name, alias, args: Some(_), .. } | TableFactor::Function { name, alias, .. }) = factor else {
        return None;
    };
    let name = Some(plain_name(name)).filter(|name| name.contains("_array_elements"))?;
    let alias = complete(alias, &name, false);
    Some((alias.name.clone(), alias.columns[0].name.clone()))
}

/// Gives a function's table and its columns PostgreSQL's names, unless they have others.
fn complete<'a>(alias: &'a mut Option<TableAlias>, function: &str, is_numbered: bool) -> &'a TableAlias {
    let alias = alias.get_or_insert(TableAlias { explicit: true, name: Ident::new(function), columns: Vec::new(), at: None });
    let names = match function {
        _ if function.contains("_array_elements") => vec![Ident::new("value")],
        _ if function.contains("_each") => vec![Ident::new("key"), Ident::new("value")],
        _ => vec![alias.name.clone()],
    };

    let missing = names.into_iter().chain(is_numbered.then(|| Ident::new("ordinality"))).skip(alias.columns.len());
    alias.columns.extend(missing.map(|name| TableAliasColumnDef { name, data_type: None }));
    alias
}

/// Removes `pg_catalog` from a function's name, and returns it in lower case.
fn plain_name(name: &mut ObjectName) -> String {
    if name.to_string().to_lowercase().starts_with("pg_catalog.") {
        name.0.remove(0);
    }
    last(name)
}

fn unnamed(arguments: Vec<Expr>) -> Vec<FunctionArg> {
    arguments.into_iter().map(|argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))).collect()
}

fn expressions(arguments: &mut [FunctionArg]) -> Vec<&mut Expr> {
    let all = arguments
        .iter_mut()
        .map(|one| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = one { Some(expr) } else { None });
    all.collect::<Option<_>>().unwrap_or_default()
}
