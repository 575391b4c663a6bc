//! Transactions, savepoints and `SET`. As nothing is written, a rollback only restores settings and closes cursors.

use pgwire::messages::response::TransactionStatus;

use super::Session;
use super::extended::unknown_statement;
use super::portal::Lifetime;
use crate::error::{Error, Result};
use crate::limits::SAVEPOINTS_MAX;
use crate::settings::{ISOLATION, Settings};
use crate::sql::command::{Command, Control};

impl Session<'_> {
    pub(super) fn control(&mut self, control: &Control) -> Result<()> {
        let tag = tag(control, self.status);
        match control {
            Control::Begin(isolation) => self.begin(*isolation)?,
            Control::Commit if self.status != TransactionStatus::Error => self.end_transaction(),
            Control::Commit | Control::Rollback => self.roll_back(),
            Control::Savepoint(name) => self.add_savepoint(name)?,
            Control::Release(name) => self.savepoints.truncate(self.find_savepoint(name)?),
            Control::RollbackTo(name) => self.roll_back_to(self.find_savepoint(name)?),
            Control::Set { name, value, is_local } => self.set(name, value.as_deref(), *is_local)?,
            Control::Reset(Some(name)) => self.set(name, None, false)?,
            Control::Reset(None) => self.reset_all(),
            Control::Close(Some(name)) => drop(self.take_portal(name)?),
            Control::Close(None) => self.portals.clear(),
            Control::Deallocate(Some(name)) => drop(self.prepared.remove(name).ok_or_else(|| unknown_statement(name))?),
            Control::Deallocate(None) => self.prepared.clear(),
            Control::Nothing(_) => {}
            Control::DiscardAll => {
                self.reset_all();
                self.portals.clear();
                self.prepared.clear();
            }
        }

        self.complete(tag)
    }

    pub(super) fn check_not_failed(&self, command: &Command) -> Result<()> {
        let recovers =
            matches!(command, Command::Empty | Command::Control(Control::Commit | Control::Rollback | Control::RollbackTo(_)));
        if self.status == TransactionStatus::Error && !recovers {
            return Err(Error::request("25P02", "an earlier statement of the transaction has failed").hint("run ROLLBACK"));
        }
        Ok(())
    }

    pub(super) fn require_transaction(&self, what: &str) -> Result<()> {
        if self.status == TransactionStatus::Idle {
            return Err(Error::request("25P01", format!("{what} needs a transaction")).hint("run BEGIN first"));
        }
        Ok(())
    }

    pub(super) fn end_transaction(&mut self) {
        self.status = TransactionStatus::Idle;
        self.undo = None;
        self.savepoints.clear();
        self.portals.retain(|_, portal| portal.lifetime != Lifetime::Transaction);
        for portal in self.portals.values_mut() {
            portal.lifetime = Lifetime::Session;
        }
        self.reader.end_transaction();
    }

    pub(super) fn roll_back(&mut self) {
        if let Some(settings) = self.undo.take() {
            self.reader.catalog.settings = settings;
        }
        self.portals.retain(|_, portal| portal.lifetime == Lifetime::Session);
        self.end_transaction();
    }

    fn begin(&mut self, isolation: Option<&str>) -> Result<()> {
        let level = isolation.unwrap_or(self.settings().get(ISOLATION)).to_owned();
        self.set(ISOLATION, Some(&level), true)?;
        self.status = TransactionStatus::Transaction;
        Ok(())
    }

    fn add_savepoint(&mut self, name: &str) -> Result<()> {
        self.require_transaction("SAVEPOINT")?;
        if self.savepoints.len() == SAVEPOINTS_MAX {
            return Err(Error::limit(format!("the transaction already has {SAVEPOINTS_MAX} savepoints"), "RELEASE some"));
        }
        self.savepoints.push((name.to_owned(), self.settings().clone()));
        Ok(())
    }

    fn find_savepoint(&self, name: &str) -> Result<usize> {
        let index = self.savepoints.iter().rposition(|(known, _)| known == name);
        index.ok_or_else(|| Error::request("3B001", format!("savepoint '{name}' does not exist")))
    }

    fn roll_back_to(&mut self, savepoint: usize) {
        self.savepoints.truncate(savepoint + 1);
        self.reader.catalog.settings = self.savepoints[savepoint].1.clone();
        self.status = TransactionStatus::Transaction;
    }

    fn set(&mut self, name: &str, value: Option<&str>, is_local: bool) -> Result<()> {
        let (old, mut new) = (self.settings(), self.settings().clone());
        new.set(name, value.unwrap_or(self.initial.get(name)), is_local)?;

        let changes_snapshot = new.is_repeatable() != old.is_repeatable()
            || old.is_repeatable() && (new.read(), new.writes()) != (old.read(), old.writes());
        if self.reader.has_read && changes_snapshot {
            return Err(Error::request("25001", format!("{name} must be set before the transaction's first query")));
        }

        self.replace_settings(new);
        Ok(())
    }

    pub(super) fn apply_assignments(&mut self) -> Result<()> {
        std::mem::take(&mut self.reader.assignments)
            .iter()
            .try_for_each(|(name, value, is_local)| self.set(name, Some(value), *is_local))
    }

    fn reset_all(&mut self) {
        let mut settings = self.settings().clone();
        settings.reset(&self.initial);
        self.replace_settings(settings);
    }

    fn replace_settings(&mut self, settings: Settings) {
        self.has_set = true;
        self.undo.get_or_insert(std::mem::replace(&mut self.reader.catalog.settings, settings));
    }
}

/// Drivers read these, for example to clear their caches.
fn tag(control: &Control, status: TransactionStatus) -> &'static str {
    match control {
        Control::Begin(_) => "BEGIN",
        Control::Commit if status != TransactionStatus::Error => "COMMIT",
        Control::Commit | Control::Rollback | Control::RollbackTo(_) => "ROLLBACK",
        Control::Savepoint(_) => "SAVEPOINT",
        Control::Release(_) => "RELEASE",
        Control::Set { .. } => "SET",
        Control::Reset(_) => "RESET",
        Control::Close(Some(_)) => "CLOSE CURSOR",
        Control::Close(None) => "CLOSE CURSOR ALL",
        Control::Deallocate(Some(_)) => "DEALLOCATE",
        Control::Deallocate(None) => "DEALLOCATE ALL",
        Control::Nothing(tag) => tag,
        Control::DiscardAll => "DISCARD ALL",
    }
}
