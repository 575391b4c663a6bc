//! The catalogs and databases of a script. A relation outside the built-in database gets the single name `catalog.database.name`.

use std::collections::BTreeMap;
use std::path::Path;

use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};

use super::catalog_type::{CatalogType, default_database, refuse_options};
use super::connections::Connections;
use super::like::Declarations;
use super::references::{self, Access, Mode};
use crate::connect::{Connectors, Options};
use crate::databases::statement::{DatabaseCopy, DatabaseName, POSTGRES_CDC};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::infer::quoted;
use crate::parse::ast::{CreateTable, DropKind, Statement, StatementKind};
use crate::parse::statement::catalog::{Action, CatalogStatement, CopyClause, ICEBERG};
use crate::parse::statement::index::CreateIndex;
use crate::parse::statement::like::Like;
use crate::parse::tokens::{span_of, token_span};
use crate::parse::{names, options_hint};

/// The maximum number of catalogs, and of databases in each.
const NAMES_MAX: usize = 1000;

#[derive(Debug)]
struct NamedCatalog {
    name: String,
    kind: CatalogType,
    /// The default one first.
    databases: Vec<String>,
}

/// A database, by its indexes. The default is the built-in one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Database {
    catalog: usize,
    index: usize,
}

#[derive(Debug)]
pub(crate) struct Namespaces {
    catalogs: Vec<NamedCatalog>,
    connections: Connections,
    current: Database,
    /// The relations that were created outside the built-in database, and whether its catalog stores each.
    declared: BTreeMap<String, bool>,
    mode: Mode,
    pub declarations: Declarations,
    /// With the single names of their views.
    pub indexes: Vec<CreateIndex>,
    pub copies: Vec<DatabaseCopy>,
}

impl Namespaces {
    pub(crate) fn for_job() -> Self {
        let databases = vec!["default_database".to_owned()];
        let built_in = NamedCatalog { name: "default_catalog".to_owned(), kind: CatalogType::InMemory, databases };
        Self {
            catalogs: vec![built_in],
            connections: Connections::default(),
            current: Database::default(),
            declared: BTreeMap::new(),
            mode: Mode::Job,
            declarations: Declarations::default(),
            indexes: Vec::new(),
            copies: Vec::new(),
        }
    }

    pub(crate) fn for_batch() -> Self {
        Self { mode: Mode::Batch, ..Self::for_job() }
    }

    /// Executes a catalog statement, or records an index. Returns any other statement with its names resolved.
    pub(crate) fn resolve(&mut self, mut statement: Statement, connectors: &Connectors) -> Result<Option<Statement>> {
        let span = statement.span;
        let located = |error: Diagnostic| Diagnostic { span: error.span.or(Some(span)), ..error };
        super::current_database::replace(&mut statement.kind, &self.catalogs[self.current.catalog].databases[self.current.index]);
        statement.kind = match statement.kind {
            StatementKind::Catalog(own) => {
                let done = match &own.copy {
                    Some(clause) => self.add_copy(&own, clause, connectors, span),
                    None => self.execute(&own, connectors),
                };
                return done.map(|()| None).map_err(located);
            }
            StatementKind::CreateIndex(index) => return self.add_index(index).map(|()| None).map_err(located),
            StatementKind::CreateTableLike(mut create, like) => {
                self.expand_like(&mut create, like).map_err(located)?;
                StatementKind::CreateTable(create)
            }
            other => other,
        };

        references::visit(&mut statement.kind, self.mode, &mut |name, access| self.refer(name, access)).map_err(located)?;
        self.track_tables(&mut statement.kind).map_err(located)?;
        self.connections.apply(&mut statement.kind, connectors).map_err(located)?;
        self.define(&mut statement.kind).map_err(located)?;

        // A job does this after its hints.
        if let (Mode::Batch, Some((_, options))) = (self.mode, super::created_table(&mut statement.kind)) {
            super::parse_errors::translate(options, true).map_err(located)?;
        }
        self.declarations.add_query(&statement.kind);
        Ok(Some(statement))
    }

