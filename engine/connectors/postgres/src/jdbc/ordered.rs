//! Applies changes to tables whose constraints relate one row to another: a second unique index, or a foreign key.
//!
//! A job nets and reorders changes, so the order in which the source allowed them is lost; only the state after all of them is
//! valid. So they are staged in temporary tables, reduced to the last one of each key, and applied in rounds. A change that other
//! rows block stays staged for the next round. Upserts go before cascading deletes, which would otherwise remove rows that have moved.

use std::cell::{Cell, RefCell};
use std::io::Write as _;
use std::ops::Range;

use tiderace_connect::connect::refusals::Refused;

use super::block::{self, Target};
use super::refusals::{Change, Handling, refusal, try_part};
use crate::catalog::attributes;
use crate::connection::{Connection, identifier, list, literal, parsed};
use crate::fault::{Fault, PgResult};

/// How often in one transaction a blocked change is kept for another round. After that it counts as refused.
const BLOCKED_MAX: u64 = 100_000;
/// Violations that other changes may resolve: `RESTRICT`, foreign key, unique and exclusion constraints.
const BLOCKED_STATES: [&str; 4] = ["23001", "23503", "23505", "23P01"];

/// Whether the order of changes to this table alone can matter.
pub fn is_needed(connection: &mut Connection, target: &Target) -> PgResult<bool> {
    let table = format!("{}::regclass", literal(&target.table));
    let has_key = !target.key.is_empty();
    let answer: String = connection.value(&format!(
        "SELECT EXISTS (SELECT FROM pg_constraint WHERE contype = 'f' AND conrelid = {table} AND confrelid = conrelid) \
           OR {has_key} AND (SELECT count(*) > 1 FROM pg_index WHERE indrelid = {table} AND (indisunique OR indisexclusion))"
    ))?;
    Ok(answer == "t" && (has_key || may_stage(connection, &target.table)?))
}

/// Whether the role may stage rows of this table. Upserts always need that; a role that only appends may lack the privileges.
pub fn may_stage(connection: &mut Connection, table: &str) -> PgResult<bool> {
    let query = "SELECT has_database_privilege(current_database(), 'TEMPORARY') AND has_table_privilege";
    Ok(connection.value::<String>(&format!("{query}({}, 'SELECT')", literal(table)))? == "t")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Upsert,
    Delete,
}

impl Kind {
    /// The condition on staged rows.
    fn filter(self) -> &'static str {
        match self {
            Self::Upsert => "NOT tiderace_deletes",
            Self::Delete => "tiderace_deletes",
        }
    }
}

/// One sink's changes that are not yet applied.
struct Stage<'a> {
    sink: usize,
    /// The temporary table.
    name: String,
    target: Target,
    refusals: &'a Handling,
    /// Changes are numbered from 0 to this.
    end: Cell<u64>,
    refused: RefCell<Refused>,
    is_indexed: Cell<bool>,
    /// Deleting a row may delete or change others.
    cascades: bool,
    /// Deleting a row and inserting it again has no effect besides that of an update.
    may_replace: bool,
    oid: u32,
}

/// The changes of one transaction.
#[derive(Default)]
pub struct Stages<'a> {
    stages: Vec<Stage<'a>>,
    blocked: Cell<u64>,
    /// Rounds alternate their direction, so that a chain of changes that wait for each other takes few.
    is_backward: Cell<bool>,
}

impl<'a> Stages<'a> {
    /// Stages a block of the sink with this number. Referenced tables should come before those that refer to them.
    pub fn add(&mut self, connection: &mut Connection, sink: usize, refusals: &'a Handling, bytes: &[u8]) -> PgResult<()> {
        let (head, lines) = block::read(bytes)?;
        // Statements that write different columns have a stage each.
        let found = self.stages.iter().position(|stage| stage.sink == sink && stage.target == head.target);
        let at = found.unwrap_or(self.stages.len());
        if found.is_none() {
            self.stages.push(Stage::create(connection, at, sink, refusals, &head.target)?);
        }

        let stage = &self.stages[at];
        let refused = refusals.sift(connection, &head, lines, &|connection, lines| {
            let mut numbered = Vec::with_capacity(lines.len());
            for line in String::from_utf8_lossy(lines).split_terminator('\n') {
                let (is_deletion, values) = head.change(line);
                writeln!(numbered, "{}\t{}\t{values}", stage.end.replace(stage.end.get() + 1), u8::from(is_deletion))?;
            }
            connection.copy(&format!("COPY {} FROM STDIN", stage.name), &numbered)
        })?;
        Ok(stage.refused.borrow_mut().append(refused)?)
    }

