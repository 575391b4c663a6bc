//! `tiderace schema`: prints the `CREATE TABLE` statements for files, a lake table, a database or a schema registry.

mod listed;
mod url;

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::infer::{self, FoundTable, Given};
use tiderace_node::job::planning;

use self::url::{Url, invalid};
use super::stdin::Input;
use crate::args::{JobArgs, SchemaArgs, SchemaCommand};
use crate::exit::Exit;
use crate::job::connectors;
use crate::job::given;
use crate::output::console::Console;
use crate::output::report::Located;

pub(crate) fn run(console: &Console, arguments: &SchemaCommand) -> Exit {
    let SchemaCommand { table, job, variables, secrets, only, connector, options } = arguments.clone();
    let tables = match (job, Url::parse(&table.file)) {
        (Some(_), Some(_)) => return console.refuse_alone(invalid("--job does not apply to a URL", "remove it")),
        (Some(job), None) => {
            in_catalog(console, &JobArgs { job, variables, settings: Vec::new(), secrets, cores: None }, &table.file)
        }
        (None, Some(url)) => listed::tables(console, &url, arguments).map_err(|error| console.refuse_alone(error)),
        (None, None) if only.is_none() && connector.is_none() && options.is_empty() && secrets.is_none() => {
            return of_path(console, &table);
        }
        (None, None) => {
            let message = "--table, --connector, --with and --secrets do not apply to files";
            return console
                .refuse_alone(invalid(message, "give a postgresql://, mysql:// or https:// URL, or remove the argument"));
        }
    };
    tables.map_or_else(|exit| exit, |tables| print(console, &tables))
}

fn in_catalog(console: &Console, job: &JobArgs, name: &str) -> Result<Vec<(String, FoundTable)>, Exit> {
    let file = console.read(job)?;
    let given = given::to_run(job, &file).map_err(|error| console.refuse_alone(error))?;
    let found = planning::planner(&file, &given, 1).describe_tables(&file.sql, name);
    found.map_err(|errors| console.refuse(&Located::in_sql(&errors, &file), &errors))
}

fn print(console: &Console, tables: &[(String, FoundTable)]) -> Exit {
    let mut statements = Vec::new();
    for (name, table) in tables {
        for note in &table.notes() {
            console.info(note);
        }
        match table.column_names().next() {
            Some(_) => statements.push(format!("{};\n", table.create_qualified(name))),
            None => console.info(&format!("skipped {name}, which has no column of a supported type")),
        }
    }

    if statements.is_empty() {
        let error = Diagnostic::new(Code::NoColumns, "found no table with a column of a supported type");
        return console.refuse_alone(error.hint("check the name, and the user's privileges"));
    }

    console.rows(&statements.join("\n"))
}

pub(super) fn of_path(console: &Console, arguments: &SchemaArgs) -> Exit {
    let input = match Input::for_path(&arguments.file) {
        Ok(input) => input,
        Err(error) => return console.refuse_alone(error),
    };

    let path = input.path().map_or_else(|| arguments.file.clone(), |path| path.display().to_string());
    let given = Given::default().looking_at_all(arguments.all);
    match infer::find_with(&path, &given, &connectors::all()) {
        Ok(found) => {
            for note in &found.notes() {
                console.info(note);
            }
            let name = || if input.path().is_some() { "input".to_owned() } else { found.name() };
            console.rows(&found.script(&arguments.name.clone().unwrap_or_else(name)))
        }
        Err(error) => console.refuse_alone(error),
    }
}
