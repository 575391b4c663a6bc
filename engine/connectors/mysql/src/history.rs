//! What has become of tables since a checkpoint. Only the log tells a table that was altered from one that was created again.

use std::collections::BTreeMap;
use std::sync::Arc;

use tiderace_base::error::Result;
use tiderace_connect::connect::{Options, ReadTable, TableChange, TableHistory};

use crate::binlog::{Event, scan};
use crate::catalog::Variables;
use crate::client::{Attempt, Connection, Server};
use crate::gtid::GtidSet;
use crate::offset::{LogOffset, Progress, TableOffset};
use crate::statements::{Captured, Statement};

pub fn read(options: &Options, tables: &[ReadTable<'_>]) -> Result<Vec<TableHistory>> {
    let server = Server::read(options)?;
    let database = options.required("database-name")?;

    let mut histories = vec![TableHistory::from(TableChange::Unknown); tables.len()];
    let mut begun = Vec::new();
    let mut gtids = None;
    for (table, history) in tables.iter().zip(&mut histories) {
        // Until its snapshot begins, the log may be about an earlier table of its name.
        let offset = TableOffset::read(table.position)?.filter(|offset| offset.progress != Progress::NotStarted);
        if let Some((mut offset, log)) = offset.zip(LogOffset::read(table.position)?) {
            let mut unexplained = BTreeMap::from_iter(table.columns.iter().map(|name| (name.to_lowercase(), *name)));
            offset.types.retain(|name, _| unexplained.remove(name).is_some());
            history.change = TableChange::Kept;
            gtids = Some(log.gtids);
            begun.push((table.name, offset, unexplained, history));
        }
    }

    let Some(gtids) = gtids else { return Ok(histories) };
    tracing::info!("reading the log of {server} since the checkpoint, to see how tables have changed");

    let scanned = each_statement(&server, &gtids, |statement, variables| {
        for (table, offset, unexplained, history) in &mut begun {
            let ignores_case = variables.ignores_case();
            let captured = Captured { database, table, ignores_case, allows_cascades: true, offset };
            let added = statement.added_constant_columns(&captured);
            match statement.check(&captured) {
                Ok(altered) => offset.alter(altered),
                Err((found, _)) => history.change = found.max(history.change),
            }

            for column in added {
                let Some(name) = unexplained.remove(&column.name) else { continue };
                history.defaults.extend(column.value.map(|value| (name.to_owned(), value)));
                offset.types.insert(column.name, column.kind);
                if unexplained.is_empty() {
                    history.change = TableChange::Extended.max(history.change);
                }
            }
        }
    });
    scanned.map(|()| histories).map_err(|fault| fault.diagnose(&server))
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
