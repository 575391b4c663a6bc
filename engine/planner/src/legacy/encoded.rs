//! Converts between today's statements and the released [`StatementKind`], which cannot gain variants.
//!
//! Release 0.3 encoded its further statements in those variants, mostly as a `CREATE TABLE` with a marker in its name. Programs
//! still get them in that form, and pass them back to a session.

use sqlparser::ast::{Expr, Ident, ObjectName, ObjectNamePart};

use super::syntax::{Explain, Statement, StatementKind};
use crate::connect::Options;
use crate::error::Span;
use crate::parse::ast::{self, ColumnDef, ColumnKind, CreateTable, CreateView, Show, Spanned, TableRole};
use crate::parse::marker::marker;
use crate::parse::statement::catalog::{Action, CatalogStatement, CopyClause};
use crate::parse::statement::function::{Clause, ClauseKind, FunctionDefinition, Typed};
use crate::parse::statement::index::CreateIndex;
use crate::parse::statement::like::{Like, STRATEGIES};
use crate::parse::{names, options_hint};

const FUNCTION: &str = marker!("function");
const INDEX: &str = marker!("create_index");
const LIKE: &str = marker!("like");
const ACTIONS: [(Action, &str); 5] = [
    (Action::CreateCatalog, marker!("create_catalog")),
    (Action::CreateConnection, marker!("create_connection")),
    (Action::CreateDatabase, marker!("create_database")),
    (Action::UseCatalog, marker!("use_catalog")),
    (Action::UseDatabase, marker!("use_database")),
];
/// The comment of a view that stands for `CREATE TABLE … AS`.
const STORED: &str = "\0stored";

// The comments of a function's columns.
const PARAMETER: &str = "parameter";
const RESULT: &str = "result";
const TABLE_COLUMN: &str = "column";

impl Statement {
    pub(super) fn encode(statement: ast::Statement) -> Self {
        use ast::StatementKind as Kind;

        let span = statement.span;
        let kind = match statement.kind {
            Kind::CreateTableLike(create, like) => StatementKind::CreateTable(encode_like(create, &like)),
            Kind::DefineFunction(function) => StatementKind::CreateTable(encode_function(*function, span)),
            Kind::CreateIndex(index) => StatementKind::CreateTable(encode_index(index)),
            Kind::Catalog(statement) => StatementKind::CreateTable(encode_catalog(statement, span)),
            Kind::CreateTableAs(view) => StatementKind::CreateView(CreateView { comment: Some(STORED.to_owned()), ..view }),
            Kind::ShowUserFunctions => StatementKind::Show(Show::Columns(vec![Ident::new(FUNCTION)].into())),
            Kind::Explain(ast::Explain { format, changelog, state, analyze, statement }) => {
                let statement = Box::new(Self::encode(*statement));
                StatementKind::Explain(Explain { format, changelog, state, analyze, statement })
            }
            Kind::CreateTable(same) => StatementKind::CreateTable(same),
            Kind::CreateView(same) => StatementKind::CreateView(same),
            Kind::Show(same) => StatementKind::Show(same),
            Kind::CreateSink(same) => StatementKind::CreateSink(same),
            Kind::CreateFunction(same) => StatementKind::CreateFunction(same),
            Kind::Insert(same) => StatementKind::Insert(same),
            Kind::StatementSet(same) => StatementKind::StatementSet(same),
            Kind::Query(same) => StatementKind::Query(same),
            Kind::Set(same) => StatementKind::Set(same),
            Kind::Reset(same) => StatementKind::Reset(same),
            Kind::Drop(same) => StatementKind::Drop(same),
            Kind::Describe(same) => StatementKind::Describe(same),
        };
        Self { kind, span }
    }

    pub(super) fn decode(self) -> ast::Statement {
        use ast::StatementKind as Kind;

        let kind = match self.kind {
            StatementKind::CreateTable(create) => decode_table(create),
            StatementKind::CreateView(view) if view.comment.as_deref() == Some(STORED) => {
                Kind::CreateTableAs(CreateView { comment: None, ..view })
            }
            StatementKind::Show(Show::Columns(name)) if names::last(&name) == FUNCTION => Kind::ShowUserFunctions,
            StatementKind::Explain(Explain { format, changelog, state, analyze, statement }) => {
                let statement = Box::new(statement.decode());
                Kind::Explain(ast::Explain { format, changelog, state, analyze, statement })
            }
            StatementKind::CreateView(same) => Kind::CreateView(same),
            StatementKind::Show(same) => Kind::Show(same),
            StatementKind::CreateSink(same) => Kind::CreateSink(same),
            StatementKind::CreateFunction(same) => Kind::CreateFunction(same),
            StatementKind::Insert(same) => Kind::Insert(same),
            StatementKind::StatementSet(same) => Kind::StatementSet(same),
            StatementKind::Query(same) => Kind::Query(same),
            StatementKind::Set(same) => Kind::Set(same),
            StatementKind::Reset(same) => Kind::Reset(same),
            StatementKind::Drop(same) => Kind::Drop(same),
            StatementKind::Describe(same) => Kind::Describe(same),
        };
        ast::Statement { kind, span: self.span }
    }
}

