//! The rules for sinks. A sink has no state of its own, but its target holds the rows that later retractions must match.

use super::Verdict;
use super::backfill::History;
use super::compare::{Comparison, Decision, SECOND_JOB};
use super::descriptor::CONNECTOR;
use super::outline::{Entry, Outline};
use super::sources::{changed_options, edit_rules};
use super::targets::Writer;
use super::term::widens;

const NEW_TABLE: &str = "write the new result to another table, or resume with the old SQL and run the new SQL as a second job with its own checkpoint directory and sinks";
const PUBLISH_FIRST: &str = "resume with the old SQL and stop the job, so that it publishes its output; then make the edit";

pub(super) fn unpublished(change: &str) -> Decision {
    Decision::refuse(format!("{change}, but the checkpoint has output for it that is not published yet"), PUBLISH_FIRST)
}

pub(super) fn retracts(sink: &Entry) -> bool {
    sink.descriptor.inputs[0].retracts
}

pub(super) fn is_upserted(sink: &Entry) -> bool {
    sink.descriptor.parameter("mode") == Some("upsert")
}

fn is_bare_query(sink: &Entry) -> bool {
    sink.descriptor.parameter(CONNECTOR) == Some("result")
}

/// The names and types of a sink node's columns.
fn columns<'o>(outline: &Outline<'o>, sink: &Entry) -> Vec<(&'o String, &'o arrow::datatypes::DataType)> {
    outline.node(sink.node).schema.fields().iter().map(|field| (field.name(), field.data_type())).collect()
}

fn key_names<'o>(outline: &Outline<'o>, sink: &Entry) -> Vec<&'o String> {
    let mut names: Vec<_> = sink.descriptor.keys[0].iter().map(|at| outline.node(sink.node).schema.field(*at).name()).collect();
    names.sort();
    names
}

