//! Changes of a local job: it is stopped or killed, and started anew.

use std::sync::Arc;

use tiderace_runtime::runtime::restore::{self, StoredCheckpoint};

use super::{Changes, STUCK_US, Scenario, new_location};
use crate::deployment::Deployment;
use crate::local::programs::Launch;
use crate::local::supervisor::{LocalJob, Order};
use crate::machine::scheduler::unsimulated;
use crate::models::sinks;
use crate::script::Fault;
use crate::supervisor::Supervisor;
use crate::trace::{self, Promise};
use crate::workload;

impl Changes for Scenario<LocalJob> {
    fn change(&mut self, fault: Fault) {
        let is_savepoint = matches!(fault, Fault::Savepoint(_));
        if let Fault::Backlog(bytes) = fault {
            self.leave_unpublished_output(bytes);
        } else if !is_savepoint && self.percent < 100 && self.random.one_in(2) {
            self.leave_unpublished_output(0);
        } else if is_savepoint || self.random.one_in(2) {
            trace::count("stops");
            self.supervisor.stop();
            if !self.run_until(STUCK_US, LocalJob::has_stopped) {
                trace::fail(Promise::Termination, "the job doesn't stop".to_owned());
            }
        }

        self.supervisor.kill_all();
        match fault {
            Fault::RefusedStart => self.try_unfit_job(),
            Fault::Edit => self.edit(),
            Fault::Savepoint(_) => self.move_by_savepoint(),
            _ => {}
        }

        if let Fault::Rescale(layout) | Fault::Savepoint(layout) = fault {
            self.deployment.layout = layout;
        }
        self.launch();
    }
}

impl Scenario<LocalJob> {
    fn move_by_savepoint(&mut self) {
        let to = new_location("savepoint", self.has_bucket);
        self.supervisor.start(Order::Savepoint { from: self.deployment.location.clone(), to: to.clone() });
        if !self.run_until(STUCK_US, LocalJob::has_stopped) {
            trace::fail(Promise::Termination, "a savepoint doesn't complete".to_owned());
        }

        if self.supervisor.has_finished() {
            self.deployment.location = new_location("checkpoints", self.has_bucket);
            self.deployment.savepoint = Some(to);
        }
    }

    /// Starts a job that the checkpoint doesn't fit, if there is a checkpoint.
    fn try_unfit_job(&mut self) {
        let stored = unsimulated(|| StoredCheckpoint::open(&self.deployment.location)).ok().flatten();
        let Some((stored, sql)) = stored.zip(self.workload.unfit_sql()) else { return };

        let deployment = Deployment { sql, ..self.deployment.clone() };
        let order = match self.supervisor.launch.as_deref() {
            // The last job with another plan, as after a change of the planner. Only the cores can notice the difference.
            Some(Launch { planner, target, directory, record, .. })
                if target.volumes == stored.volumes() && !self.random.one_in(4) =>
            {
                unsimulated(|| restore::discard(target)).unwrap();
                Order::Run(Arc::new(Launch {
                    deployment,
                    planner: planner.clone(),
                    reopens_finished: false,
                    target: target.clone(),
                    directory: directory.clone(),
                    record: record.clone(),
                    _working: None,
                }))
            }
            _ => Order::Prepare(deployment),
        };

        let output = || (workload::output_files(), sinks::server().tables.clone());
        let before = output();
        self.supervisor.start(order);
        if !self.supervisor.run_until(STUCK_US, LocalJob::was_refused) {
            trace::fail(Promise::HarmlessRefusal, "a job that doesn't fit its checkpoint was not refused".to_owned());
        }

        trace::count("refused starts");
        self.supervisor.kill_all();
        if output() != before {
            trace::violation(Promise::HarmlessRefusal, "a refused start has changed the output".to_owned());
        }
    }
}