fn decode_table(mut create: CreateTable) -> ast::StatementKind {
    let name = parts(&create.name);
    let action = |marker: &Ident| ACTIONS.into_iter().find(|(_, own)| *own == marker.value).map(|(action, _)| action);

    match &name[..] {
        [name, marker] if marker.value == FUNCTION => ast::StatementKind::DefineFunction(Box::new(decode_function(name, create))),
        [marker, view @ ..] if marker.value == INDEX => ast::StatementKind::CreateIndex(decode_index(view, create)),
        [marker, name @ ..] if let Some(action) = action(marker) => {
            ast::StatementKind::Catalog(decode_catalog(action, name, create))
        }
        _ => match decode_like(&mut create) {
            Some(like) => ast::StatementKind::CreateTableLike(create, like),
            None => ast::StatementKind::CreateTable(create),
        },
    }
}

fn parts(name: &ObjectName) -> Vec<Ident> {
    name.0.iter().filter_map(ObjectNamePart::as_ident).cloned().collect()
}

fn empty_table(name: Vec<Ident>, span: Span) -> CreateTable {
    CreateTable {
        name: name.into(),
        role: TableRole::Table,
        if_not_exists: false,
        or_replace: false,
        columns: Vec::new(),
        primary_key: Vec::new(),
        watermark: None,
        partitioned_by: Vec::new(),
        comment: None,
        options: Options::default(),
        span,
    }
}

/// The clause is a last column, with a line of its comment for each option.
fn encode_like(mut create: CreateTable, like: &Like) -> CreateTable {
    let mut comment = String::new();
    for (strategy, part) in &like.options {
        let word = STRATEGIES.into_iter().find(|(_, own)| own == strategy).map_or("", |(word, _)| word);
        comment += &format!("{word} {part}\n");
    }

    let kind = ColumnKind::Computed(Expr::CompoundIdentifier(parts(&like.base)));
    let span = names::span(&like.base).unwrap_or(create.span);
    create.columns.push(ColumnDef { name: Ident::new(LIKE), kind, comment: Some(comment), span });
    create
}

fn decode_like(create: &mut CreateTable) -> Option<Like> {
    let column = create.columns.pop_if(|column| column.name.value == LIKE)?;
    let ColumnKind::Computed(Expr::CompoundIdentifier(base)) = column.kind else { return None };

    let option = |line: &str| {
        let (word, part) = line.split_once(' ')?;
        let (_, strategy) = STRATEGIES.into_iter().find(|(own, _)| *own == word)?;
        Some((strategy, part.to_owned()))
    };
    Some(Like { base: base.into(), options: column.comment?.lines().filter_map(option).collect() })
}

fn encode_index(index: CreateIndex) -> CreateTable {
    let name = [vec![Ident::new(INDEX)], parts(&index.view)].concat();
    CreateTable {
        if_not_exists: index.if_not_exists,
        primary_key: index.columns,
        comment: index.name,
        ..empty_table(name, index.span)
    }
}

fn decode_index(view: &[Ident], create: CreateTable) -> CreateIndex {
    let CreateTable { if_not_exists, primary_key, comment, span, .. } = create;
    CreateIndex { name: comment, if_not_exists, view: view.to_vec().into(), columns: primary_key, span }
}

/// For `AS DATABASE`, the partition columns are the source's name and the hint, and the key has the patterns: two for tables, and
/// those for columns.
fn encode_catalog(statement: CatalogStatement, span: Span) -> CreateTable {
    let CatalogStatement { action, mut name, if_not_exists, comment, options, copy } = statement;
    let marker = ACTIONS.into_iter().find(|(own, _)| *own == action).map_or("", |(_, marker)| marker);
    name.insert(0, Ident::new(marker));

    let mut create = CreateTable { if_not_exists, comment, options, ..empty_table(name, span) };
    if let Some(copy) = copy {
        create.partitioned_by = copy.source.into_iter().chain(copy.hint).collect();
        create.primary_key = [copy.included, copy.excluded].map(|pattern| pattern.unwrap_or_else(|| Ident::new(""))).into();
        create.primary_key.extend(copy.excluded_columns);
    }
    create
}

