# `promtool test rules e2e/alerts.yaml`: alerts fire for existing jobs that need attention, and for no others.
rule_files: [../charts/tiderace/files/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a job that is being deleted isn't one that isn't ready
    interval: 1m
    input_series:
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="gone", type="Ready"}', values: "0x30"}
      - {series: 'tiderace_operator_job_phase{job_namespace="shop", job_name="gone", phase="Deleting"}', values: "1x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="sick", type="Ready"}', values: "0x30"}
      - {series: 'tiderace_operator_job_phase{job_namespace="shop", job_name="sick", phase="Starting"}', values: "1x30"}
    alert_rule_test:
      - eval_time: 20m
        alertname: TideraceJobNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job_namespace: shop, job_name: sick}
            exp_annotations:
              summary: "StreamingJob shop/sick has not been ready for ten minutes"
              description: The job is not in its desired state (running, suspended or finished).
              runbook: kubectl tiderace -n shop status sick
  - name: the autoscaler's alert is for a job that needs another size, whichever reason keeps it
    interval: 1m
    input_series:
      - {series: 'tiderace_operator_job_autoscale{job_namespace="shop", job_name="full", reason="NoGain"}', values: "1x10 stale"}
      - {series: 'tiderace_operator_job_autoscale{job_namespace="shop", job_name="full", reason="AtLimit"}', values: "_x11 1x20"}
      - {series: 'tiderace_operator_job_autoscale{job_namespace="shop", job_name="small", reason="Underused"}', values: "1x30"}
    promql_expr_test:
      - expr: count by (job_name) (ALERTS{alertname="TideraceAutoscalerLimited", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job_name="full"}', value: 1}]
  - name: an idle source does not lag; a slow or blocked one does
    interval: 1m
    input_series:
      - {series: 'tiderace_lag_seconds{namespace="shop", pod="quiet-0", kind="source"}', values: "1000+60x30"}
      - {series: 'tiderace_rows_in_total{namespace="shop", pod="quiet-0", source="s"}', values: "5x30"}
      - {series: 'tiderace_queue_bytes{namespace="shop", pod="quiet-0", core="0"}', values: "0x30"}
      - {series: 'tiderace_lag_seconds{namespace="shop", pod="slow-0", kind="source"}', values: "1000x30"}
      - {series: 'tiderace_rows_in_total{namespace="shop", pod="slow-0", source="s"}', values: "0+600x30"}
      - {series: 'tiderace_lag_seconds{namespace="shop", pod="stuck-0", kind="source"}', values: "1000x30"}
      - {series: 'tiderace_rows_in_total{namespace="shop", pod="stuck-0", source="s"}', values: "5x30"}
      - {series: 'tiderace_queue_bytes{namespace="shop", pod="stuck-0", core="0"}', values: "4096x30"}
    promql_expr_test:
      - expr: count by (pod) (ALERTS{alertname="TideraceJobLag", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{pod="slow-0"}', value: 1}, {labels: '{pod="stuck-0"}', value: 1}]
  - name: worker alerts fire for lasting trouble, and not for one restart, a long interval or a finished job
    interval: 1m
    input_series:
      - {series: 'tiderace_workers_missing{namespace="shop", pod="sick-0"}', values: "1x30"}
      - {series: 'tiderace_workers_missing{namespace="shop", pod="well-0"}', values: "0x18 1 1 0x10"}
      - {series: 'tiderace_raft_has_leader{namespace="shop", pod="sick-0"}', values: "0x30"}
      - {series: 'tiderace_raft_has_leader{namespace="shop", pod="well-0"}', values: "1x18 0 0 1x10"}
      - {series: 'tiderace_raft_leader_changes_total{namespace="shop", pod="sick-0"}', values: "0+1x30"}
      - {series: 'tiderace_raft_leader_changes_total{namespace="shop", pod="well-0"}', values: "1x15 2x15"}
      - {series: 'tiderace_runs_interrupted_total{namespace="shop", pod="sick-0"}', values: "0+1x30"}
      - {series: 'tiderace_runs_interrupted_total{namespace="shop", pod="well-0"}', values: "0x15 1x15"}
      - {series: 'tiderace_checkpoint_age_seconds{namespace="shop", pod="sick-0"}', values: "0+60x30"}
      - {series: 'tiderace_checkpoint_age_seconds{namespace="shop", pod="well-0"}', values: "0+60x30"}
      - {series: 'tiderace_checkpoint_interval_seconds{namespace="shop", pod="sick-0"}', values: "10x30"}
      - {series: 'tiderace_checkpoint_interval_seconds{namespace="shop", pod="well-0"}', values: "3600x30"}
      - {series: 'tiderace_checkpoints_failed_total{namespace="shop", pod="sick-0"}', values: "0+1x30"}
      - {series: 'tiderace_checkpoints_failed_total{namespace="shop", pod="well-0"}', values: "0x15 1x15"}
      - {series: 'tiderace_raft_has_leader{namespace="shop", pod="done-0"}', values: "0x30"}
      - {series: 'tiderace_job_state{namespace="shop", pod="done-0", state="Finished"}', values: "1x30"}
      - {series: 'tiderace_job_state{namespace="shop", pod="sick-0", state="Finished"}', values: "0x30"}
    promql_expr_test:
      - expr: count by (alertname, pod) (ALERTS{pod!="", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TideraceWorkerMissing", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceRaftNoLeader", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceRaftLeaderChanges", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceRunsInterrupted", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceCheckpointOverdue", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceCheckpointsFail", pod="sick-0"}', value: 1}
  - name: a worker that loads its state is not missing, and hides no other that is
    interval: 1m
    input_series:
      - {series: 'tiderace_workers_missing{namespace="shop", pod="my-job-0"}', values: "2x10"}
      - {series: 'tiderace_raft_has_leader{namespace="shop", pod="my-job-0"}', values: "0x10"}
      - {series: 'tiderace_standing_still{namespace="shop", pod="my-job-1"}', values: "1x10"}
      - {series: 'tiderace_standing_still{namespace="shop", pod="my-job-2"}', values: "1x10"}
      - {series: 'tiderace_workers_missing{namespace="shop", pod="lost-0"}', values: "2x10"}
      - {series: 'tiderace_raft_has_leader{namespace="shop", pod="lost-0"}', values: "0x10"}
      - {series: 'tiderace_standing_still{namespace="shop", pod="lost-1"}', values: "1x10"}
      - {series: 'tiderace_workers_missing{namespace="shop", pod="cut-0"}', values: "1x10"}
      - {series: 'tiderace_standing_still{namespace="shop", pod="cut-1"}', values: "1x10"}
      - {series: 'tiderace_workers{namespace="shop", pod="cut-1"}', values: "2x10"}
    promql_expr_test:
      - expr: count by (alertname, pod) (ALERTS{pod!="", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="TideraceWorkerMissing", pod="lost-0"}', value: 1}
          - {labels: '{alertname="TideraceRaftNoLeader", pod="lost-0"}', value: 1}
          - {labels: '{alertname="TideraceWorkerMissing", pod="cut-0"}', value: 1}
  - name: too few copies fire once for a job, and not during a repair, for one cut-off worker or for a finished job
    interval: 1m
    input_series:
      - {series: 'tiderace_copies{namespace="shop", pod="my-job-0"}', values: "1x30"}
      - {series: 'tiderace_copies{namespace="shop", pod="my-job-1"}', values: "1x30"}
      - {series: 'tiderace_copies_wanted{namespace="shop", pod="my-job-0"}', values: "2x30"}
      - {series: 'tiderace_copies_wanted{namespace="shop", pod="my-job-1"}', values: "2x30"}
      - {series: 'tiderace_copies{namespace="shop", pod="repairs-0"}', values: "2x15 1x6 2x8"}
      - {series: 'tiderace_copies_wanted{namespace="shop", pod="repairs-0"}', values: "2x30"}
      - {series: 'tiderace_copies{namespace="shop", pod="cut-0"}', values: "0x30"}
      - {series: 'tiderace_copies{namespace="shop", pod="cut-1"}', values: "2x30"}
      - {series: 'tiderace_copies_wanted{namespace="shop", pod="cut-0"}', values: "2x30"}
      - {series: 'tiderace_copies{namespace="shop", pod="done-0"}', values: "1x30"}
      - {series: 'tiderace_copies_wanted{namespace="shop", pod="done-0"}', values: "2x30"}
      - {series: 'tiderace_job_state{namespace="shop", pod="done-0", state="Finished"}', values: "1x30"}
    promql_expr_test:
      - expr: count by (job_name) (ALERTS{alertname="TideraceTooFewCopies", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job_name="my-job"}', value: 1}]
  - name: a failover that would not fit fires once for a job, and not for a moment or for a finished job
    interval: 1m
    input_series:
      - {series: 'tiderace_failover_at_risk{namespace="shop", pod="my-job-0", cause="volume"}', values: "1x30"}
      - {series: 'tiderace_failover_at_risk{namespace="shop", pod="my-job-1", cause="volume"}', values: "1x30"}
      - {series: 'tiderace_failover_at_risk{namespace="shop", pod="my-job-1", cause="memory"}', values: "0x30"}
      - {series: 'tiderace_failover_at_risk{namespace="shop", pod="brief-0", cause="volume"}', values: "0x15 1x6 0x8"}
      - {series: 'tiderace_failover_at_risk{namespace="shop", pod="done-0", cause="volume"}', values: "1x30"}
      - {series: 'tiderace_job_state{namespace="shop", pod="done-0", state="Finished"}', values: "1x30"}
    promql_expr_test:
      - expr: count by (job_name) (ALERTS{alertname="TideraceFailoverAtRisk", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job_name="my-job"}', value: 1}]
  - name: interrupted runs fire for a job that fails, and not for drains or for a job that is gone
    interval: 1m
    input_series:
      - {series: 'tiderace_runs_interrupted_total{namespace="shop", pod="my-job-0"}', values: "0+1x30"}
      - {series: 'tiderace_operator_job_restarts_total{job_namespace="shop", job_name="my-job"}', values: "0x10 1x20"}
      - {series: 'tiderace_operator_job_failures_total{job_namespace="shop", job_name="my-job"}', values: "0x10 1x20"}
      - {series: 'tiderace_runs_interrupted_total{namespace="shop", pod="drained-0"}', values: "0x5 2x5 4x5 6x15"}
      - {series: 'tiderace_operator_job_restarts_total{job_namespace="shop", job_name="drained"}', values: "0x5 1x5 2x5 3x15"}
      - {series: 'tiderace_operator_job_failures_total{job_namespace="shop", job_name="drained"}', values: "0x30"}
      - {series: 'tiderace_runs_interrupted_total{namespace="shop", pod="gone-0"}', values: "0+1x10 stale"}
    promql_expr_test:
      - expr: count by (pod) (ALERTS{alertname="TideraceRunsInterrupted", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{pod="my-job-0"}', value: 1}]
  - name: missing readers fire for a running job, and not while one is replaced or the job is suspended
    interval: 1m
    input_series:
      - {series: 'tiderace_operator_job_readers{job_namespace="shop", job_name="short", kind="desired"}', values: "2x30"}
      - {series: 'tiderace_operator_job_readers{job_namespace="shop", job_name="short", kind="ready"}', values: "0x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="short", type="Running"}', values: "1x30"}
      - {series: 'tiderace_operator_job_readers{job_namespace="shop", job_name="brief", kind="desired"}', values: "2x30"}
      - {series: 'tiderace_operator_job_readers{job_namespace="shop", job_name="brief", kind="ready"}', values: "2x15 1x6 2x8"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="brief", type="Running"}', values: "1x30"}
      - {series: 'tiderace_operator_job_readers{job_namespace="shop", job_name="off", kind="desired"}', values: "2x30"}
      - {series: 'tiderace_operator_job_readers{job_namespace="shop", job_name="off", kind="ready"}', values: "0x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="off", type="Running"}', values: "0x30"}
    promql_expr_test:
      - expr: count by (job_name) (ALERTS{alertname="TideraceReadersUnavailable", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job_name="short"}', value: 1}]
  - name: a failed rollout and lasting throttling fire
    interval: 1m
    input_series:
      - {series: 'tiderace_operator_job_rollout{job_namespace="shop", job_name="first", stage="Failed"}', values: "1x25"}
      - {series: 'tiderace_operator_job_rollout{job_namespace="shop", job_name="later", stage="Waiting"}', values: "1x25"}
      - {series: 'tiderace_throttled_seconds_total{namespace="shop", pod="starved-0"}', values: "0+30x25"}
      - {series: 'tiderace_throttled_seconds_total{namespace="shop", pod="fine-0"}', values: "0+3x25"}
    promql_expr_test:
      - expr: count by (job_name, pod) (ALERTS{alertname=~"TideraceRolloutHalted|TideraceWorkerThrottled", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{job_name="first"}', value: 1}, {labels: '{pod="starved-0"}', value: 1}]
  - name: a stalled job fires after a minute
    interval: 1m
    input_series:
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="broken", type="Stalled"}', values: "1x5"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="healthy", type="Stalled"}', values: "0x5"}
    promql_expr_test:
      - expr: count by (job_name) (ALERTS{alertname="TideraceJobStalled", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{job_name="broken"}', value: 1}
  - name: only an existing job keeps failing, and only a running one stands still
    interval: 1m
    input_series:
      - {series: 'tiderace_operator_job_failures_total{job_namespace="shop", job_name="gone"}', values: "0+1x10 stale"}
      - {series: 'tiderace_operator_job_phase{job_namespace="shop", job_name="gone", phase="Recovering"}', values: "1x10 stale"}
      - {series: 'tiderace_operator_job_failures_total{job_namespace="shop", job_name="sick"}', values: "0+1x30"}
      - {series: 'tiderace_operator_job_phase{job_namespace="shop", job_name="sick", phase="Recovering"}', values: "1x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="still", type="Running"}', values: "0x30"}
      - {series: 'tiderace_operator_job_phase{job_namespace="shop", job_name="still", phase="Running"}', values: "1x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="paused", type="Running"}', values: "0x30"}
      - {series: 'tiderace_operator_job_phase{job_namespace="shop", job_name="paused", phase="Suspended"}', values: "1x30"}
    promql_expr_test:
      - expr: count by (alertname, job_name) (ALERTS{job_name!="", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TideraceJobRestarts", job_name="sick"}', value: 1}
          - {labels: '{alertname="TideraceJobStandsStill", job_name="still"}', value: 1}
  - name: failing snapshots, dropped state and lasting warnings raise alerts
    interval: 1m
    input_series:
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="sick", type="SnapshotFailing"}', values: "1x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="sick", type="StateDropped"}', values: "1x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="sick", type="Warning"}', values: "1x30"}
      - {series: 'tiderace_operator_job_condition{job_namespace="shop", job_name="well", type="Warning"}', values: "_x17 1x12"}
    promql_expr_test:
      - expr: count by (alertname, job_name) (ALERTS{job_name!="", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TideraceSnapshotsFail", job_name="sick"}', value: 1}
          - {labels: '{alertname="TideraceStateDropped", job_name="sick"}', value: 1}
          - {labels: '{alertname="TideraceJobWarning", job_name="sick"}', value: 1}
  - name: connector alerts fire for lasting trouble, and not for a short outage or while catching up
    interval: 1m
    input_series:
      - {series: 'tiderace_connector_waiting{namespace="shop", pod="sick-0", node="orders"}', values: "1x30"}
      - {series: 'tiderace_connector_waiting{namespace="shop", pod="well-0", node="orders"}', values: "0x22 1x3 0x5"}
      - {series: 'tiderace_connector_behind_records{namespace="shop", pod="sick-0", node="orders"}', values: "20000+600x30"}
      - {series: 'tiderace_connector_behind_records{namespace="shop", pod="well-0", node="orders"}', values: "900000-600x30"}
      - {series: 'tiderace_watermark_held_seconds{namespace="shop", pod="sick-0", source="orders"}', values: "0+60x30"}
      - {series: 'tiderace_watermark_held_seconds{namespace="shop", pod="well-0", source="orders"}', values: "45x30"}
      - {series: 'tiderace_slot_retained_bytes{namespace="shop", pod="sick-0", source="orders"}', values: "9000000000x30"}
      - {series: 'tiderace_slot_retained_bytes{namespace="shop", pod="well-0", source="orders"}', values: "90000000x30"}
      - {series: 'tiderace_table_state{namespace="shop", pod="sick-0", table="orders", state="paused"}', values: "1x30"}
      - {series: 'tiderace_table_state{namespace="shop", pod="well-0", table="orders", state="loading"}', values: "1x30"}
    promql_expr_test:
      - expr: count by (alertname, pod) (ALERTS{pod!="", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="TideraceConnectorWaiting", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceBacklogGrows", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceWatermarkHeld", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceSlotRetainsWal", pod="sick-0"}', value: 1}
          - {labels: '{alertname="TideraceTablePaused", pod="sick-0"}', value: 1}