    /// Stages a delete for each row of `target` that the sink has no upsert for. Call it after its last block.
    pub fn delete_other_rows(
        &mut self,
        connection: &mut Connection,
        sink: usize,
        refusals: &'a Handling,
        target: &Target,
    ) -> PgResult<()> {
        if self.stages.iter().all(|stage| stage.sink != sink) {
            self.stages.push(Stage::create(connection, self.stages.len(), sink, refusals, target)?);
        }

        let own = Vec::from_iter(self.stages.iter().filter(|stage| stage.sink == sink));
        let table = &target.table;
        let key = target.key.join(", ");
        let mut is_stale = "true".to_owned();
        let of = |alias: &str, columns: &[String]| list(columns.iter().map(|name| format!("{alias}.{name}")));
        let has_same_key = format!("({}) = ({})", of("s", &target.key), of("t", &target.key));
        for stage in &own {
            stage.keep_last(connection)?;
            connection.execute(&format!("ANALYZE {}", stage.name))?;
            is_stale += &format!(" AND NOT EXISTS (SELECT FROM {} s WHERE NOT tiderace_deletes AND {has_same_key})", stage.name);
        }

        let Stage { name, end, target: Target { columns, .. }, .. } = own[0];
        let count: u64 = connection.value(&format!(
            "WITH stale AS (INSERT INTO {name} (tiderace_number, tiderace_deletes, {key}) \
               SELECT {} + row_number() OVER () - 1, true, {key} FROM {table} t WHERE {is_stale} RETURNING 1) \
             SELECT count(*) FROM stale",
            end.get()
        ))?;

        end.update(|end| end + count);
        if own.len() > 1 {
            return Ok(());
        }

        // Rows that are right already fire no triggers, and leave no dead versions. Not every type has an equality.
        let [staged, stored] = ["s", "t"].map(|alias| format!("ROW({})::text COLLATE \"C\"", of(alias, columns)));
        connection.execute(&format!(
            "DELETE FROM {name} s USING {table} t WHERE NOT tiderace_deletes AND {has_same_key} AND {staged} = {stored}"
        ))
    }

    /// Applies all changes; returns the sinks' numbers with their refused rows.
    pub fn apply(self, connection: &mut Connection) -> PgResult<Vec<(usize, Refused)>> {
        for stage in &self.stages {
            stage.keep_last(connection)?;
        }

        // These may free unique values, and fail without harm.
        for stage in self.stages.iter().rev().filter(|stage| !stage.cascades && !stage.target.key.is_empty()) {
            try_part(connection, |connection| connection.execute(&stage.statement(Kind::Delete, &(0..stage.end.get()))))
                .inspect_err(|fault| stage.refusals.note_fault(fault))?;
        }

        loop {
            while self.round(connection, Kind::Upsert, false)? {}
            if !self.round(connection, Kind::Delete, false)? && !self.replace(connection)? {
                break;
            }
        }

        // Deletes first: they must still see the blocked upserts.
        self.round(connection, Kind::Delete, true)?;
        self.round(connection, Kind::Upsert, true)?;
        Ok(self.stages.iter().map(|stage| (stage.sink, stage.refused.take())).collect())
    }

    /// Tries all changes of a kind; returns whether fewer are left. In the last round, blocked changes are refused.
    fn round(&self, connection: &mut Connection, kind: Kind, is_last: bool) -> PgResult<bool> {
        let mut stages = Vec::from_iter(&self.stages);
        if kind == Kind::Delete {
            stages.reverse();
        }

        let mut has_moved = false;
        for stage in stages {
            let before = stage.count(connection, kind)?;
            if before > 0 {
                self.bisect(connection, stage, kind, 0..stage.end.get(), is_last)?;
                has_moved |= stage.count(connection, kind)? < before;
            }
        }

        self.is_backward.update(|is_backward| is_backward != (kind == Kind::Upsert));
        Ok(has_moved)
    }

