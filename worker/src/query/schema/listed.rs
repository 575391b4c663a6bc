//! The declarations of the tables at a URL.

use std::collections::BTreeMap;

use tiderace_engine::connect::table_options::unknown_options;
use tiderace_engine::connect::{ListedTable, Options, Secrets};
use tiderace_engine::error::Result;
use tiderace_engine::infer::{self, FoundTable};
use tiderace_node::job::secret_files;

use super::url::{REGISTRY, System, Url, Values, invalid};
use crate::args::SchemaCommand;
use crate::job::connectors;
use crate::output::console::Console;

const BROKERS: &str = "properties.bootstrap.servers";
/// How the options of a registry begin.
const OF_REGISTRY: [&str; 4] = ["basic-auth.", "bearer-auth.", "ssl.", "message-class-name"];

/// Each table with its name as SQL.
pub(super) fn tables(console: &Console, url: &Url<'_>, arguments: &SchemaCommand) -> Result<Vec<(String, FoundTable)>> {
    if arguments.table.all || arguments.table.name.is_some() && arguments.only.is_none() {
        return Err(invalid("with a URL, --all does not apply, and --name requires --table", "remove the argument"));
    }

    let values = given(console, url, arguments)?;
    let secrets = values.iter().filter(|(key, value)| is_secret(key, value));
    let secrets = BTreeMap::from_iter(secrets.map(|(key, value)| (secret_name(key).to_owned(), value.clone())));
    let secrets = Secrets::new(secrets).of_job("");
    let listed = options(&values, REGISTRY, &secrets);
    let found = if url.system == System::Registry { list_topics(&listed) } else { infer::list(&listed) };

    let declare = |table: ListedTable| {
        let format = table.options.iter().find(|(key, _)| key == "format").map_or("", |(_, format)| format);
        let own = table.options_with(&options(&values, &format!("{format}."), &secrets));
        if let Some(unknown) = unknown_options(&own).into_iter().next().filter(|_| !table.description.schema.fields().is_empty())
        {
            return Err(unknown);
        }
        let name = arguments.table.name.clone().unwrap_or_else(|| table.full_name().replace('.', "_"));
        Ok((infer::quoted(&name), infer::declare(&table.full_name(), table.description, &own)))
    };

    let tables = found.map_err(|error| secrets.redact_diagnostic(error))?.into_iter().map(declare).collect::<Result<_>>()?;
    for name in secrets.names().filter(|_| arguments.secrets.is_none()) {
        console.info(&format!("put the value of SECRET '{name}' in the file DIR/{name}, and run the job with --secrets DIR"));
    }

    Ok(tables)
}

/// The options from the URL, from `--with`, and from the files of `--secrets` that have the name of a credential.
fn given(console: &Console, url: &Url<'_>, arguments: &SchemaCommand) -> Result<Values> {
    let mut values = url.options(arguments.connector.as_deref(), arguments.only.as_deref())?;
    let is_registry = url.system == System::Registry;
    let full_key = |key: &str| {
        if is_registry && OF_REGISTRY.iter().any(|start| key.starts_with(start)) {
            format!("{REGISTRY}{key}")
        } else {
            key.to_owned()
        }
    };

    if let Some((key, _)) = arguments.options.iter().find(|(key, _)| ["connector", "url", "format"].contains(&key.as_str())) {
        return Err(invalid(format!("--with cannot set '{key}'"), "it follows from the URL and --connector"));
    }

    values.extend(arguments.options.iter().map(|(key, value)| (full_key(key), value.clone())));
    let files = arguments.secrets.as_deref().map(secret_files::read).transpose()?.unwrap_or_default();
    let credentials =
        if is_registry { &["basic-auth.user-info", "bearer-auth.token", "bearer-auth.client.secret"][..] } else { &["password"] };
    for (name, value) in credentials.iter().filter_map(|name| Some((name, files.value(name)?))) {
        values.entry(full_key(name)).or_insert_with(|| value.to_owned());
    }

    if is_registry && !values.contains_key(BROKERS) {
        console.info(&format!("the brokers are taken to be localhost:9092; name others with --with {BROKERS}=HOST:PORT"));
        values.insert(BROKERS.to_owned(), "localhost:9092".to_owned());
    }

    Ok(values)
}

fn is_secret(key: &str, value: &str) -> bool {
    ["password", "secret", "token", "user-info", "jaas.config", "oauthbearer.config"].iter().any(|end| key.ends_with(end))
        || value.contains("PRIVATE")
}

fn secret_name(key: &str) -> &str {
    key.strip_prefix(REGISTRY).unwrap_or(key)
}

/// `prefix` is the one that the registry's options get.
fn options(values: &Values, prefix: &str, secrets: &Secrets) -> Options {
    let mut options = values.iter().fold(Options::default(), |all, (key, value)| {
        let renamed = key.strip_prefix(REGISTRY).map_or_else(|| key.clone(), |rest| format!("{prefix}{rest}"));
        if is_secret(key, value) {
            all.with_secret(renamed, secret_name(key).to_owned(), None)
        } else {
            all.with(&renamed, value)
        }
    });
    options.set_connectors(&connectors::all());

    let missing = options.resolve(secrets);
    debug_assert!(missing.is_empty(), "the secrets were made from the same values");
    options
}

#[cfg(feature = "schemas")]
use tiderace_schemas::list_topics;

#[cfg(not(feature = "schemas"))]
fn list_topics(_: &Options) -> Result<Vec<ListedTable>> {
    Err(invalid("this build cannot read a schema registry", "build with the cargo feature `schemas`"))
}
