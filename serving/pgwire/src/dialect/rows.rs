//! Finds the columns of a table from the syntax, for calls such as `json_agg(t)` that take its whole row.

use arrow::datatypes::SchemaRef;
use sqlparser::ast::{
    Cte, ExcludeSelectItem, Expr, Ident, JoinOperator, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableAlias,
    TableFactor,
};

use super::rewrite::last;
use super::syntax::parser;
use crate::limits::COLUMNS_MAX;
use crate::sql::command::Name;

pub(super) type FindView<'a> = &'a dyn Fn(&Name) -> Option<SchemaRef>;

/// An item of FROM.
pub(super) struct Table {
    /// In lower case.
    pub name: String,
    /// If they are known.
    pub columns: Option<Vec<Ident>>,
    /// Whether an outer join may leave it without a row.
    pub is_optional: bool,
    /// A further column that tells a row of only NULLs from none, once the query needs it.
    pub marker: Option<Ident>,
}

pub(super) struct Names<'a> {
    pub views: FindView<'a>,
    /// The queries of WITH, in lower case, and their columns if they are known.
    pub named: Vec<(String, Option<Vec<Ident>>)>,
}

fn renamed(columns: Option<Vec<Ident>>, alias: Option<&TableAlias>) -> Option<Vec<Ident>> {
    let given = alias.map_or(&[][..], |alias| &alias.columns);
    Some(given.iter().map(|column| column.name.clone()).chain(columns?.into_iter().skip(given.len())).collect())
}

pub(super) fn factors(select: &mut Select) -> impl Iterator<Item = &mut TableFactor> {
    let froms = select.from.iter_mut();
    froms.flat_map(|from| [&mut from.relation].into_iter().chain(from.joins.iter_mut().map(|join| &mut join.relation)))
}

/// Gives a table of `select` a column that is always true, and that `*` leaves out.
pub(super) fn add_marker(select: &mut Select, position: usize, marker: &Ident) -> Option<()> {
    let factor = factors(select).nth(position)?;
    let (name, lateral) = match &*factor {
        TableFactor::Table { name, alias: None, .. } => (name.0.last()?.as_ident()?.clone(), false),
        TableFactor::Table { alias: Some(alias), .. } => (alias.name.clone(), false),
        TableFactor::Derived { alias: Some(alias), lateral, .. } => (alias.name.clone(), *lateral),
        _ => return None,
    };

    let mut subquery = parser(&format!("SELECT *, true AS {marker} FROM t"))?.parse_query().ok()?;
    let SetExpr::Select(inner) = &mut *subquery.body else { return None };

    std::mem::swap(&mut inner.from[0].relation, factor);
    if let TableFactor::Derived { lateral, .. } = &mut inner.from[0].relation {
        *lateral = false;
    }

    let own = name.value.to_lowercase();
    let alias = Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
    *factor = TableFactor::Derived { lateral, subquery, alias, sample: None };

    for item in &mut select.projection {
        let options = match item {
            SelectItem::Wildcard(options) => options,
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) if last(name) == own => {
                options
            }
            _ => continue,
        };

        let others = options.opt_exclude.take().map_or_else(Vec::new, |others| match others {
            ExcludeSelectItem::Single(one) => vec![one],
            ExcludeSelectItem::Multiple(all) => all,
        });
        options.opt_exclude = Some(ExcludeSelectItem::Multiple([others, vec![marker.clone().into()]].concat()));
    }

    Some(())
}

fn are_optional(select: &Select) -> Vec<bool> {
    use JoinOperator::{FullOuter, Left, LeftOuter, Right, RightOuter};

    let mut all = Vec::new();
    for from in &select.from {
        let first = all.len();
        all.push(false);
        for join in &from.joins {
            if matches!(join.join_operator, Right(_) | RightOuter(_) | FullOuter(_)) {
                all[first..].fill(true);
            }
            all.push(matches!(join.join_operator, Left(_) | LeftOuter(_) | FullOuter(_)));
        }
    }

    all
}

impl Names<'_> {
    pub fn define(&mut self, Cte { alias, query, .. }: &Cte) {
        self.named.push((alias.name.value.to_lowercase(), renamed(self.columns(&query.body), Some(alias))));
    }

    pub fn tables(&self, select: &Select) -> Vec<Table> {
        let factors =
            select.from.iter().flat_map(|from| [&from.relation].into_iter().chain(from.joins.iter().map(|join| &join.relation)));

        Vec::from_iter(factors.zip(are_optional(select)).map(|(factor, is_optional)| {
            let (name, alias, columns) = match factor {
                TableFactor::Table { name, alias, args: None, .. } => {
                    (last(name), alias.as_ref(), name.0.last().and_then(|name| self.table(name.as_ident()?)))
                }
                TableFactor::Derived { subquery, alias, .. } => (String::new(), alias.as_ref(), self.columns(&subquery.body)),
                _ => (String::new(), None, None),
            };
            let name = alias.map_or(name, |alias| alias.name.value.to_lowercase());
            Table { name, columns: renamed(columns, alias), is_optional, marker: None }
        }))
    }

    fn table(&self, name: &Ident) -> Option<Vec<Ident>> {
        if let Some((_, columns)) = self.named.iter().rfind(|(known, _)| known.eq_ignore_ascii_case(&name.value)) {
            return columns.clone();
        }
        let schema = (self.views)(&Name { text: name.value.clone(), is_quoted: name.quote_style.is_some() })?;
        Some(schema.fields().iter().map(|field| Ident::with_quote('"', field.name())).collect())
    }

    fn columns(&self, body: &SetExpr) -> Option<Vec<Ident>> {
        let select = match body {
            SetExpr::Select(select) => select,
            SetExpr::Query(query) => return self.columns(&query.body),
            SetExpr::SetOperation { left, .. } => return self.columns(left),
            SetExpr::Values(values) => {
                return Some((1..=values.rows.first()?.content.len()).map(|at| Ident::new(format!("column{at}"))).collect());
            }
            _ => return None,
        };

        let tables = self.tables(select);
        let mut all = Vec::new();
        for item in &select.projection {
            match item {
                SelectItem::ExprWithAlias { alias: name, .. } | SelectItem::UnnamedExpr(Expr::Identifier(name)) => {
                    all.push(name.clone())
                }
                SelectItem::UnnamedExpr(Expr::CompoundIdentifier(path)) => all.extend(path.last().cloned()),
                SelectItem::Wildcard(_) => {
                    tables.iter().try_for_each(|table| table.columns.clone().map(|columns| all.extend(columns)))?
                }
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                    all.extend(tables.iter().find(|table| table.name == last(name))?.columns.clone()?);
                }
                _ => return None,
            }

            if all.len() > COLUMNS_MAX {
                return None;
            }
        }

        Some(all)
    }
}