fn decode_catalog(action: Action, name: &[Ident], create: CreateTable) -> CatalogStatement {
    let CreateTable { if_not_exists, comment, options, primary_key, mut partitioned_by, .. } = create;
    let copy = primary_key.split_first_chunk::<2>().map(|(tables, columns)| {
        let [included, excluded] = tables.clone().map(|pattern| pattern.quote_style.is_some().then_some(pattern));
        let hint = partitioned_by.pop_if(|part| options_hint::is_marker(part));
        Box::new(CopyClause { source: partitioned_by, included, excluded, excluded_columns: columns.to_vec(), hint })
    });
    CatalogStatement { action, name: name.to_vec(), if_not_exists, comment, options, copy }
}

/// The key of the option that stands for a clause.
fn clause_key(kind: ClauseKind) -> String {
    [marker!(""), kind.keywords()].concat()
}

/// The columns are the parameters, the result and the body.
fn encode_function(function: FunctionDefinition, span: Span) -> CreateTable {
    let mut create = empty_table(vec![function.name, Ident::new(FUNCTION)], span);
    create.if_not_exists = function.if_not_exists;
    create.or_replace = function.or_replace;

    let lists = [(PARAMETER, function.parameters), (RESULT, Vec::from_iter(function.result)), (TABLE_COLUMN, function.columns)];
    for (role, list) in lists {
        for Typed { name, data_type, span } in list {
            let kind = ColumnKind::Physical { data_type, not_null: false };
            create.columns.push(ColumnDef { name, kind, comment: Some(role.to_owned()), span });
        }
    }
    if let Some(Spanned { value, span }) = function.body {
        create.columns.push(ColumnDef { name: Ident::new(FUNCTION), kind: ColumnKind::Computed(value), comment: None, span });
    }

    let clauses = function.clauses.into_iter().map(|clause| (clause_key(clause.kind), clause.text, clause.span));
    create.options = function.options.overridden_by(&Options::new(clauses));
    create
}

fn decode_function(name: &Ident, create: CreateTable) -> FunctionDefinition {
    let mut function = FunctionDefinition {
        name: name.clone(),
        if_not_exists: create.if_not_exists,
        or_replace: create.or_replace,
        parameters: Vec::new(),
        result: None,
        columns: Vec::new(),
        clauses: Vec::new(),
        options: create.options,
        body: None,
    };

    for ColumnDef { name, kind, comment, span } in create.columns {
        match (kind, comment.as_deref()) {
            (ColumnKind::Physical { data_type, .. }, Some(PARAMETER)) => {
                function.parameters.push(Typed { name, data_type, span })
            }
            (ColumnKind::Physical { data_type, .. }, Some(RESULT)) => function.result = Some(Typed { name, data_type, span }),
            (ColumnKind::Physical { data_type, .. }, Some(TABLE_COLUMN)) => {
                function.columns.push(Typed { name, data_type, span })
            }
            (ColumnKind::Computed(value), _) => function.body = Some(Spanned { value, span }),
            _ => {}
        }
    }

    for kind in ClauseKind::ALL {
        let key = clause_key(kind);
        // `Options::text` would record the key as read.
        let found = function.options.iter().find(|(own, _)| *own == key);
        let Some(text) = found.map(|(_, text)| text.into_owned()) else { continue };
        function.clauses.push(Clause { kind, text, span: function.options.span(&key) });
        function.options = function.options.without(&[&key]);
    }
    function
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::normalize::parse_batch;
    use crate::parse::script::SHALLOW_MAX;

    #[test]
    fn each_statement_survives_its_released_form() {
        let sql = "
            CREATE TABLE t (a INT) WITH ('connector' = 'memory') LIKE db.base (EXCLUDING ALL OVERWRITING OPTIONS);
            CREATE OR REPLACE TABLE stored AS SELECT 1;
            CREATE INDEX IF NOT EXISTS by_a ON db.v (a, b);
            CREATE CATALOG c COMMENT 'lake' WITH ('type' = 'iceberg');
            CREATE DATABASE c.copy AS DATABASE shop.main INCLUDING ALL TABLES EXCLUDING TABLE 'tmp_.*' EXCLUDING COLUMN 't.a' /*+ OPTIONS('a' = 'b') */;
            USE CATALOG c;
            SHOW USER FUNCTIONS;
            CREATE FUNCTION twice(n INT) RETURNS INT RETURN 2 * n;
            CREATE FUNCTION words(line STRING) RETURNS TABLE (word STRING) LANGUAGE wasm AS 'split' USING FILE 'w.wasm' STRICT;
        ";
        let statements = parse_batch(sql, SHALLOW_MAX).unwrap().statements;
        assert_eq!(statements.len(), 9);

        for statement in statements {
            let encoded = Statement::encode(statement.clone());
            let again = Statement::encode(encoded.clone().decode());
            assert_eq!(std::mem::discriminant(&encoded.clone().decode().kind), std::mem::discriminant(&statement.kind));
            assert_eq!(format!("{again:?}"), format!("{encoded:?}"));
        }
    }
}
