//! The options of `CREATE CATALOG`.

use super::jdbc::{JDBC, JdbcCatalog};
use crate::connect::table_options::unknown_options;
use crate::connect::{Connectors, Options};
use crate::databases::statement::{DatabaseName, MYSQL_CDC, POSTGRES_CDC, TargetKind};
use crate::error::{Code, Diagnostic, Result};
use crate::parse::statement::catalog::ICEBERG;

const TYPES: &str = "supported types: 'iceberg', 'jdbc', 'mysql', 'postgres', 'delta-catalog', 'generic_in_memory'";
/// The options that describe the catalog itself, and so are not passed to its tables.
const OWN_KEYS: &[&str] = &["type", "default-database", "property-version", "cache-enabled"];

#[derive(Debug)]
pub(super) enum CatalogType {
    InMemory,
    Delta,
    /// With the options that its tables inherit.
    Iceberg(Box<Options>),
    Jdbc(Box<JdbcCatalog>),
    /// Its tables are read with `mysql-cdc` or `postgres-cdc`, and inherit these options.
    Capture(Box<Options>),
}

impl CatalogType {
    pub(super) fn read(options: &Options, connectors: &Connectors) -> Result<Self> {
        options.required("type").map_err(|error| error.hint(TYPES))?;
        options.choice("property-version", &["1"])?;
        if options.bool("cache-enabled")? == Some(true) {
            return Err(options.invalid("cache-enabled", "cannot be true: tables are not cached").hint("remove the option"));
        }

        let rest = options.clone().without(OWN_KEYS);
        let located = |error: Diagnostic| error.clone().at(error.span.or(options.span("type")));
        match name_in(options, "type")?.unwrap_or_default().to_ascii_lowercase().as_str() {
            ICEBERG => {
                let inherited =
                    for_tables(rest, ICEBERG, &["catalog-database", "catalog-table", "location"], connectors).map_err(located)?;
                Ok(Self::Iceberg(Box::new(inherited)))
            }
            JDBC => JdbcCatalog::read(options, rest, connectors).map(|catalog| Self::Jdbc(Box::new(catalog))).map_err(located),
            kind @ ("mysql" | MYSQL_CDC | "postgres" | POSTGRES_CDC) => {
                let connector = if kind.starts_with("mysql") { MYSQL_CDC } else { POSTGRES_CDC };
                let inherited = for_tables(rest, connector, &["database-name", "table-name"], connectors).map_err(located)?;
                Ok(Self::Capture(Box::new(inherited)))
            }
            "delta-catalog" => {
                let hint = "a metastore is not supported; give each table its 'table-path'";
                options.choice("catalog-type", &["in-memory"]).map_err(|error| error.hint(hint))?;
                refuse_options(&rest.without(&["catalog-type"]), "a Delta catalog").map(|()| Self::Delta)
            }
            "generic_in_memory" => refuse_options(&rest, "an in-memory catalog").map(|()| Self::InMemory),
            other => Err(Diagnostic::new(Code::Unsupported, format!("catalog type '{other}' is not supported"))
                .at(options.span("type"))
                .hint(TYPES)),
        }
    }

    /// The options with which the changes of a database in this catalog are read.
    pub(super) fn capture_options(&self, name: &DatabaseName, connectors: &Connectors) -> Result<Options> {
        let refused = |why: &str| Diagnostic::new(Code::Unsupported, format!("cannot copy `{name}`: {why}"));
        let options = match self {
            Self::Capture(options) => Options::clone(options),
            Self::Jdbc(jdbc) => jdbc.capture_options().ok_or_else(|| {
                refused("its catalog has more than one host, a login and a password").hint(
                    "use a catalog with 'type' = 'mysql' or 'postgres', which takes the options of mysql-cdc or postgres-cdc",
                )
            })?,
            Self::InMemory | Self::Delta | Self::Iceberg(_) => return Err(refused("it is not a MySQL or PostgreSQL database")),
        };
        connectors.require(options.required("connector")?)?;
        Ok(options.with("database-name", &name.database))
    }

    /// What a copy into a database of this catalog writes.
    pub(super) fn as_target(&self, name: &DatabaseName) -> Result<TargetKind> {
        match self {
            Self::Iceberg(_) => Ok(TargetKind::Iceberg),
            Self::Delta => Ok(TargetKind::Delta),
            Self::Jdbc(jdbc) => Ok(if jdbc.is_mysql() { TargetKind::Mysql } else { TargetKind::Postgres }),
            Self::InMemory | Self::Capture(_) => {
                Err(Diagnostic::new(Code::Unsupported, format!("cannot copy a database into `{name}`"))
                    .hint("name a database in a catalog with 'type' = 'iceberg', 'delta-catalog' or 'jdbc'"))
            }
        }
    }
}

/// The options that a catalog passes to its tables. `of_table` are those that name one table.
pub(super) fn for_tables(options: Options, connector: &str, of_table: &[&str], connectors: &Connectors) -> Result<Options> {
    if let Some(key) = ["connector"].iter().chain(of_table).find(|key| options.contains(key)) {
        return Err(options.invalid(key, "belongs to a table, not to a catalog").hint("remove the option"));
    }
    connectors.require(connector)?;
    let mut options = options.with("connector", connector);
    options.set_connectors(connectors);
    let unknown = unknown_options(&options).into_iter().next();
    unknown.map_or(Ok(options), Err)
}

pub(super) fn default_database(options: &Options) -> Result<String> {
    Ok(name_in(options, "default-database")?.unwrap_or_else(|| "default".to_owned()))
}

/// A value that the plan depends on, and that therefore cannot be a secret.
fn name_in(options: &Options, key: &str) -> Result<Option<String>> {
    options.parsed(key, "a name", |text| (!text.is_empty()).then(|| text.to_owned()))
}

pub(super) fn refuse_options(options: &Options, owner: &str) -> Result<()> {
    options.iter().next().map_or(Ok(()), |(key, _)| {
        let message = format!("option '{key}' is not supported for {owner}");
        Err(Diagnostic::new(Code::UnknownOption, message).at(options.span(key)).hint("remove the option"))
    })
}
