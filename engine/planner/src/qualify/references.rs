//! Visits the names by which a statement refers to existing tables and views.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Ident, ObjectName, ObjectNamePart, Query, TableAlias, TableFactor, VisitorMut, With};

use crate::error::{Code, Diagnostic, Result};
use crate::parse::ast::{DropKind, Insert, Show, StatementKind, StreamQuery};
use crate::parse::tokens::span_of;
use crate::parse::{names, options_hint, walk, window};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Write,
    Read,
    /// SHOW and DESCRIBE.
    Inspect,
    Drop,
}

/// Batch queries read files by name, and match the names of CTEs in any letter case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Job,
    Batch,
}

type Rename<'r> = dyn FnMut(&mut ObjectName, Access) -> Result<()> + 'r;

/// Lets `rename` change each name. A renamed relation in FROM keeps its old name as an alias.
pub(super) fn visit(kind: &mut StatementKind, mode: Mode, rename: &mut Rename<'_>) -> Result<()> {
    match kind {
        StatementKind::CreateSink(create) => in_query(&mut create.query, mode, rename),
        StatementKind::CreateView(create) | StatementKind::CreateTableAs(create) => in_query(&mut create.query, mode, rename),
        StatementKind::Insert(insert) => in_insert(insert, mode, rename),
        StatementKind::StatementSet(inserts) => inserts.iter_mut().try_for_each(|insert| in_insert(insert, mode, rename)),
        StatementKind::Query(query) => in_query(query, mode, rename),
        StatementKind::Explain(explain) => visit(&mut explain.statement.kind, mode, rename),
        StatementKind::Drop(drop) if drop.kind != DropKind::Function => {
            refuse_hint(&drop.name)?;
            rename(&mut drop.name, Access::Drop)
        }
        StatementKind::Describe(name) | StatementKind::Show(Show::Create(name) | Show::Columns(name)) => {
            refuse_hint(name)?;
            rename(name, Access::Inspect)
        }
        StatementKind::CreateTable(_)
        | StatementKind::CreateTableLike(..)
        | StatementKind::CreateFunction(_)
        | StatementKind::DefineFunction(_)
        | StatementKind::CreateIndex(_)
        | StatementKind::Catalog(_)
        | StatementKind::ShowUserFunctions
        | StatementKind::Drop(_)
        | StatementKind::Show(_)
        | StatementKind::Set(_)
        | StatementKind::Reset(_) => Ok(()),
    }
}

pub(super) fn refuse_hint(name: &ObjectName) -> Result<()> {
    options_hint::marker_of(name).map_or(Ok(()), |hint| Err(options_hint::misplaced().at(span_of(hint.span))))
}

fn in_insert(insert: &mut Insert, mode: Mode, rename: &mut Rename<'_>) -> Result<()> {
    rename(&mut insert.table, Access::Write)?;
    in_query(&mut insert.query, mode, rename)
}

fn in_query(query: &mut StreamQuery, mode: Mode, rename: &mut Rename<'_>) -> Result<()> {
    if let Some(late) = &mut query.emit.late_data_to {
        rename(&mut late.value, Access::Write)?;
    }
    let mut reads = Reads { mode, rename, scopes: Vec::new(), window_inputs: Vec::new() };
    walk::tree_mut(query.query.as_mut(), &mut reads).break_value().map_or(Ok(()), Err)
}

/// The WITH clause of an enclosing query, which is detached while the query's body is visited.
struct Scope {
    with: Option<With>,
    visible: Vec<String>,
}

struct Reads<'a, 'r> {
    mode: Mode,
    rename: &'a mut Rename<'r>,
    scopes: Vec<Scope>,
    /// The hints on inputs of window functions, which are the only expressions that may have one.
    window_inputs: Vec<sqlparser::tokenizer::Span>,
}

impl Reads<'_, '_> {
    fn is_cte(&self, name: &ObjectName) -> bool {
        let is_bare = name.0.len() == 1 + usize::from(options_hint::marker_of(name).is_some());
        let mut visible = self.scopes.iter().flat_map(|scope| &scope.visible);
        let is_same = |name: &Ident, cte: &str| name.value == cte || self.mode == Mode::Batch && names::matches(name, cte);
        is_bare && names::last_ident(name).is_some_and(|name| visible.any(|cte| is_same(name, cte)))
    }

    fn read(&mut self, name: &mut ObjectName) -> Result<()> {
        let short = names::last(name);
        let span = names::span(name);
        if self.is_cte(name) {
            return options_hint::marker_of(name).map_or(Ok(()), |_| Err(options_hint::not_a_table(&short).at(span)));
        }

        (self.rename)(name, Access::Read)?;
        if self.is_cte(name) {
            let message = format!("table `{short}` is hidden by a WITH query of the same name");
            return Err(Diagnostic::new(Code::AmbiguousName, message).at(span).hint("rename the WITH query"));
        }

        Ok(())
    }

    fn relation(&mut self, factor: &mut TableFactor) -> Result<()> {
        match factor {
            TableFactor::Table { name, args: None, alias, .. } => {
                let written = names::last_ident(name).cloned();
                self.read(name)?;
                if let Some(written) = written.filter(|written| written.value != names::last(name)) {
                    alias.get_or_insert(TableAlias { explicit: true, name: written, columns: Vec::new(), at: None });
                }
                return Ok(());
            }
            TableFactor::Table { name, .. } => refuse_hint(name)?,
            _ => {}
        }

        window::input_mut(factor).map_or(Ok(()), |input| self.window_input(input))
    }

    fn window_input(&mut self, input: &mut Expr) -> Result<()> {
        let mut name = ObjectName::from(match &*input {
            Expr::Identifier(name) => vec![name.clone()],
            Expr::CompoundIdentifier(parts) => parts.clone(),
            _ => return Ok(()),
        });
        self.read(&mut name)?;
        self.window_inputs.extend(options_hint::marker_of(&name).map(|hint| hint.span));

        let parts: Vec<Ident> = name.0.iter().filter_map(ObjectNamePart::as_ident).cloned().collect();
        *input = <[Ident; 1]>::try_from(parts).map_or_else(Expr::CompoundIdentifier, |[name]| Expr::Identifier(name));
        Ok(())
    }
}

impl VisitorMut for Reads<'_, '_> {
    type Break = Diagnostic;

    /// A CTE sees only the earlier ones: in `WITH t AS (SELECT * FROM t)` the second `t` is a table.
    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Diagnostic> {
        let mut with = query.with.take();
        let level = self.scopes.len();
        let recursive = with.iter().filter(|with| with.recursive).flat_map(|with| &with.cte_tables);
        self.scopes.push(Scope { with: None, visible: recursive.map(|cte| cte.alias.name.value.clone()).collect() });

        for cte in with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            walk::tree_mut(cte.query.as_mut(), self)?;
            self.scopes[level].visible.push(cte.alias.name.value.clone());
        }
        self.scopes[level].with = with;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Diagnostic> {
        query.with = self.scopes.pop().and_then(|scope| scope.with);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Diagnostic> {
        self.relation(factor).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Diagnostic> {
        let hint = match &*expr {
            Expr::CompoundIdentifier(parts) => parts.first().filter(|first| options_hint::is_marker(first)),
            Expr::Function(call) => options_hint::marker_of(&call.name),
            _ => None,
        };

        match hint.filter(|hint| !self.window_inputs.contains(&hint.span)) {
            Some(hint) => ControlFlow::Break(options_hint::misplaced().at(span_of(hint.span))),
            None => ControlFlow::Continue(()),
        }
    }
}
