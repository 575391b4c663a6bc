//! What a host knows of `spec.serving`.

use std::sync::Arc;

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::Job;
use tiderace_runner::RunEnd;

use super::{Clients, Host, lock};
use crate::serving::Server;

impl Host {
    pub fn set_clients(&self, clients: Arc<Clients>) {
        self.clients.get_or_init(|| clients);
    }

    pub fn clients(&self) -> Option<&Arc<Clients>> {
        self.clients.get()
    }

    /// Only the process that runs worker 0 has one.
    pub fn server(&self) -> Option<Arc<Server>> {
        self.clients()?.server()
    }

    /// Ends the run of worker 0 if its views need a new one.
    pub(super) fn end_for_views(&self, worker: usize, job: &Job) -> Option<RunEnd> {
        let reason = self.server().filter(|_| worker == 0)?.restart_reason(job)?;
        (!self.is_asked_to_stop()).then(|| RunEnd::Interrupted(reason.to_owned()))
    }

    /// Shows the console why earlier processes have failed. The stored messages may quote a row, so it gets the code's title.
    pub(super) fn show_earlier_failures(&self) {
        let Some(server) = self.server() else { return };
        for failure in self.exceptions(i64::MIN).exceptions.into_iter().filter(|one| one.operator.is_none()) {
            let Some(code) = Code::ALL.iter().copied().find(|code| code.to_string() == failure.problem.code) else { continue };
            let message = format!("{}, before worker 0 restarted; `kubectl logs --previous` has the details", code.title());
            server.record_failure(failure.at_ms, &Diagnostic { code, message, hint: failure.problem.hint, span: None });
        }
    }

    /// Sets the messages of the condition `ViewNotServed`.
    pub fn set_unserved_views(&self, messages: Vec<String>) {
        lock(&self.facts).notices.unserved_views = messages;
    }
}