    fn bisect(
        &self,
        connection: &mut Connection,
        stage: &Stage<'_>,
        kind: Kind,
        range: Range<u64>,
        is_last: bool,
    ) -> PgResult<()> {
        let tried = try_part(connection, |connection| self.attempt(connection, stage, kind, &range));
        let Some((state, message)) = tried.inspect_err(|fault| stage.refusals.note_fault(fault))? else {
            return Ok(());
        };

        if !stage.is_indexed.replace(true) {
            connection.execute(&format!("CREATE INDEX ON {0} (tiderace_number); ANALYZE {0}", stage.name))?;
        }

        let middle = range.start.midpoint(range.end);
        if middle > range.start {
            let mut halves = [range.start..middle, middle..range.end];
            if self.is_backward.get() {
                halves.reverse();
            }
            return halves.into_iter().try_for_each(|half| self.bisect(connection, stage, kind, half, is_last));
        }

        if !is_last && BLOCKED_STATES.contains(&state.as_str()) && self.blocked.get() < BLOCKED_MAX {
            self.blocked.update(|count| count + 1);
            return Ok(());
        }

        stage.refuse(connection, kind, range.start, state, message)
    }

    /// Applies some changes. A delete fails if it cascades to a row whose upsert is blocked, and perhaps to that row's children.
    fn attempt(&self, connection: &mut Connection, stage: &Stage<'_>, kind: Kind, range: &Range<u64>) -> PgResult<()> {
        let statement = stage.statement(kind, range);
        if kind == Kind::Upsert || !stage.cascades {
            return connection.execute(&statement);
        }

        let counts = self.stages.iter().filter_map(|stage| Some(format!("(SELECT count(*) FROM {})", stage.updates()?)));
        let count = format!("SELECT {}", counts.collect::<Vec<_>>().join(" + "));
        let before: u64 = connection.value(&count)?;
        connection.execute(&statement)?;
        if before == 0 || connection.value::<u64>(&count)? == before {
            return Ok(());
        }

        let message =
            format!("a delete from {} would cascade to a row whose update is blocked by a constraint", stage.target.table);

        // Raised by the server, so that it is handled like any other violation.
        let raise = format!("BEGIN RAISE foreign_key_violation USING MESSAGE = {}; END", literal(&message));
        connection.execute(&format!("DO {}", literal(&raise)))
    }

    /// Resolves updates that wait for each other, as when two rows swap a unique value. Returns whether it did.
    fn replace(&self, connection: &mut Connection) -> PgResult<bool> {
        for stage in self.stages.iter().filter(|stage| stage.may_replace) {
            let Some(updates) = stage.updates() else { continue };
            if connection.value::<u64>(&format!("SELECT count(*) FROM {updates}"))? < 2 {
                continue;
            }

            let Target { table, columns, key, .. } = &stage.target;
            let stored = attributes(connection, stage.oid)?.into_iter().filter(|attribute| !attribute.is_generated);
            let all = stored.map(|attribute| identifier(&attribute.name)).collect::<Vec<_>>();
            let key = key.join(", ");
            let values =
                list(all.iter().map(|name| format!("{}.{name}", if columns.contains(name) { "staged" } else { "gone" })));

            // The count makes the server finish deleting before it inserts.
            let statement = format!(
                "WITH staged AS (DELETE FROM {updates} RETURNING *), \
                   gone AS (DELETE FROM {table} WHERE ({key}) IN (SELECT {key} FROM staged) RETURNING *) \
                 INSERT INTO {table} ({}) OVERRIDING SYSTEM VALUE \
                 SELECT {values} FROM staged JOIN gone USING ({key}) WHERE (SELECT count(*) FROM gone) > 0",
                all.join(", ")
            );
            if try_part(connection, |connection| connection.execute(&statement))?.is_none() {
                return Ok(true);
            }
        }

        Ok(false)
    }
}

impl<'a> Stage<'a> {
    fn create(
        connection: &mut Connection,
        number: usize,
        sink: usize,
        refusals: &'a Handling,
        target: &Target,
    ) -> PgResult<Self> {
        let name = format!("pg_temp.tiderace_stage_{sink}_{number}");
        let table = &target.table;
        let columns = target.columns.join(", ");
        refusals.check_at_once(connection)?;
        connection.execute(&format!(
            "CREATE TEMPORARY TABLE {name} ON COMMIT DROP AS \
             SELECT 0::bigint AS tiderace_number, false AS tiderace_deletes, {columns} FROM {table} WITH NO DATA"
        ))?;

        let referrers = "SELECT FROM pg_constraint WHERE contype = 'f' AND confrelid = c.oid AND confdeltype <> 'a'";
        let facts = connection.rows(&format!(
            "SELECT oid, EXISTS ({referrers} AND confdeltype <> 'r'), \
               NOT (EXISTS ({referrers}) OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal) \
                 OR relhasrules OR relhassubclass OR relrowsecurity) AND relkind = 'r' AND has_table_privilege(oid, 'SELECT') \
                 AND has_table_privilege(oid, 'INSERT') AND has_table_privilege(oid, 'DELETE') \
             FROM pg_class c WHERE oid = {}::regclass",
            literal(table)
        ));

        let [oid, cascades, may_replace] = facts?.pop().ok_or_else(Fault::protocol)?;
        let oid = parsed(&oid)?;
        let cascades = cascades == "t";
        let may_replace = may_replace == "t";

        Ok(Self {
            sink,
            name,
            target: target.clone(),
            refusals,
            end: Cell::default(),
            refused: Refused::new(refusals.rule.policy).into(),
            is_indexed: Cell::default(),
            cascades,
            may_replace,
            oid,
        })
    }