    /// Whether a relation outside the built-in database is called `name` too.
    pub(crate) fn has_namesake(&self, name: &str) -> bool {
        self.declared.keys().any(|table| super::is_short_for(name, table))
    }

    /// The full name of a table that its catalog stores as SQL, and the options that locate it.
    pub(crate) fn locate(&mut self, name: &ObjectName) -> Result<(String, Options)> {
        let database = self.database_of(name)?;
        let table = names::last(name);
        let sql_name = self.sql_name(database, &table);
        match self.inherited_options(database, &table) {
            Some(options) => Ok((sql_name, options)),
            None => Err(Diagnostic::new(Code::UnknownTable, format!("`{sql_name}` is not in a catalog that stores tables"))
                .hint("write catalog.database.table; for a Delta table, give its folder instead")),
        }
    }

    /// Like [`Self::locate`], if `name` is the catalog of a database server, or one of its databases.
    pub(crate) fn locate_database(&self, name: &ObjectName) -> Option<(String, Options)> {
        let path = parts(name);
        let catalog = &self.catalogs[self.catalog(path.first()?).ok()?];
        let database = path.get(1).map_or(&catalog.databases[0], |database| &database.value);
        let options = match (&catalog.kind, path.len()) {
            (CatalogType::Jdbc(jdbc), 1 | 2) => jdbc.of_database(database),
            (CatalogType::Capture(options), 1 | 2) => options.clone().with("database-name", database),
            _ => return None,
        };
        Some((format!("{}.{}", quoted(&catalog.name), quoted(database)), options))
    }

    fn add_index(&mut self, mut index: CreateIndex) -> Result<()> {
        if self.mode == Mode::Batch {
            return Err(Diagnostic::new(Code::Unsupported, "CREATE INDEX is only supported in jobs, on materialized views"));
        }
        references::refuse_hint(&index.view)?;
        self.refer(&mut index.view, Access::Inspect)?;
        self.indexes.push(index);
        Ok(())
    }

    fn expand_like(&mut self, create: &mut CreateTable, mut like: Like) -> Result<()> {
        references::refuse_hint(&like.base)?;
        self.refer(&mut like.base, Access::Inspect)?;
        self.declarations.expand(create, &like)
    }

    /// Keeps the tables that a later `LIKE` may name.
    fn track_tables(&mut self, kind: &mut StatementKind) -> Result<()> {
        match kind {
            StatementKind::CreateTable(create) => {
                let database = self.database_of(&create.name)?;
                let mut declared = create.clone();
                self.flatten(database, &mut declared.name);
                self.declarations.add(declared);
            }
            StatementKind::Drop(drop) if drop.kind != DropKind::Function => self.declarations.remove(&drop.name),
            _ => {}
        }

        Ok(())
    }

    fn execute(&mut self, statement: &CatalogStatement, connectors: &Connectors) -> Result<()> {
        match (statement.action, statement.name.as_slice()) {
            (Action::CreateCatalog, [name]) => self.create_catalog(name, statement, connectors)?,
            (Action::CreateDatabase, [name]) => self.create_database(self.current.catalog, name, statement)?,
            (Action::CreateDatabase, [catalog, name]) => self.create_database(self.catalog(catalog)?, name, statement)?,
            (Action::UseCatalog, [name]) => self.current = Database { catalog: self.catalog(name)?, index: 0 },
            (Action::UseDatabase, path) => self.current = self.database(&Vec::from_iter(path))?,
            (Action::CreateConnection, [name]) => {
                self.connections.create(name, &statement.options, statement.if_not_exists, connectors)?
            }
            (Action::CreateConnection, _) => return Err(too_many_parts().hint("a connection belongs to no catalog or database")),
            (Action::CreateCatalog | Action::CreateDatabase | Action::UseCatalog, _) => return Err(too_many_parts()),
        }

        Ok(())
    }

