//! What has become of tables since a checkpoint. Only the log tells a table that was altered from one that was created again.

use std::collections::BTreeSet;
use std::sync::Arc;

use tiderace_base::error::Result;
use tiderace_connect::connect::{Options, ReadTable, TableChange};

use crate::binlog::{Event, scan};
use crate::catalog::Variables;
use crate::client::{Attempt, Connection, Server};
use crate::gtid::GtidSet;
use crate::offset::{LogOffset, Progress, TableOffset};
use crate::statements::{Captured, Statement};

pub fn read(options: &Options, tables: &[ReadTable<'_>]) -> Result<Vec<TableChange>> {
    let server = Server::read(options)?;
    let database = options.required("database-name")?;

    let mut changes = vec![TableChange::Unknown; tables.len()];
    let mut begun = Vec::new();
    let mut gtids = None;
    for (table, change) in tables.iter().zip(&mut changes) {
        // Until its snapshot begins, the log may be about an earlier table of its name.
        let offset = TableOffset::read(table.position)?.filter(|offset| offset.progress != Progress::NotStarted);
        if let Some((mut offset, log)) = offset.zip(LogOffset::read(table.position)?) {
            let columns = Vec::from_iter(table.columns.iter().map(|name| name.to_lowercase()));
            offset.types.retain(|name, _| columns.contains(name));
            let unexplained = BTreeSet::from_iter(columns.into_iter().filter(|name| !offset.types.contains_key(name)));
            *change = TableChange::Kept;
            gtids = Some(log.gtids);
            begun.push((table.name, offset, unexplained, change));
        }
    }

    let Some(gtids) = gtids else { return Ok(changes) };
    tracing::info!("reading the log of {server} since the checkpoint, to see how tables have changed");

    let scanned = each_statement(&server, &gtids, |statement, variables| {
        for (table, offset, unexplained, change) in &mut begun {
            let ignores_case = variables.ignores_case();
            let captured = Captured { database, table, ignores_case, allows_cascades: true, offset };
            let added = statement.added_null_columns(&captured);
            match statement.check(&captured) {
                Ok(altered) => offset.alter(altered),
                Err((found, _)) => **change = found.max(**change),
            }

            for (name, kind) in added {
                if unexplained.remove(&name) {
                    offset.types.insert(name, kind);
                    **change = (if unexplained.is_empty() { TableChange::Extended } else { TableChange::Kept }).max(**change);
                }
            }
        }
    });
    scanned.map(|()| changes).map_err(|fault| fault.diagnose(&server))
}

/// Reads all transactions but `gtids`, up to the log's present end. DDL is never compressed.
fn each_statement(server: &Server, gtids: &GtidSet, mut each: impl FnMut(&Statement, &Variables)) -> Attempt<()> {
    let mut connection = Connection::open(server, &Arc::default())?;
    let variables = Variables::read(&mut connection)?;
    let scanned = scan(connection, server, gtids, |event| {
        if let Event::Query { database, sql, is_strict } = event
            && sql != b"BEGIN"
        {
            each(&Statement::new(&String::from_utf8_lossy(sql), &String::from_utf8_lossy(database), is_strict), &variables);
        }
        None::<()>
    });
    scanned.map(drop)
}