    /// Removes all but the last change of each key.
    fn keep_last(&self, connection: &mut Connection) -> PgResult<()> {
        let name = &self.name;
        let key = self.target.key.join(", ");
        if key.is_empty() {
            return Ok(());
        }

        let remove_older = |key: &str, rows: &str| {
            format!(
                "DELETE FROM {name} WHERE ctid = ANY (ARRAY(SELECT tiderace_row FROM \
                   (SELECT ctid AS tiderace_row, row_number() OVER (PARTITION BY {key} ORDER BY tiderace_number DESC) AS age \
                    FROM {name} WHERE {rows}) s \
                 WHERE age > 1))"
            )
        };
        connection.execute(&remove_older(&self.target.exact_key(), "true"))?;
        if self.target.spelled.is_empty() { Ok(()) } else { connection.execute(&remove_older(&key, Kind::Upsert.filter())) }
    }

    fn count(&self, connection: &mut Connection, kind: Kind) -> PgResult<u64> {
        connection.value(&format!("SELECT count(*) FROM {} WHERE {}", self.name, kind.filter()))
    }

    /// The staged upserts of rows that exist, as what follows `FROM`; `None` without a key.
    fn updates(&self) -> Option<String> {
        let name = &self.name;
        let table = &self.target.table;
        let key = self.target.key.join(", ");
        (!key.is_empty()).then(|| format!("{name} WHERE NOT tiderace_deletes AND ({key}) IN (SELECT {key} FROM {table})"))
    }

    /// Moves these changes from the stage to the table.
    fn statement(&self, kind: Kind, Range { start, end }: &Range<u64>) -> String {
        let target = &self.target;
        let name = &self.name;
        let filter = kind.filter();
        let table = &target.table;
        let columns = target.columns.join(", ");
        let key = target.exact_key();
        let staged = format!(
            "WITH staged AS (DELETE FROM {name} WHERE {filter} AND tiderace_number >= {start} AND tiderace_number < {end} RETURNING *)"
        );
        match kind {
            Kind::Delete => format!("{staged} DELETE FROM {table} WHERE ({key}) IN (SELECT {key} FROM staged)"),
            Kind::Upsert => format!(
                "{staged} INSERT INTO {table} ({columns}) OVERRIDING SYSTEM VALUE SELECT {columns} FROM staged {}",
                target.on_conflict()
            ),
        }
    }

    /// Removes a change from the stage, and reports it according to the sink's policy.
    fn refuse(&self, connection: &mut Connection, kind: Kind, number: u64, state: String, message: String) -> PgResult<()> {
        let escaped = |column: &String| {
            let escapes = [(r"\\", r"\\\\"), (r"\t", r"\\t"), (r"\n", r"\\n"), (r"\r", r"\\r")];
            let text =
                escapes.iter().fold(format!("{column}::text"), |text, (from, to)| format!("replace({text}, E'{from}', E'{to}')"));
            format!(r"coalesce({text}, E'\\N')")
        };

        let values: String = connection.value(&format!(
            r"DELETE FROM {} WHERE tiderace_number = {number} RETURNING array_to_string(ARRAY[{}], E'\t')",
            self.name,
            list(self.target.columns.iter().map(|column| format!("{} COLLATE \"C\"", escaped(column))))
        ))?;

        let change = Change { origin: self.target.table.clone(), is_deletion: kind == Kind::Delete, values };
        let words = refusal(&state, &message);
        if !self.refusals.rule.policy.is_lenient() {
            self.refusals.rule.note_cause(&words, change.rejected(words.clone()));
            return Err(Fault::Refused { state, message });
        }

        let row = self.refusals.keep(connection, change, &words)?;
        Ok(self.refused.borrow_mut().add(row)?)
    }
}