    fn add_copy(&mut self, statement: &CatalogStatement, clause: &CopyClause, connectors: &Connectors, span: Span) -> Result<()> {
        if self.mode == Mode::Batch {
            return Err(Diagnostic::new(Code::Unsupported, "CREATE DATABASE … AS DATABASE is only supported in jobs"));
        }

        // A Delta catalog has only the databases that the job creates.
        if let [.., name] = &statement.name[..] {
            let catalog = if let [catalog, _] = &statement.name[..] { self.catalog(catalog)? } else { self.current.catalog };
            self.catalogs[catalog].find(name)?.map_or_else(|| self.catalogs[catalog].add(name), Ok)?;
        }
        let [target, source] =
            [self.database(&Vec::from_iter(&statement.name))?, self.database(&Vec::from_iter(&clause.source))?].map(|database| {
                let [catalog, name, _] = self.path(database, "").map(str::to_owned);
                (DatabaseName { catalog, database: name }, &self.catalogs[database.catalog].kind)
            });
        let options = source.1.capture_options(&source.0, connectors)?;
        let kind = target.1.as_target(&target.0)?;
        let copy = DatabaseCopy::new(source.0, options, target.0, kind, clause, &statement.options, span)?;
        copy.check_beside(&self.copies)?;
        self.copies.push(copy);
        Ok(())
    }

    fn create_catalog(&mut self, name: &Ident, statement: &CatalogStatement, connectors: &Connectors) -> Result<()> {
        let kind = CatalogType::read(&self.connections.for_catalog(&statement.options)?, connectors)?;
        if self.catalog(name).is_ok() {
            return if statement.if_not_exists { Ok(()) } else { Err(duplicate("catalog", name)) };
        }
        check_count(self.catalogs.len(), "catalogs")?;
        let databases = vec![default_database(&statement.options)?];
        self.catalogs.push(NamedCatalog { name: name.value.clone(), kind, databases });
        Ok(())
    }

    fn create_database(&mut self, catalog: usize, name: &Ident, statement: &CatalogStatement) -> Result<()> {
        refuse_options(&statement.options, "a database")?;
        let catalog = &mut self.catalogs[catalog];
        match catalog.find(name)? {
            None => catalog.add(name).map(drop),
            Some(_) if statement.if_not_exists || catalog.is_external() => Ok(()),
            Some(_) => Err(duplicate("database", name)),
        }
    }

    fn catalog(&self, name: &Ident) -> Result<usize> {
        let known = self.catalogs.iter().map(|catalog| catalog.name.as_str());
        names::resolve(name, known.clone())?.ok_or_else(|| {
            Diagnostic::new(Code::UnknownTable, format!("catalog `{}` does not exist", name.value))
                .at(span_of(name.span))
                .hint(format!("add CREATE CATALOG before this statement; available: {}", Vec::from_iter(known).join(", ")))
        })
    }

    fn database(&mut self, path: &[&Ident]) -> Result<Database> {
        let (at, name) = match path {
            [] => return Ok(self.current),
            [name] => (self.current.catalog, name),
            [catalog, name] => (self.catalog(catalog)?, name),
            _ => return Err(too_many_parts()),
        };

        let catalog = &mut self.catalogs[at];
        let index = match catalog.find(name)? {
            Some(index) => index,
            // Planning does no I/O, so the catalog is not asked.
            None if catalog.is_external() => catalog.add(name)?,
            None => {
                let message = format!("database `{}` does not exist in catalog `{}`", name.value, catalog.name);
                let hint = format!("add CREATE DATABASE before this statement; available: {}", catalog.databases.join(", "));
                return Err(Diagnostic::new(Code::UnknownTable, message).at(span_of(name.span)).hint(hint));
            }
        };
        Ok(Database { catalog: at, index })
    }

    fn database_of(&mut self, name: &ObjectName) -> Result<Database> {
        let mut path = parts(name);
        path.pop();
        self.database(&path)
    }

