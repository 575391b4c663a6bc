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
      - alert: TideraceJobRestarts
        expr: sum by (job_namespace, job_name) (increase(tiderace_operator_job_restarts_total[30m])) >= 3
        labels: {severity: warning}
        annotations:
          summary: "StreamingJob {{ $labels.job_namespace }}/{{ $labels.job_name }} keeps failing"
          description: "Its worker was restarted {{ $value | humanize }} times within half an hour."
          runbook: "kubectl tiderace -n {{ $labels.job_namespace }} status {{ $labels.job_name }} shows the last errors"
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
  - name: tiderace-workers
    rules:
      - alert: TideraceWorkerMissing
        expr: max by (namespace, pod) (tiderace_workers_missing) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} cannot reach another worker"
          description: A job needs all its workers, so it processes no rows until the missing one returns.
          runbook: The job's condition WorkerMissing names the worker; check its pod, its node and port 8444 between the pods.
      - alert: TideraceRaftNoLeader
        expr: >-
          max by (namespace, pod) (tiderace_raft_has_leader) == 0
          unless on (namespace, pod) tiderace_job_state{state=~"Finished|Stopped"} == 1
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
        expr: max by (namespace, pod) (increase(tiderace_runs_interrupted_total[30m])) >= 3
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
