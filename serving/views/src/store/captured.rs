//! Whether the captured tables of the views have reached an LSN or a set of GTIDs.

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_runtime::runtime::gtid::GtidSet;
use tiderace_runtime::runtime::log_progress::{LogKind, LogPosition, lsn_text};

/// A table that follows a database's log, and that some view reads.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct CapturedTable {
    pub name: String,
    pub kind: LogKind,
    /// `None` until it has all its rows.
    pub position: Option<LogPosition>,
}

/// What the tables lack of the commits up to `awaited`, if anything.
pub(crate) fn missing_lsn(tables: &[CapturedTable], awaited: u64) -> Result<Option<String>> {
    let tables = Vec::from_iter(tables.iter().filter(|table| table.kind == LogKind::Postgres));
    if tables.is_empty() {
        return Err(no_table("an LSN", "postgres-cdc"));
    }

    let reached = Vec::from_iter(tables.iter().filter_map(|table| match table.position {
        Some(LogPosition::Lsn { system, lsn }) => Some((&table.name, system, lsn)),
        Some(LogPosition::Gtids(_)) | None => None,
    }));
    if let Some([(first, ..), (second, ..)]) = reached.windows(2).find(|pair| pair[0].1 != pair[1].1) {
        let message = format!("cannot wait for an LSN: tables `{first}` and `{second}` are of different PostgreSQL servers");
        return Err(Diagnostic::new(Code::Unsupported, message).hint("RESET tiderace.after, or read each server in its own job"));
    }

    let behind = reached.iter().find(|(.., lsn)| *lsn < awaited);
    let behind =
        behind.map(|(name, _, lsn)| format!("table `{name}` is at LSN {}, before {}", lsn_text(*lsn), lsn_text(awaited)));
    Ok(loading(&tables).or(behind))
}

/// What the tables lack of the transactions in `awaited`, which are of one server, if anything.
pub(crate) fn missing_gtids(tables: &[CapturedTable], awaited: &GtidSet) -> Result<Option<String>> {
    let tables = Vec::from_iter(tables.iter().filter(|table| table.kind == LogKind::Mysql));
    if tables.is_empty() {
        return Err(no_table("a GTID", "mysql-cdc"));
    }
    if let Some(loading) = loading(&tables) {
        return Ok(Some(loading));
    }

    let reached = Vec::from_iter(tables.iter().filter_map(|table| match &table.position {
        Some(LogPosition::Gtids(gtids)) => Some((&table.name, gtids)),
        Some(LogPosition::Lsn { .. }) | None => None,
    }));
    let Some((_, of_server)) = reached.iter().find(|(_, gtids)| gtids.shares_origin_with(awaited)) else {
        return Ok(Some(format!("no table has read a transaction of {awaited}")));
    };

    // Tables of unrelated servers never get them. After a failover, one of the same servers may not know the new primary yet.
    let is_related =
        |gtids: &GtidSet| gtids.is_empty() || gtids.shares_origin_with(of_server) || gtids.shares_origin_with(awaited);
    let behind = reached.iter().find(|(_, gtids)| is_related(gtids) && !gtids.includes(awaited));
    Ok(behind.map(|(name, gtids)| format!("table `{name}` lacks {} of the transactions {awaited}", awaited.count_beyond(gtids))))
}

fn loading(tables: &[&CapturedTable]) -> Option<String> {
    let table = tables.iter().find(|table| table.position.is_none())?;
    Some(format!("table `{}` has not finished its snapshot", table.name))
}

fn no_table(position: &str, connector: &str) -> Diagnostic {
    let message = format!("cannot wait for {position}: no view of this job follows the changes of a '{connector}' table");
    Diagnostic::new(Code::Unsupported, message).hint("RESET tiderace.after, or connect to the job that reads that database")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn postgres(name: &str, position: Option<(u64, u64)>) -> CapturedTable {
        let position = position.map(|(system, lsn)| LogPosition::Lsn { system, lsn });
        CapturedTable { name: name.to_owned(), kind: LogKind::Postgres, position }
    }

    /// A letter stands for a server's UUID.
    fn gtids(parts: &[(&str, &str)]) -> GtidSet {
        let parts = Vec::from_iter(parts.iter().map(|(server, range)| format!("{}:{range}", server.repeat(32))));
        GtidSet::parse(&parts.join(",")).expect("a set")
    }

    fn mysql(name: &str, parts: &[(&str, &str)]) -> CapturedTable {
        CapturedTable { name: name.to_owned(), kind: LogKind::Mysql, position: Some(LogPosition::Gtids(gtids(parts))) }
    }

    #[test]
    fn an_lsn_needs_every_table_of_one_server() {
        let with = |position| [postgres("a", Some((1, 32))), postgres("b", position), mysql("c", &[])];
        let missing = |position| missing_lsn(&with(position), 32).map_err(|error| error.code);
        assert_eq!(missing(Some((1, 32))), Ok(None));
        assert_eq!(missing(Some((1, 31))), Ok(Some("table `b` is at LSN 0/1F, before 0/20".to_owned())));
        assert_eq!(missing(None), Ok(Some("table `b` has not finished its snapshot".to_owned())));
        assert_eq!(missing(Some((2, 32))), Err(Code::Unsupported));
        assert!(missing_lsn(&[mysql("c", &[])], 32).is_err());
    }

    #[test]
    fn gtids_need_the_tables_of_their_own_servers() {
        let tables =
            [mysql("ahead", &[("a", "1-9"), ("b", "1")]), mysql("behind", &[("a", "1-9")]), mysql("other", &[("c", "1")])];
        let missing = |part| missing_gtids(&tables, &gtids(&[part])).expect("they are of MySQL");
        assert_eq!([missing(("a", "1-9")), missing(("c", "1"))], [None, None]);
        assert!(missing(("a", "1-11")).is_some_and(|why| why.starts_with("table `ahead` lacks 2 of")));
        assert!(missing(("b", "1")).is_some_and(|why| why.starts_with("table `behind` lacks 1 of")));
        assert!(missing(("d", "1")).is_some());
    }
}