    fn path<'a>(&'a self, database: Database, table: &'a str) -> [&'a str; 3] {
        let catalog = &self.catalogs[database.catalog];
        [&catalog.name, &catalog.databases[database.index], table]
    }

    fn sql_name(&self, database: Database, table: &str) -> String {
        self.path(database, table).map(quoted).join(".")
    }

    /// Replaces `name` with the relation's single name. A hint stays.
    fn flatten(&self, database: Database, name: &mut ObjectName) {
        let Some(mut flat) = names::last_ident(name).cloned() else { return };
        if database != Database::default() {
            flat.value = self.path(database, &flat.value).join(".");
        }
        flat.span = names::span(name).map_or(flat.span, token_span);
        *name = ObjectName::from(Vec::from_iter(options_hint::marker_of(name).cloned().into_iter().chain([flat])));
    }

    fn refer(&mut self, name: &mut ObjectName, access: Access) -> Result<()> {
        // Released versions ignore the qualifiers in FROM, and jobs without catalogs may rely on that.
        let is_unused = matches!(self.catalogs.as_slice(), [only] if only.databases.len() == 1);
        if is_unused && access != Access::Write || self.mode == Mode::Batch && is_path(name) {
            return Ok(());
        }

        let database = self.database_of(name)?;
        let table = names::last(name);
        self.flatten(database, name);

        let similar = || names::last_ident(name).and_then(|flat| names::position(flat, self.declared.keys().map(String::as_str)));
        let is_stored = self.declared.get(&names::last(name)).or_else(|| self.declared.values().nth(similar()?)).copied();
        let sql_name = self.sql_name(database, &table);
        let arguments = match (&self.catalogs[database.catalog].kind, access, is_stored) {
            (CatalogType::Iceberg(_) | CatalogType::Jdbc(_) | CatalogType::Capture(_), Access::Drop, None | Some(true)) => {
                return Err(cannot_remove("drop", &sql_name));
            }
            (CatalogType::InMemory, ..) | (_, Access::Drop, _) | (_, _, Some(_)) => return Ok(()),
            (CatalogType::Iceberg(_), _, None) if table.contains('$') => {
                let error = Diagnostic::new(Code::Unsupported, format!("metadata tables such as `{table}` are not supported"));
                return Err(error.at(names::span(name)).hint("read them with another tool, such as pyiceberg"));
            }
            (CatalogType::Iceberg(_) | CatalogType::Jdbc(_) | CatalogType::Capture(_), _, None) => {
                format!("{} --job FILE", shell_word(&sql_name))
            }
            (CatalogType::Delta, _, None) => "FOLDER".to_owned(),
        };

        let hint = format!("add its CREATE TABLE before this statement; to print that, run: tiderace schema {arguments}");
        Err(Diagnostic::new(Code::UnknownTable, format!("table `{sql_name}` is not declared")).at(names::span(name)).hint(hint))
    }

    /// Resolves the name that a statement creates, and adds the options of its catalog.
    fn define(&mut self, kind: &mut StatementKind) -> Result<()> {
        let (name, mut options, or_replace) = match kind {
            StatementKind::CreateTable(create) => (&mut create.name, Some(&mut create.options), create.or_replace),
            StatementKind::CreateSink(create) => (&mut create.name, Some(&mut create.options), create.or_replace),
            StatementKind::CreateView(create) | StatementKind::CreateTableAs(create) => {
                (&mut create.name, None, create.or_replace)
            }
            StatementKind::Explain(explain) => return self.define(&mut explain.statement.kind),
            _ => return Ok(()),
        };
        references::refuse_hint(name)?;

        let database = self.database_of(name)?;
        let table = names::last(name);
        self.flatten(database, name);
        if let Some(options) = &mut options {
            add_table_name(options, &table);
        }

        let stored = options.filter(|options| !options.contains("connector")).zip(self.inherited_options(database, &table));
        if stored.is_some() && or_replace {
            return Err(cannot_remove("replace", &self.sql_name(database, &table)));
        }

        if database != Database::default() {
            self.declared.insert(names::last(name), stored.is_some());
        }

        if let Some((options, inherited)) = stored {
            *options = inherited.overridden_by(options);
        }

        Ok(())
    }

    /// The options of a table that its catalog stores.
    fn inherited_options(&self, database: Database, table: &str) -> Option<Options> {
        let path = self.path(database, table);
        match &self.catalogs[database.catalog].kind {
            CatalogType::Iceberg(options) => {
                let names = ["catalog-name", "catalog-database", "catalog-table"].into_iter().zip(path);
                Some(names.fold(Options::default(), |all, (key, name)| all.with(key, name)).overridden_by(options))
            }
            CatalogType::Jdbc(jdbc) => Some(jdbc.of_table(path[1], table)),
            CatalogType::Capture(options) => {
                let of_postgres = options.text("connector") == Some(POSTGRES_CDC) && !options.contains("schema-name");
                let options = options.clone().with("database-name", path[1]);
                Some(match table.split_once('.').or(Some(("public", table))).filter(|_| of_postgres) {
                    Some((schema, table)) => options.with("schema-name", schema).with("table-name", table),
                    None => options.with("table-name", table),
                })
            }
            CatalogType::InMemory | CatalogType::Delta => None,
        }
    }
}

