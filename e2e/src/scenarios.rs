//! The scenarios. Each function gets its own namespace and returns an error if a check fails.

use crate::runner::{SCENARIO_MAX, Scenario};
use crate::wait::secs;

mod autoscale;
mod autoscaler;
mod changes;
mod chaos;
mod connectors;
mod databases;
mod failover;
mod faults;
mod helm;
mod kept;
mod life;
mod load;
mod neighbours;
mod node_pool;
mod observability;
mod obstacles;
mod owned;
mod plugin;
mod rollouts;
mod rules;
mod servers;
mod serving;
mod state;
mod storage;
mod tracing;
mod workers;

/// A scenario that can run concurrently with others.
macro_rules! shared {
    ($module:ident :: $function:ident) => {
        Scenario { name: stringify!($function), alone: false, limit: SCENARIO_MAX, run: |ns| Box::pin($module::$function(ns)) }
    };
}

/// A scenario that has the cluster to itself.
macro_rules! alone {
    ($module:ident :: $function:ident) => {
        Scenario { name: stringify!($function), alone: true, limit: SCENARIO_MAX, run: |ns| Box::pin($module::$function(ns)) }
    };
}

/// All scenarios, longest first, so that concurrent ones finish at about the same time.
pub const ALL: &[Scenario] = &[
    shared!(faults::failing_job_uses_up_its_restarts),
    shared!(observability::dashboards_and_alerts_match_the_metrics),
    shared!(state::edit_snapshot_and_restore),
    shared!(state::foreground_deletion_takes_a_snapshot),
    shared!(faults::missing_storage_class),
    shared!(faults::bad_image),
    shared!(kept::orphaned_job_is_adopted),
    shared!(kept::reverted_change_resumes),
    shared!(kept::checkpoints_off_and_on),
    shared!(kept::reapplied_job_runs),
    shared!(kept::foreign_labelled_objects_are_kept),
    shared!(kept::two_changes_within_a_second),
    shared!(kept::output_of_a_finished_job_stays),
    shared!(obstacles::volume_that_cannot_grow),
    shared!(obstacles::missing_kind_stops_nothing),
    shared!(obstacles::check_fits_where_the_worker_does),
    shared!(obstacles::accounts_of_jobs),
    shared!(obstacles::metrics_of_a_deleted_job_are_removed),
    shared!(life::example_writes_rows),
    shared!(life::suspend_and_resume),
    shared!(life::bounded_job_finishes),
    shared!(life::finished_job_is_deleted_after_its_ttl),
    shared!(life::deadline_ends_a_job),
    shared!(life::deleted_in_each_state),
    shared!(changes::changed_sql_replaces_the_worker),
    shared!(changes::bad_sql_leaves_the_old_running),
    shared!(changes::webhook_refuses_bad_sql),
    shared!(changes::unsupported_specs_are_refused),
    shared!(changes::other_managers),
    shared!(faults::killed_worker_comes_back),
    shared!(faults::exceptions_outlive_the_process),
    shared!(faults::deleted_pod_comes_back),
    shared!(faults::unschedulable_pod),
    shared!(faults::missing_secret),
    shared!(faults::template_that_breaks_the_security_standard),
    shared!(owned::deleted_objects_come_back),
    shared!(owned::changed_secret_and_statements),
    shared!(owned::objects_of_others_outlive_the_job),
    shared!(owned::template_of_the_stateful_set),
    shared!(plugin::plugin_commands),
    shared!(neighbours::seccomp_profile_of_the_node),
    shared!(neighbours::io_uring_by_seccomp_profile),
    shared!(helm::odd_values_are_refused),
    shared!(storage::volume_grows),
    shared!(storage::volume_outlives_the_job),
    shared!(rules::api_server_refuses_what_the_rules_refuse),
    alone!(life::ready_and_suspended_in_time),
    alone!(faults::state_fills_a_small_pod),
    alone!(workers::three_workers),
    alone!(serving::serving),
    alone!(connectors::topics_outboxes_and_slots),
    alone!(databases::copy_follows_tables_and_is_repaired),
    alone!(neighbours::monitoring_objects),
    alone!(neighbours::webhook_by_cert_manager),
    alone!(tracing::spans_reach_a_collector),
    alone!(chaos::operator_killed),
    alone!(chaos::api_server_killed),
    alone!(chaos::paused_operator_comes_back),
    alone!(chaos::deleted_while_the_operator_is_down),
    alone!(chaos::namespace_deleted),
    alone!(chaos::node_drained),
    alone!(chaos::node_killed),
    alone!(chaos::node_partitioned),
    alone!(workers::five_workers),
    alone!(workers::worker_cut_off),
    // Its volumes tie three pods to their nodes, which other scenarios could fill.
    Scenario { limit: secs(900), ..alone!(workers::state_lost) },
    alone!(autoscaler::autoscaler_rescales_with_state),
    Scenario { limit: secs(900), ..alone!(autoscale::job_grows_and_shrinks_with_its_load) },
    alone!(failover::lost_worker_fails_over),
    Scenario { limit: secs(900), ..alone!(failover::rescales_keep_the_pods) },
    Scenario { limit: secs(1200), ..alone!(failover::copies_outlive_a_lost_and_a_drained_node) },
    Scenario { limit: secs(1200), ..alone!(node_pool::every_node_is_replaced_and_one_more_is_lost) },
    alone!(serving::clients_follow_a_failover),
    alone!(serving::readers_answer_through_changes),
    alone!(failover::isolated_worker_fails_over),
    Scenario { limit: secs(1200), ..alone!(state::every_change_with_volumes) },
    Scenario { limit: secs(1200), ..alone!(state::every_change_with_s3) },
    alone!(state::snapshots_on_azure),
    Scenario { limit: secs(1200), ..alone!(rollouts::small_jobs_are_patched_a_few_at_a_time) },
    alone!(helm::upgrade_restarts_no_worker),
    alone!(helm::uninstalled_operator_leaves_jobs_running),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_make_namespaces() {
        for scenario in ALL {
            assert!(scenario.name.len() <= 59, "{} is too long for a namespace", scenario.name);
            assert_eq!(ALL.iter().filter(|s| s.name == scenario.name).count(), 1, "{} is there twice", scenario.name);
        }
    }
}
