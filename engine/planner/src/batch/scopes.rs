//! Rewrites that depend on the columns of FROM: `row.*`, and aliases that shadow a column.

use std::ops::ControlFlow;

use arrow::datatypes::DataType;
use datafusion::common::DFSchemaRef;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    Cte, Expr, Ident, ObjectName, ObjectNamePart, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr,
    TableWithJoins, VisitorMut, With,
};

use super::shadowing::Aliases;
use crate::parse::statement::query::select_all;
use crate::parse::{names, walk};

/// Rewrites all SELECTs of `query`. `schema_of` plans a query, and `is_aggregate` takes a function's name in lower case.
pub(crate) fn rewrite(
    query: &mut Query,
    schema_of: &dyn Fn(Box<Query>) -> Option<DFSchemaRef>,
    is_aggregate: &dyn Fn(&str) -> bool,
) {
    let _: ControlFlow<()> = walk::tree_mut(query, &mut Scopes { schema_of, is_aggregate, with: Vec::new() });
}

/// `SELECT * FROM from`.
pub(crate) fn select_from(from: Vec<TableWithJoins>) -> Box<Query> {
    let mut query = select_all(ObjectName::from(vec![Ident::new("input")])).query;
    if let SetExpr::Select(select) = query.body.as_mut() {
        select.from = from;
    }
    query
}

pub(crate) struct Scopes<'a> {
    schema_of: &'a dyn Fn(Box<Query>) -> Option<DFSchemaRef>,
    pub is_aggregate: &'a dyn Fn(&str) -> bool,
    /// The WITH clause of each enclosing query, as far as it has been rewritten.
    with: Vec<Option<With>>,
}

impl Scopes<'_> {
    /// The columns of FROM; `None` if it can't be planned in isolation.
    pub fn input(&self, select: &Select) -> Option<DFSchemaRef> {
        let mut query = select_from(select.from.clone());
        let cte_tables: Vec<Cte> = self.with.iter().flatten().flat_map(|with| with.cte_tables.clone()).collect();
        let recursive = self.with.iter().flatten().any(|with| with.recursive);
        query.with = Some(With { with_token: AttachedToken::empty(), recursive, cte_tables });
        (self.schema_of)(query)
    }

    /// The fields that `item` stands for, if it is `row.*`.
    fn fields(&self, item: &SelectItem, select: &Select) -> Option<Vec<SelectItem>> {
        let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) = item else { return None };
        if !options.to_string().is_empty() {
            return None;
        }

        let path: Vec<&Ident> = name.0.iter().filter_map(ObjectNamePart::as_ident).collect();
        let input = self.input(select)?;
        let first = *path.first()?;
        let table = input.iter().filter_map(|(table, _)| table).find(|table| names::matches(first, table.table()));

        let mut fields: Vec<_> = input.iter().filter(|(of, _)| table.is_none() || *of == table).map(|(_, field)| field).collect();
        let mut spelled: Vec<Ident> = table.iter().map(|table| Ident::with_quote('"', table.table())).collect();
        for part in path.get(spelled.len()..).filter(|rest| !rest.is_empty())? {
            let field = fields[names::position(part, fields.iter().map(|field| field.name().as_str()))?];
            let DataType::Struct(inner) = field.data_type() else { return None };
            spelled.push(Ident::with_quote('"', field.name()));
            fields = inner.iter().collect();
        }

        let items = fields.iter().map(|field| {
            let alias = Ident::with_quote('"', field.name());
            SelectItem::ExprWithAlias { expr: Expr::CompoundIdentifier(spelled.iter().chain([&alias]).cloned().collect()), alias }
        });
        Some(items.collect())
    }
}

impl VisitorMut for Scopes<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let ctes = query.with.as_mut().map(|with| std::mem::take(&mut with.cte_tables));
        self.with.push(query.with.take());

        for mut cte in ctes.unwrap_or_default() {
            walk::tree_mut(cte.query.as_mut(), self)?;
            if let Some(Some(with)) = self.with.last_mut() {
                with.cte_tables.push(cte);
            }
        }

        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in std::mem::take(&mut select.projection) {
            match self.fields(&item, select) {
                Some(fields) => select.projection.extend(fields),
                None => select.projection.push(item),
            }
        }
        Aliases::rewrite_having(select, self);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        Aliases::rewrite_order(query, self);
        query.with = self.with.pop().flatten();
        ControlFlow::Continue(())
    }
}
