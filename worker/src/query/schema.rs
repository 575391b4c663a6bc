//! `tiderace schema`: prints the `CREATE TABLE` statement for files or for a lake table.

use tiderace_engine::infer::{self, Given};

use super::stdin::Input;
use crate::cli::args::{JobArgs, SchemaArgs, SchemaCommand};
use crate::cli::exit::Exit;
use crate::job::{connectors, planning};
use crate::output::console::Console;
use crate::output::report::Located;

pub(crate) fn run(console: &Console, arguments: &SchemaCommand) -> Exit {
    let SchemaCommand { table, job, variables, secrets } = arguments.clone();
    let Some(job) = job else { return of_path(console, &table) };
    let job = JobArgs { job, variables, settings: Vec::new(), secrets, cores: None };
    in_catalog(console, &job, &table.file).map_or_else(|exit| exit, |statement| console.rows(&statement))
}

fn in_catalog(console: &Console, job: &JobArgs, table: &str) -> Result<String, Exit> {
    let file = console.read(job)?;
    let given = planning::Given::by(job, &file).map_err(|error| console.refuse_alone(error))?;
    let (name, found) = planning::planner(&file, &given, 1)
        .describe_table(&file.sql, table)
        .map_err(|errors| console.refuse(&Located::in_sql(&errors, &file), &errors))?;
    found.notes().iter().for_each(|note| console.info(note));
    Ok(format!("{};\n", found.create_qualified(&name)))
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
            found.notes().iter().for_each(|note| console.info(note));
            let name = || if input.path().is_some() { "input".to_owned() } else { found.name() };
            console.rows(&found.script(&arguments.name.clone().unwrap_or_else(name)))
        }
        Err(error) => console.refuse_alone(error),
    }
}
