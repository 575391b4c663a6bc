//! What has become of tables since a checkpoint. Only the log tells a table that was altered from one that was created again.

use std::sync::Arc;

use tiderace_base::error::Result;
use tiderace_connect::connect::{Options, ReadTable, TableChange};

use crate::binlog::{Event, Events, end_of_log, request};
use crate::catalog::Variables;
use crate::client::{Attempt, Connection, Fault, Server};
use crate::gtid::GtidSet;
use crate::offset::{LogOffset, Progress, TableOffset};
use crate::statements::{Captured, Statement};

pub fn read(options: &Options, tables: &[ReadTable<'_>]) -> Result<Vec<TableChange>> {
    let (server, database) = (Server::read(options)?, options.required("database-name")?);
    let (mut changes, mut begun, mut gtids) = (vec![TableChange::Unknown; tables.len()], Vec::new(), None);
    for (table, change) in tables.iter().zip(&mut changes) {
        // Until its snapshot begins, the log may be about an earlier table of its name.
        let offset = TableOffset::read(table.position)?.filter(|offset| offset.progress != Progress::NotStarted);
        if let Some((TableOffset { mut types, .. }, log)) = offset.zip(LogOffset::read(table.position)?) {
            let columns = Vec::from_iter(table.columns.iter().map(|name| name.to_lowercase()));
            types.retain(|name, _| columns.contains(name));
            (*change, gtids) = (TableChange::Kept, Some(log.gtids));
            begun.push((table.name, types, change));
        }
    }
    let Some(gtids) = gtids else { return Ok(changes) };
    tracing::info!("reading the log of {server} since the checkpoint, to see how tables have changed");
    let scanned = each_statement(&server, &gtids, |statement, variables| {
        for (table, types, change) in &mut begun {
            let ignores_case = variables.ignores_case();
            match statement.check(&Captured { database, table, ignores_case, allows_cascades: true, types }) {
                Ok(retyped) => types.extend(retyped),
                Err((found, _)) => **change = found.max(**change),
            }
        }
    });
    scanned.map(|()| changes).map_err(|fault| fault.diagnose(&server))
}

/// Reads all transactions but `gtids`, up to the log's present end. DDL is never compressed.
fn each_statement(server: &Server, gtids: &GtidSet, mut each: impl FnMut(&Statement, &Variables)) -> Attempt<()> {
    let (mut connection, mut events) = (Connection::open(server, &Arc::default())?, Events::default());
    let (variables, end) = (Variables::read(&mut connection)?, end_of_log(&mut connection, std::iter::empty())?);
    request(&mut connection, server, None, gtids)?;
    while events.position < end {
        let packet = connection.next_row()?.ok_or_else(|| Fault::Unavailable("it has stopped sending its log".to_owned()))?;
        if let Event::Query { database, sql, is_strict } = events.parse(packet)?
            && sql != b"BEGIN"
        {
            each(&Statement::new(&String::from_utf8_lossy(sql), &String::from_utf8_lossy(database), is_strict), &variables);
        }
    }
    Ok(())
}
