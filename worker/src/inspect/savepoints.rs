//! `tiderace inspect savepoints`: lists the savepoints in a bucket.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tiderace_engine::runtime::savepoint::list_savepoints;

use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::progress::{bytes, timestamp};
use crate::output::text_table::TextTable;

/// Arguments of `inspect savepoints`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SavepointsArgs {
    /// s3://BUCKET/PREFIX, such as a job's spec.snapshots.uri
    folder: PathBuf,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(console: &Console, arguments: &SavepointsArgs) -> Exit {
    let found = match list_savepoints(&arguments.folder, &|text| console.info(text)) {
        Ok(found) => found,
        Err(error) => return console.refuse_alone(error),
    };
    if arguments.json {
        return console.rows(&format!("{:#}\n", json!(found)));
    }
    if found.is_empty() {
        return console.rows(&format!("{} has no savepoints\n", arguments.folder.display()));
    }

    let mut table = TextTable::new(["time (UTC)", "job", "checkpoint", "size", "uri"]).numeric([2, 3]);
    for one in found {
        if let Some(error) = one.error {
            console.info(&format!("skipped: {error}"));
            continue;
        }
        table.row([timestamp(one.time_us), one.owner.unwrap_or_default(), one.checkpoint.to_string(), bytes(one.bytes), one.uri]);
    }

    console.rows(&table.plain())
}