impl Comparison<'_> {
    /// Decides on all nodes that write `table`.
    pub(super) fn sinks(&mut self, table: &str, writer: Writer<'_>) {
        let (old, new) = (self.old, self.new);
        let predecessor = if let Writer::Table(name) = writer { Some(name) } else { None };
        let sinks: Vec<&Entry> = new.sinks_of(table).collect();
        let mut left: Vec<&Entry> = predecessor.into_iter().flat_map(|name| old.sinks_of(name)).collect();
        let changed = predecessor.map(|name| changed_options(old.job, name, new.job, table)).unwrap_or_default();
        let format = changed.iter().find(|key| key.ends_with("format"));
        let has_moved = predecessor != Some(table) && old.sinks_of(table).next().is_some();

        // Unpublished output is stored under the table's name, with the spelling of its target.
        if predecessor != Some(table) || changed.iter().any(|key| edit_rules(new.job, table).is_location(key)) {
            let is_waiting = old.sinks_of(table).chain(left.iter().copied()).any(|before| self.is_unpublished(before));
            if is_waiting {
                for sink in sinks {
                    self.decide(sink, unpublished("the table has another name or location"));
                }
                return;
            }
        }

        if sinks.iter().any(|sink| self.resync.contains(sink.node)) {
            for sink in sinks {
                let decision = self.resynchronized(sink);
                self.decide(sink, decision);
            }
            return;
        }

        if sinks.iter().any(|sink| self.remedies.replay.contains(sink.node)) {
            for sink in sinks {
                let decision = self.replayed(sink);
                self.decide(sink, decision);
            }
            return;
        }

        if let Some(before) = left.first().filter(|_| self.stored.ended.contains(table)) {
            let decision = Decision::of(before.node, Verdict::Forward, "its source is gone, and it keeps its rows");
            for sink in sinks {
                self.decide(sink, decision.clone());
            }
            return;
        }

        let tests: [fn(&Entry, &Entry) -> bool; 4] = [
            |new, old| new.text == old.text,
            |new, old| new.uid.is_some() && new.uid == old.uid,
            |new, old| new.upstream == old.upstream,
            |new, old| new.upstream[0].is_empty() == old.upstream[0].is_empty(),
        ];

        let mut partners: Vec<Option<&Entry>> = vec![None; sinks.len()];
        for test in tests {
            for (sink, partner) in sinks.iter().zip(&mut partners).filter(|(_, partner)| partner.is_none()) {
                // Whoever reads a bare query starts again with its new columns.
                let fits =
                    |before: &&Entry| test(sink, before) && (!is_bare_query(sink) || columns(old, before) == columns(new, sink));
                *partner = left.iter().position(fits).map(|at| left.remove(at));
            }
        }

        let mut decisions: Vec<Decision> = Vec::new();
        for (sink, partner) in sinks.iter().zip(partners) {
            let mut decision = match partner {
                Some(before) => self.existing_sink(sink, before),
                None => self.new_sink(sink, if has_moved { "the table has another location" } else { "it is new" }),
            };
            if writer == Writer::Former && !matches!(decision.verdict, Verdict::Forward | Verdict::Refuse) {
                let reason =
                    "but the job has written to its target before, and that still has the old rows unless you have emptied it";
                decision.add(Verdict::Partial, reason);
            }

            if let Some(key) = format.filter(|_| decision.from.is_some()) {
                decision.add(
                    Verdict::Forward,
                    &format!("option '{key}' has changed, which applies to rows that are written from now on"),
                );
            }

            decisions.push(decision);
        }

        // The rows of a removed statement are still in the target.
        let heir = sinks.iter().position(|sink| retracts(sink));
        for before in left.into_iter().filter(|before| retracts(before) && !is_bare_query(before)) {
            let decision = &mut decisions[heir.unwrap_or(0)];
            match heir.map(|at| self.retract(sinks[at], before)) {
                Some(Ok(())) => {
                    decision.add(Verdict::Rebuild, "the rows of a removed statement are retracted");
                    decision.replays = true;
                }
                Some(Err(_)) | None => decision.add(Verdict::Partial, "the rows of a removed statement stay in the table"),
            }
        }

        for (sink, decision) in sinks.into_iter().zip(decisions) {
            self.decide(sink, decision);
        }
    }

    fn new_sink(&mut self, sink: &Entry, why: &str) -> Decision {
        let input = &sink.descriptor.inputs[0];
        let rebuilt =
            Decision { replays: true, ..Decision::empty(Verdict::Rebuild, format!("{why}, and first gets the current rows")) };
        match self.history(input) {
            History::Ahead if self.inputs_of(sink).any(|(_, input)| input.replays) => rebuilt,
            History::Ahead => Decision::empty(Verdict::New, why),
            _ if !input.retracts => {
                Decision::empty(Verdict::Forward, format!("{why}, and gets the rows from now on")).lacking_rows()
            }
            History::Stored => {
                self.insert(sink.node, 0);
                rebuilt
            }
            History::Gone => Decision::refuse(
                format!("{why}; it would get deletes of rows that it never had, as no state lists the current rows of its input"),
                SECOND_JOB,
            )
            .lacking_rows(),
        }
    }

    fn existing_sink(&mut self, sink: &Entry, before: &Entry) -> Decision {
        let was = &before.descriptor.inputs[0];
        let is = &sink.descriptor.inputs[0];
        let old_columns = columns(self.old, before);
        let new_columns = columns(self.new, sink);
        let is_unchanged = |at: usize| {
            let (name, kind) = new_columns[at];
            let from = old_columns.iter().position(|(old, old_kind)| *old == name && widens(old_kind, kind));
            from.is_some_and(|from| was.columns[from].term == is.columns[at].term)
        };

        let is_restarted = self.restarted_origin(is).is_some();
        let has_same_rows = was.rows() == is.rows() && !is_restarted;
        let has_same_values = has_same_rows && (0..new_columns.len()).all(is_unchanged);

        let mut decision = Decision::unchanged(before.node);
        match (was.retracts, is.retracts) {
            (false, false) if is_restarted => {
                decision.add(Verdict::Partial, "its input is rebuilt, so earlier rows are written again")
            }
            (false, false) if has_same_values && old_columns == new_columns => {}
            (false, false) => {
                decision.add(Verdict::Forward, "its rows have changed, and those that were written stay as they are");
                decision.lacks_rows = true;
            }
            (true, false) => {
                decision.add(Verdict::Partial, "its rows are now final, so those that were written can no longer be retracted")
            }
            (false, true) => {
                decision = self.new_sink(sink, "its rows can now be retracted");
                if decision.verdict != Verdict::Refuse {
                    decision.add(Verdict::Partial, "the rows that were written stay in the table");
                    decision.from = Some(before.node);
                }
            }
            (true, true) => {
                if (is_upserted(sink) || is_upserted(before)) && key_names(self.old, before) != key_names(self.new, sink) {
                    return Decision::refuse(
                        "its key has changed, so updates would not find the rows that were written",
                        NEW_TABLE,
                    );
                }

                if has_same_values {
                    if old_columns != new_columns {
                        decision.add(Verdict::Convert, "columns were removed, moved or widened");
                    }
                    return decision;
                }

                let has_same_keys = has_same_rows && sink.descriptor.keys[0].iter().all(|at| is_unchanged(*at));
                return self.replace_rows(sink, before, has_same_keys);
            }
        }

        decision
    }

    /// Retracts the rows that the old plan has written, and writes those of the new one.
    fn replace_rows(&mut self, sink: &Entry, before: &Entry, has_same_keys: bool) -> Decision {
        let history = self.history(&sink.descriptor.inputs[0]);
        let retracted = match history {
            History::Gone => Err("no state lists the current rows of its input".to_owned()),
            History::Ahead | History::Stored => self.retract(sink, before),
        };
        let decision = match retracted {
            Ok(()) => {
                if history == History::Stored {
                    self.insert(sink.node, 0);
                }
                let reason = "its rows have changed, so those that were written are retracted and replaced";
                return Decision { replays: true, ..Decision::of(before.node, Verdict::Rebuild, reason) };
            }
            Err(_) if has_same_keys && is_upserted(sink) => {
                let reason = "its columns have changed, which reaches a key with its next update, or with `tiderace resync`";
                Decision::of(before.node, Verdict::Forward, reason)
            }
            Err(why) if history == History::Ahead => {
                Decision::of(before.node, Verdict::Partial, format!("the rows that were written stay in the table, as {why}"))
            }
            Err(why) => Decision::refuse(
                format!("its rows have changed, so later deletes would not match those that were written, and {why}"),
                if history == History::Stored { NEW_TABLE } else { SECOND_JOB },
            ),
        };
        decision.lacking_rows()
    }
}