impl NamedCatalog {
    fn is_external(&self) -> bool {
        matches!(self.kind, CatalogType::Iceberg(_) | CatalogType::Jdbc(_) | CatalogType::Capture(_))
    }

    fn find(&self, database: &Ident) -> Result<Option<usize>> {
        names::resolve(database, self.databases.iter().map(String::as_str))
    }

    fn add(&mut self, database: &Ident) -> Result<usize> {
        check_count(self.databases.len(), "databases in a catalog")?;
        self.databases.push(database.value.clone());
        Ok(self.databases.len() - 1)
    }
}

/// An Iceberg table is by default called as in CREATE TABLE. Its connector would only see the name of a variant, or a qualified one.
fn add_table_name(options: &mut Options, table: &str) {
    let of_iceberg = options.iter().filter(|(_, value)| value.eq_ignore_ascii_case(ICEBERG));
    // The options of a nested source have a prefix.
    let keys = of_iceberg.filter_map(|(key, _)| Some(format!("{}catalog-table", key.strip_suffix("connector")?)));
    for key in Vec::from_iter(keys.filter(|key| !options.contains(key))) {
        *options = std::mem::take(options).with(&key, table);
    }
}

/// The parts of a name, without its hint.
fn parts(name: &ObjectName) -> Vec<&Ident> {
    name.0.iter().filter_map(ObjectNamePart::as_ident).filter(|part| !options_hint::is_marker(part)).collect()
}

/// Whether a batch query takes `name` for a file, a folder or a glob.
fn is_path(name: &ObjectName) -> bool {
    match parts(name).as_slice() {
        [only] => only.quote_style == Some('\'') || only.value.contains(['/', '.', '*']) || only.value == "-",
        several => Path::new(&Vec::from_iter(several.iter().map(|part| part.value.as_str())).join(".")).exists(),
    }
}

fn shell_word(sql_name: &str) -> String {
    if sql_name.contains('"') { format!("'{}'", sql_name.replace('\'', r"'\''")) } else { sql_name.to_owned() }
}

fn check_count(count: usize, what: &str) -> Result<()> {
    if count < NAMES_MAX {
        return Ok(());
    }
    Err(Diagnostic::new(Code::InvalidArgument, format!("the job has more than {NAMES_MAX} {what}")))
}

fn duplicate(what: &str, name: &Ident) -> Diagnostic {
    Diagnostic::new(Code::DuplicateName, format!("{what} `{}` already exists", name.value))
        .at(span_of(name.span))
        .hint("choose another name, or add IF NOT EXISTS")
}

fn too_many_parts() -> Diagnostic {
    Diagnostic::new(Code::Syntax, "the name has too many parts")
        .hint("write catalog.database.table, with a nested namespace in quotes: lake.`sales.eu`.orders")
}

/// In Flink these statements delete the table's rows. Forgetting only its declaration would silently keep them.
fn cannot_remove(verb: &str, table: &str) -> Diagnostic {
    Diagnostic::new(Code::Unsupported, format!("cannot {verb} `{table}`: a job never deletes a table that a catalog stores"))
        .hint("use a plain CREATE TABLE, which keeps the rows of an existing table")
}
