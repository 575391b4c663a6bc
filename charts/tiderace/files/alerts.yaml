# The chart's alert rules, in Prometheus's rule file format. A test checks that the operator or the workers export every metric used here.
groups:
  - name: tiderace-operator
    rules:
      - alert: TideraceOperatorAbsent
        expr: absent(tiderace_operator_leader == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No Tiderace operator is the leader
          description: No operator has held the lease for two minutes. Jobs keep running, but changes to StreamingJobs are not applied.
          runbook: "kubectl get lease,pods -A -l app.kubernetes.io/name=tiderace; then check the operator's log"
      - alert: TideraceOperatorReconcileErrors
        expr: sum by (kind, reason) (rate(tiderace_operator_reconcile_errors_total[10m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The operator fails to reconcile ({{ $labels.reason }})
          description: "Reconciling {{ $labels.kind }} has failed {{ $value | humanize }} times a second for ten minutes."
          runbook: The operator's log names the objects and the errors.
  - name: tiderace-jobs
    rules:
      - alert: TideraceJobStalled
        expr: max by (job_namespace, job_name) (tiderace_operator_job_condition{type="Stalled"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} is stalled"
          description: The job's Stalled condition is True; it needs intervention.
          runbook: "kubectl -n {{ $labels.job_namespace }} describe streamingjob {{ $labels.job_name }}: the condition's message says what to do"
      - alert: TideraceJobNotReady
        # A deletion that hangs is Stalled.
        expr: >-
          max by (job_namespace, job_name) (tiderace_operator_job_condition{type="Ready"}) == 0
          unless max by (job_namespace, job_name) (tiderace_operator_job_phase{phase="Deleting"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} has not been ready for ten minutes"
          description: The job is not in its desired state (running, suspended or finished).
          runbook: "kubectl tiderace -n {{ $labels.job_namespace }} status {{ $labels.job_name }}"
      - alert: TideraceJobStandsStill
        expr: >-
          max by (job_namespace, job_name) (tiderace_operator_job_condition{type="Running"}) == 0
          and on (job_namespace, job_name) tiderace_operator_job_phase{phase="Running"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No rows flow in StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }}"
          description: Its workers are up, but all sources wait for their servers, or a sink blocks.
          runbook: "kubectl -n {{ $labels.job_namespace }} describe streamingjob {{ $labels.job_name }}: the condition Running says why"
      - alert: TideraceJobRestarts
        # The range still has samples of a job that was deleted since.
        expr: >-
          sum by (job_namespace, job_name) (increase(tiderace_operator_job_failures_total[30m])) >= 3
          and on (job_namespace, job_name) tiderace_operator_job_phase
        labels: {severity: warning}
        annotations:
          summary: "StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} keeps failing"
          description: "Its worker failed {{ $value | humanize }} times within half an hour."
          runbook: "kubectl tiderace -n {{ $labels.job_namespace }} status {{ $labels.job_name }} shows the last errors"
      - alert: TideraceSnapshotsFail
        expr: max by (job_namespace, job_name) (tiderace_operator_job_condition{type="SnapshotFailing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Snapshots of StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} fail"
          description: Its newest automatic snapshot has failed, a scheduled one is overdue, or their StorageClass is missing.
          runbook: "kubectl -n {{ $labels.job_namespace }} describe streamingjob {{ $labels.job_name }}: the condition SnapshotFailing says why"
      - alert: TideraceStateDropped
        expr: max by (job_namespace, job_name) (tiderace_operator_job_condition{type="StateDropped"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "A change of StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} dropped state"
          description: Its results may lack earlier rows, and its output may repeat.
          runbook: The job's condition StateDropped says how to get the state back; to accept the loss, set spec.upgrade.allowDroppedState.
      - alert: TideraceJobWarning
        expr: max by (job_namespace, job_name) (tiderace_operator_job_condition{type="Warning"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} has a warning"
          description: The job has a problem that doesn't stop it yet, such as a volume that is lost or being deleted.
          runbook: "kubectl -n {{ $labels.job_namespace }} describe streamingjob {{ $labels.job_name }}: the condition Warning says what to do"
      - alert: TideraceRolloutHalted
        expr: max by (job_namespace, job_name) (tiderace_operator_job_rollout{stage="Failed"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A rollout has failed at StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }}"
          description: "No further job gets that change."
          runbook: "kubectl tiderace rollout --all-namespaces says why, and how to go on"
      - alert: TideraceReadersUnavailable
        # A new reader cannot become ready while its job stands still.
        expr: >-
          max by (job_namespace, job_name) (tiderace_operator_job_readers{kind="ready"})
          < max by (job_namespace, job_name) (tiderace_operator_job_readers{kind="desired"})
          and max by (job_namespace, job_name) (tiderace_operator_job_condition{type="Running"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} has too few readers"
          description: "Only {{ $value }} of its readers are ready, fewer than spec.serving.replicas asks for."
          runbook: "kubectl -n {{ $labels.job_namespace }} describe streamingjob {{ $labels.job_name }}: the condition Warning says why"
      - alert: TideraceAutoscalerLimited
        expr: >-
          max by (job_namespace, job_name)
          (tiderace_operator_job_autoscale{reason=~"AtLimit|Throttled|SinkLimited|SourceLimited|NoGain|BackingOff|StateTooLarge|Unsupported"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The autoscaler cannot give StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} the size it needs"
          description: The job has its most workers, more would not help, or it cannot be rescaled.
          runbook: "kubectl tiderace -n {{ $labels.job_namespace }} status {{ $labels.job_name }}: the line Autoscale says why"
      - alert: TideraceJobLag
        # An idle source is not behind, so this requires rows to be arriving or queued.
        expr: >-
          max by (namespace, pod) (tiderace_lag_seconds{kind="source"}) > 300
          and (sum by (namespace, pod) (rate(tiderace_rows_in_total[5m])) > 0 or sum by (namespace, pod) (tiderace_queue_bytes) > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} is five minutes behind"
          description: "A source of the worker reads rows that are {{ $value | humanizeDuration }} old by their event time."
          runbook: "kubectl tiderace top shows whether its cores are busy; add cores, or check the source"
      - alert: TideraceJobDropsRows
        expr: sum by (namespace, pod, node, cause) (rate(tiderace_rows_dropped_total[10m])) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} drops rows ({{ $labels.cause }})"
          description: "Node {{ $labels.node }} drops {{ $value | humanize }} rows per second (cause: {{ $labels.cause }})."
          runbook: "For an error code, run: tiderace error {{ $labels.cause }}. LATE DATA TO and on_error = dead_letter keep such rows."
      - alert: TideraceWorkerStateNearBudget
        expr: max by (namespace, pod, core) (tiderace_state_bytes / tiderace_state_budget_bytes) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} is nearly out of memory for state"
          description: "Core {{ $labels.core }} uses {{ $value | humanizePercentage }} of its state budget; at the limit the job fails with TR-2009."
          runbook: Raise spec.resources.memory, or bound the state (tiderace explain shows which nodes hold it).
  - name: tiderace-connectors
    rules:
      - alert: TideraceConnectorWaiting
        expr: max by (namespace, pod, node) (tiderace_connector_waiting) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.namespace }}/{{ $labels.pod }} waits for its server"
          description: The server has been unreachable, or has refused the login, for five minutes.
          runbook: The job's condition ConnectorWaiting has the error; check the server, the network and the job's Secrets.
      - alert: TideraceWorkerThrottled
        expr: max by (namespace, pod) (rate(tiderace_throttled_seconds_total[5m])) > 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} gets too little CPU time"
          description: "It had work but no CPU for {{ $value | humanizePercentage }} of the time, as other pods on its node take it."
          runbook: "raise spec.resources.cpuRequest"
      - alert: TideraceBacklogGrows
        # A job that is catching up has a large backlog too, but a shrinking one.
        expr: >-
          max by (namespace, pod, node) (tiderace_connector_behind_records) > 10000
          and max by (namespace, pod, node) (deriv(tiderace_connector_behind_records[10m])) >= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.namespace }}/{{ $labels.pod }} does not keep up"
          description: "It is {{ $value | humanize }} records behind, and has not gained for 15 minutes."
          runbook: "kubectl tiderace top shows whether its cores are busy; add cores or workers, or check the sinks"
      - alert: TideraceWatermarkHeld
        expr: max by (namespace, pod, source) (tiderace_watermark_held_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "Source {{ $labels.source }} of {{ $labels.namespace }}/{{ $labels.pod }} keeps windows open"
          description: "One of its partitions or files has had no rows for {{ $value | humanizeDuration }}."
          runbook: The job's condition WatermarkHeld names it; set table.exec.source.idle-timeout if it may be idle.
      - alert: TideraceSlotRetainsWal
        expr: max by (namespace, pod, source) (tiderace_slot_retained_bytes) > 8 * 2^30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The replication slot of {{ $labels.namespace }}/{{ $labels.pod }} retains much WAL"
          description: "Source {{ $labels.source }} makes PostgreSQL keep {{ $value | humanize1024 }}B, which can fill its disk."
          runbook: A slot advances with each checkpoint; check that the job keeps up and completes them.
      - alert: TideraceTablePaused
        expr: max by (namespace, pod, table) (tiderace_table_state{state="paused"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Table {{ $labels.table }} of {{ $labels.namespace }}/{{ $labels.pod }} is not being copied"
          description: Its target gets no changes, while the job copies the other tables.
          runbook: The job's condition Warning and its log have the reason and what to do.
  - name: tiderace-workers
    rules:
      - alert: TideraceWorkerMissing
        # A worker joins the others, and exports tiderace_workers, only when it has loaded its state. Until then it isn't missing.
        expr: >-
          max by (namespace, pod) (tiderace_workers_missing) > 0
          unless on (namespace, pod) (
          label_replace(tiderace_workers_missing, "set", "$1", "pod", "(.*)-[0-9]+") <= on (namespace, set) group_left ()
          count by (namespace, set) (label_replace(
          tiderace_standing_still == 1 unless on (namespace, pod) tiderace_workers, "set", "$1", "pod", "(.*)-[0-9]+")))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} cannot reach another worker"
          description: The job processes no rows until the missing worker returns, unless another takes over, from S3 or from a copy.
          runbook: The job's condition WorkerMissing names the worker; check its pod, its node and port 8444 between the pods.
      - alert: TideraceTooFewCopies
        # One alert for each job, by its best-informed worker: one that is cut off sees too few.
        expr: >-
          max by (namespace, job_name) (label_replace(tiderace_copies, "job_name", "$1", "pod", "(.*)-[0-9]+"))
          < max by (namespace, job_name) (label_replace(tiderace_copies_wanted, "job_name", "$1", "pod", "(.*)-[0-9]+")
          unless on (namespace, pod) tiderace_job_state{state=~"Finished|Stopped"} == 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.job_name }} has too few copies of its state"
          description: "A worker's state is on only {{ $value }} volume(s), fewer than spec.storage.copies asks for."
          runbook: The job's condition UnderReplicated names the worker; check for missing workers and full volumes.
      - alert: TideraceFailoverAtRisk
        expr: >-
          max by (namespace, job_name, cause) (label_replace(tiderace_failover_at_risk, "job_name", "$1", "pod", "(.*)-[0-9]+")
          unless on (namespace, pod) tiderace_job_state{state=~"Finished|Stopped"} == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.job_name }} lacks the resources to lose a worker"
          description: "After the loss of a worker, the job would wait for it or keep too few copies (cause: {{ $labels.cause }})."
          runbook: The job's condition FailoverAtRisk names the worker; add memory or workers, or enlarge the volumes.
      - alert: TideraceRaftNoLeader
        # As above, it is quiet while all absent workers are loading their state.
        expr: >-
          max by (namespace, pod) (tiderace_raft_has_leader) == 0
          unless on (namespace, pod) tiderace_job_state{state=~"Finished|Stopped"} == 1
          unless on (namespace, pod) (
          label_replace(tiderace_workers_missing, "set", "$1", "pod", "(.*)-[0-9]+") <= on (namespace, set) group_left ()
          count by (namespace, set) (label_replace(
          tiderace_standing_still == 1 unless on (namespace, pod) tiderace_workers, "set", "$1", "pod", "(.*)-[0-9]+")))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} has no Raft leader"
          description: Without a majority of its voters a job completes no checkpoint and publishes no exactly-once output.
          runbook: "kubectl tiderace status JOB shows which workers are missing"
      - alert: TideraceRaftLeaderChanges
        expr: max by (namespace, pod) (increase(tiderace_raft_leader_changes_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} keeps seeing new Raft leaders"
          description: "The leader changed {{ $value | humanize }} times in 15 minutes."
          runbook: Look for a slow volume, a throttled CPU or packet loss between the workers.
      - alert: TideraceRunsInterrupted
        # The range still has samples of pods that are gone. A restart that is no failure is a replaced pod, as in a drain, and
        # explains the runs that end until its successor is back.
        expr: >-
          max by (namespace, pod) (
          label_replace(increase(tiderace_runs_interrupted_total[30m]) >= 3 and tiderace_runs_interrupted_total,
          "job_name", "$1", "pod", "(.*)-[0-9]+")
          unless on (namespace, job_name) label_replace(
          increase(tiderace_operator_job_restarts_total[45m]) - increase(tiderace_operator_job_failures_total[45m]) > 0.5,
          "namespace", "$1", "job_namespace", "(.*)"))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} keeps losing its peers"
          description: "A broken connection or a failed peer sent the job back to its checkpoint {{ $value | humanize }} times in half an hour."
          runbook: "kubectl tiderace logs JOB shows why each run ended"
      - alert: TideraceCheckpointOverdue
        expr: >-
          tiderace_checkpoint_age_seconds > 300
          and on (namespace, pod) tiderace_checkpoint_age_seconds > 5 * tiderace_checkpoint_interval_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} completes no checkpoints"
          description: "The last one is {{ $value | humanizeDuration }} old. Exactly-once output waits for the next."
          runbook: "kubectl tiderace status JOB shows missing workers and sinks that wait; also check the volume's space and speed"
      - alert: TideraceCheckpointsFail
        expr: max by (namespace, pod) (increase(tiderace_checkpoints_failed_total[15m])) >= 2
        labels: {severity: warning}
        annotations:
          summary: "Checkpoints of {{ $labels.namespace }}/{{ $labels.pod }} fail"
          description: "{{ $value | humanize }} checkpoints failed in 15 minutes."
          runbook: "kubectl tiderace logs JOB shows the errors"
