# Images. A digest takes precedence over a tag; an empty tag means the chart's appVersion.
image:
  repository: ghcr.io/tiderace/tiderace-operator
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
# Default image for jobs that do not set spec.image.
workerImage:
  repository: ghcr.io/tiderace/tiderace
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
# Pull secrets for the operator and planner pods. For jobs, see jobs.imagePullSecrets.
imagePullSecrets: []

# Set to amd64 or arm64 if both images exist for only that architecture; their pods then run only on such nodes.
architecture: ""

# Upgrade mode of jobs that do not set spec.upgrade.mode. With Savepoint or LastState, a change that would drop state waits for
# consent. If empty, state is kept whenever it fits, and otherwise the job starts empty and says so.
defaultUpgradeMode: ""

# Settings for all jobs.
jobs:
  # Values for the fields that a job leaves out: resources, template, seccomp, monitoring and restartPolicy. For example
  # {resources: {cpuRequest: 100m, memory: 256Mi}}. A running job gets new ones with its next edit, or by a rollout.
  defaults: {}
  # The same by namespace, such as {ads: {resources: {memory: 1Gi}}}. They take precedence.
  namespaceDefaults: {}
  rollout:
    # How many jobs at a time get a new workerImage, new defaults or changed includes. With 0 there are no rollouts.
    maxConcurrent: 0
    # Begin with no further job.
    paused: false
  # Labels of jobs that their metrics in the operator and their alerts get, such as [team].
  metricLabels: []
  # Allow job pods to violate the "restricted" Pod Security Standard if their namespace permits it: host paths, host network,
  # privileged containers, other users. Anyone who can create a StreamingJob can then use these.
  allowPrivilegedPods: false
  # Default pull secrets for jobs. The Secrets must exist in each job's namespace.
  imagePullSecrets: []
  # Labels for the jobs' PodMonitors. kube-prometheus-stack selects only those with its release label, such as {release: prometheus}.
  podMonitorLabels: {}
  # Set if nodes are added on demand. Otherwise a change waits until the existing nodes have room for all its workers.
  nodeAutoscaler: false

# One replica is the leader; another takes over within 15 s (about 2 s after a graceful shutdown).
replicas: 2

# Namespaces to watch. If empty, all are watched with a ClusterRole; otherwise each gets a Role, and nothing is cluster-wide.
watchNamespaces: []

serviceAccount:
  create: true
  name: ""
  annotations: {}
rbac:
  create: true
  # Aggregate StreamingJob permissions into the default roles: read for view, write for edit and admin. Cluster-wide mode only.
  aggregate: true

# No CPU limit: a throttled operator can lose its Lease.
resources:
  requests: {cpu: 50m, memory: 64Mi, ephemeral-storage: 32Mi}
  limits: {memory: 256Mi, ephemeral-storage: 256Mi}

logFormat: json
# Log filter in RUST_LOG syntax: "info", "tiderace_operator=debug".
logLevel: info
# Extra environment variables for the operator.
env: []

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

podDisruptionBudget:
  enabled: true

# Reports SQL errors at `kubectl apply`, with line and column. If the webhook or its planner is unavailable, the job is admitted
# and the errors appear in its status. Needs a ValidatingWebhookConfiguration, which is cluster-wide.
webhook:
  enabled: false
  timeoutSeconds: 5
  # Namespaces that the webhook applies to; if empty, all except kube-system.
  namespaceSelector: {}
  # Who issues the certificate: "operator", or "cert-manager" with issuerRef.
  certificates: operator
  issuerRef: {}
planner:
  replicas: 1
  resources:
    requests: {cpu: 50m, memory: 96Mi, ephemeral-storage: 32Mi}
    limits: {memory: 512Mi, ephemeral-storage: 256Mi}

monitoring:
  # PodMonitors of the operator and of workers, for Prometheus Operator.
  podMonitor:
    enabled: false
    interval: 30s
    labels: {}
  # Alert rules, for Prometheus Operator.
  prometheusRule:
    enabled: false
    labels: {}
    # Names of rules to disable.
    disabled: []
  # Dashboards as ConfigMaps that Grafana's sidecar finds by this label.
  dashboards:
    enabled: false
    label: grafana_dashboard
    labelValue: "1"
    annotations: {}

# OTLP/HTTP collector for spans, as http://HOST:PORT. The connection is not encrypted, so use one inside the cluster.
tracing:
  endpoint: ""
  # Also export workers' spans, from their next start.
  workers: true

networkPolicy:
  # Restrict ingress to the operator to its metrics, probes and webhook.
  enabled: true
