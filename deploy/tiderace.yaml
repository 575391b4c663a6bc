# Tiderace without Helm: kubectl apply --server-side -f deploy/tiderace.yaml
# Generated from charts/ with their default values; run `make update` to regenerate it.
apiVersion: v1
kind: Namespace
metadata:
  name: tiderace-system
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/component: crds
    app.kubernetes.io/name: tiderace
  name: streamingjobs.tiderace.dev
spec:
  group: tiderace.dev
  names:
    categories:
    - all
    - streaming
    kind: StreamingJob
    plural: streamingjobs
    shortNames:
    - sj
    singular: streamingjob
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.restarts.count
      name: Restarts
      type: integer
    - jsonPath: .spec.resources.cpu
      name: CPU
      type: string
    - jsonPath: .spec.resources.memory
      name: Memory
      type: string
    - jsonPath: .status.workers.ready
      name: Workers
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.deployed.epoch
      name: Epoch
      priority: 1
      type: integer
    - jsonPath: .status.deployed.image
      name: Image
      priority: 1
      type: string
    - jsonPath: .spec.maxParallelism
      name: Partitions
      priority: 1
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'A streaming SQL job: its statements and its resources.'
        properties:
          spec:
            description: The desired state of a job. Fields marked "Cluster only"
              have no effect on `tiderace run`.
            properties:
              activeDeadlineSeconds:
                description: Maximum run time in seconds. A job that has not finished
                  by then is stopped and marked as failed. Cluster only.
                format: int64
                maximum: 315360000
                minimum: 1
                nullable: true
                type: integer
              autoscale:
                description: |-
                  Lets the operator choose the number of workers from the job's backlog and its busiest core. Requires `storage`. Cluster
                  only.
                nullable: true
                properties:
                  maxLagSeconds:
                    description: 'The lag to stay under: the seconds that the job
                      would need to read its backlog. Defaults to 300.'
                    format: int64
                    maximum: 86400
                    minimum: 10
                    nullable: true
                    type: integer
                  maxReplicas:
                    description: The most workers.
                    format: int64
                    maximum: 32
                    minimum: 1
                    type: integer
                  minReplicas:
                    description: The least number of workers. Defaults to 1; with
                      `storage.copies` above 1, to 3 or that many, up to `maxReplicas`.
                    format: int64
                    maximum: 32
                    minimum: 1
                    nullable: true
                    type: integer
                  scaleDownDelaySeconds:
                    description: |-
                      Seconds for which fewer workers must suffice before the job shrinks. Defaults to 1800, or 20 times the pause of the last
                      rescale if that is longer.
                    format: int64
                    maximum: 604800
                    minimum: 0
                    nullable: true
                    type: integer
                  targetUtilizationPercent:
                    description: The percentage of its time that the busiest core
                      should work. Defaults to 70.
                    format: int64
                    maximum: 90
                    minimum: 10
                    nullable: true
                    type: integer
                  windowSeconds:
                    description: Seconds over which the load is averaged, and so the
                      least time between two rescales. Defaults to 120.
                    format: int64
                    maximum: 3600
                    minimum: 20
                    nullable: true
                    type: integer
                required:
                - maxReplicas
                type: object
                x-kubernetes-validations:
                - message: autoscale.minReplicas may not be more than maxReplicas
                  rule: '!has(self.minReplicas) || self.minReplicas <= self.maxReplicas'
              config:
                additionalProperties:
                  maxLength: 1024
                  type: string
                description: 'Engine settings, as with SET. For example `engine.tick:
                  100ms`.'
                maxProperties: 64
                type: object
              deletion:
                description: How the job is stopped when it is deleted. Cluster only.
                nullable: true
                properties:
                  timeoutSeconds:
                    default: 60
                    description: 'Drain timeout in seconds: how long the workers may
                      flush rows to the sinks before the job is removed.'
                    format: int64
                    maximum: 3600
                    minimum: 0
                    type: integer
                type: object
              image:
                description: Container image of the workers. Defaults to the operator's
                  default image. Cluster only.
                maxLength: 512
                minLength: 1
                nullable: true
                type: string
              imagePullSecrets:
                description: Secrets in the job's namespace for pulling the image.
                  Cluster only.
                items:
                  description: A reference to an object in the job's namespace.
                  properties:
                    name:
                      description: Name of the object.
                      maxLength: 253
                      minLength: 1
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 8
                type: array
              maxParallelism:
                default: 256
                description: Number of partitions of the state, and so the most cores
                  that the job can use. Cannot be changed.
                format: int32
                maximum: 32768
                minimum: 1
                type: integer
                x-kubernetes-validations:
                - message: 'maxParallelism can''t change: it determines how the state
                    is partitioned'
                  rule: self == oldSelf
              monitoring:
                description: Prometheus monitoring. Cluster only.
                nullable: true
                properties:
                  podMonitor:
                    default: false
                    description: Whether to create a PodMonitor. Requires the CRD
                      of the Prometheus Operator.
                    type: boolean
                  podMonitorLabels:
                    additionalProperties:
                      maxLength: 63
                      type: string
                    description: |-
                      Additional labels for the PodMonitor. Prometheus often selects only those with a certain label, such as `release:
                      prometheus`.
                    maxProperties: 32
                    type: object
                type: object
              networkPolicy:
                description: NetworkPolicy for the worker pods. Cluster only.
                nullable: true
                properties:
                  mode:
                    default: Restricted
                    description: Whether to create a NetworkPolicy.
                    enum:
                    - Restricted
                    - Disabled
                    type: string
                type: object
              peerPort:
                description: |-
                  Several workers reach each other on this port and the next, instead of 8444 and 8443. A service mesh is bypassed for them,
                  so set it if the job connects to a server on one of those. Cluster only.
                format: int64
                maximum: 32000
                minimum: 10000
                nullable: true
                type: integer
              podDisruptionBudget:
                description: PodDisruptionBudget for the worker pods. Cluster only.
                nullable: true
                properties:
                  enabled:
                    default: true
                    description: Whether to create a PodDisruptionBudget. It allows
                      one worker to be unavailable, so a healthy job never blocks
                      a node drain.
                    type: boolean
                type: object
              podTtlSecondsAfterFinished:
                description: |-
                  Seconds for which the pod of a finished job is kept, so that its log and files can be read. Defaults to 600; 0 removes the
                  pod at once. Cluster only.
                format: int64
                maximum: 31536000
                minimum: 0
                nullable: true
                type: integer
              replicas:
                default: 1
                description: |-
                  Number of workers, from 1 to 32. More than one requires `storage`. A change rescales the job with its state. With
                  `autoscale`, it is only the first size. Cluster only.
                format: int32
                maximum: 1024
                minimum: 0
                type: integer
                x-kubernetes-validations:
                - message: 'replicas must be 1 or more; to stop a job, set `state:
                    Suspended`'
                  rule: self >= 1
              resources:
                description: CPU cores and memory of each worker.
                nullable: true
                properties:
                  cpu:
                    description: Number of cores, an integer. Defaults to 1 in a cluster.
                    maxLength: 4
                    maximum: 1024
                    minimum: 1
                    nullable: true
                    pattern: ^[1-9][0-9]{0,3}$
                    x-kubernetes-int-or-string: true
                  cpuRequest:
                    description: |-
                      The CPU that is reserved for a worker, such as `100m`, so that small jobs share cores. `cpu` remains its limit and its
                      number of threads. Defaults to `cpu`. Cluster only.
                    maxLength: 8
                    maximum: 1024
                    minimum: 1
                    nullable: true
                    pattern: ^([1-9][0-9]{0,6}m|[1-9][0-9]{0,3}([.][0-9]{1,3})?|0[.][0-9]{0,2}[1-9]0{0,2})$
                    x-kubernetes-int-or-string: true
                  ephemeralStorage:
                    description: |-
                      The worker's share of its node's disk, such as `10Gi`. Without `storage`, state that exceeds memory spills there. Cluster
                      only.
                    maxLength: 24
                    minimum: 1
                    nullable: true
                    pattern: ^[0-9]{1,15}([.][0-9]{1,3})?(k|Ki|M|Mi|G|Gi|T|Ti)?$
                    x-kubernetes-int-or-string: true
                  memory:
                    description: |-
                      An amount such as `8Gi` or `512Mi`. For `tiderace run`, the limit on state in memory. In a cluster, the memory of the
                      worker's container, part of which holds state: at least 96Mi, and 1Gi by default.
                    maxLength: 24
                    minimum: 1
                    nullable: true
                    pattern: ^[0-9]{1,15}([.][0-9]{1,3})?(k|Ki|M|Mi|G|Gi|T|Ti)?$
                    x-kubernetes-int-or-string: true
                type: object
                x-kubernetes-validations:
                - message: cpu must be whole cores, such as 2, because each core runs
                    one thread
                  rule: '!has(self.cpu) || quantity(string(self.cpu)).isInteger()'
              restartOnSecretChange:
                description: Whether to restart the workers when a Secret that they
                  use changes. Defaults to false. Cluster only.
                nullable: true
                type: boolean
              restartPolicy:
                description: How often and how soon a failed worker is restarted.
                  Cluster only.
                nullable: true
                properties:
                  initialBackoffSeconds:
                    default: 5
                    description: Delay in seconds before the second restart; the first
                      is immediate. Doubles with each failure in the window.
                    format: int64
                    maximum: 3600
                    minimum: 1
                    type: integer
                  maxBackoffSeconds:
                    default: 300
                    description: Maximum delay in seconds before a restart.
                    format: int64
                    maximum: 3600
                    minimum: 1
                    type: integer
                  maxRestarts:
                    default: 10
                    description: |-
                      Maximum restarts within windowSeconds. After one more failure the job stays down until the manifest changes or a restart
                      is requested.
                    format: int64
                    maximum: 100
                    minimum: 0
                    type: integer
                  windowSeconds:
                    default: 600
                    description: Length in seconds of the window in which failures
                      are counted.
                    format: int64
                    maximum: 86400
                    minimum: 1
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: restartPolicy.initialBackoffSeconds may not be more than
                    maxBackoffSeconds
                  rule: self.initialBackoffSeconds <= self.maxBackoffSeconds
              restoreFrom:
                description: |-
                  A snapshot or savepoint to start from, instead of the job's own checkpoint. Each value is applied once, so it can stay in
                  the manifest. Cluster only.
                nullable: true
                properties:
                  allowStaleRows:
                    description: In mode Rewind, accepts that a sink has updated rows
                      since the snapshot. A key that the job doesn't write again keeps
                      its row.
                    nullable: true
                    type: boolean
                  job:
                    description: With `newestIn`, the job that took the snapshot,
                      as NAME or NAMESPACE/NAME. Defaults to this job's name.
                    maxLength: 317
                    minLength: 1
                    nullable: true
                    type: string
                  mode:
                    description: How a restored job relates to the one that wrote
                      the savepoint.
                    enum:
                    - Continue
                    - Rewind
                    - Fork
                    nullable: true
                    type: string
                  namespace:
                    description: Namespace of that snapshot. Defaults to the job's.
                      A snapshot of another namespace must be in S3.
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    type: string
                  newestIn:
                    description: A folder of snapshots in S3, as in `spec.snapshots.uri`.
                      The job's newest complete snapshot there is restored.
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    type: string
                  nonce:
                    description: Any text. Change it to restore from the same source
                      again.
                    maxLength: 64
                    minLength: 1
                    nullable: true
                    type: string
                  snapshot:
                    description: Name of a StreamingSnapshot.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  uri:
                    description: A savepoint in a bucket (`s3://`, `gs://` or `abfss://`),
                      or a checkpoint that was pinned on the job's own volumes (`pin:NAME`).
                    maxLength: 1024
                    minLength: 1
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: restoreFrom needs exactly one of snapshot, uri and newestIn
                  rule: 'has(self.newestIn) ? !has(self.snapshot) && !has(self.uri)
                    : has(self.snapshot) != has(self.uri)'
              seccomp:
                description: Seccomp profile of the pods. Defaults to the container
                  runtime's profile. Cluster only.
                nullable: true
                properties:
                  localhostProfile:
                    description: |-
                      Path of a profile in the kubelet's seccomp directory, such as `profiles/tiderace-io-uring.json`, which allows io_uring.
                      Workers cannot start on a node that lacks the file.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - localhostProfile
                type: object
              serviceAccount:
                description: ServiceAccount of the job's pods. By default the operator
                  creates one without permissions. Cluster only.
                nullable: true
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 2048
                      type: string
                    description: Annotations for the ServiceAccount that the operator
                      creates, such as a cloud role.
                    maxProperties: 32
                    type: object
                  name:
                    description: Name of an existing ServiceAccount in the job's namespace.
                      Its token is mounted only if `template` asks for it.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: annotations apply only to the ServiceAccount that the operator
                    creates; if name is set, annotate that ServiceAccount directly
                  rule: '!has(self.name) || !has(self.annotations)'
              serving:
                description: Opens ports for SQL clients, webhook tables and the console.
                  Cluster only; `tiderace run` has `--listen`.
                nullable: true
                properties:
                  allowFrom:
                    description: Who can reach the ports, as in `from` of a NetworkPolicy.
                      Defaults to all pods of the job's namespace.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                  memory:
                    description: |-
                      Memory of worker 0 for served views and queries, taken from its state's budget. Defaults to a quarter of that budget. A
                      change restarts the workers.
                    maxLength: 24
                    minimum: 1
                    nullable: true
                    pattern: ^[0-9]{1,15}([.][0-9]{1,3})?(k|Ki|M|Mi|G|Gi|T|Ti)?$
                    x-kubernetes-int-or-string: true
                  replicas:
                    description: 'The number of readers: pods that copy the views,
                      and answer through restarts of the job. Defaults to 0.'
                    format: int64
                    maximum: 32
                    minimum: 0
                    nullable: true
                    type: integer
                  resources:
                    description: The size of each reader. Defaults to that of a worker.
                    nullable: true
                    properties:
                      cpu:
                        description: Whole cores.
                        format: int64
                        maximum: 64
                        minimum: 1
                        nullable: true
                        type: integer
                      memory:
                        description: Half of it is for views and queries. Further
                          rows go to the node's disk.
                        maxLength: 24
                        minimum: 1
                        nullable: true
                        pattern: ^[0-9]{1,15}([.][0-9]{1,3})?(k|Ki|M|Mi|G|Gi|T|Ti)?$
                        x-kubernetes-int-or-string: true
                    type: object
                  roles:
                    description: The logins. Changes take effect without a restart.
                    items:
                      description: A login and its permissions.
                      properties:
                        insert:
                          description: The webhook tables that it may send rows to;
                            `*` stands for all.
                          items:
                            maxLength: 128
                            minLength: 1
                            type: string
                          maxItems: 64
                          type: array
                        monitor:
                          description: Whether it may open the console, and see the
                            job's plan, progress and errors. Defaults to false.
                          type: boolean
                        name:
                          description: The user name.
                          maxLength: 63
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: a role's name must consist of a-z, 0-9, '_' and
                              '-', and begin with a letter or '_'
                            rule: self.matches('^[a-z_][a-z0-9_-]*$')
                        passwordSecretRef:
                          description: The key of a Secret in the job's namespace
                            that holds the password.
                          properties:
                            key:
                              description: The key to select.
                              maxLength: 253
                              minLength: 1
                              type: string
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              type: string
                          required:
                          - key
                          - name
                          type: object
                        select:
                          description: The materialized views that it may read; `*`
                            stands for all.
                          items:
                            maxLength: 128
                            minLength: 1
                            type: string
                          maxItems: 64
                          type: array
                      required:
                      - name
                      - passwordSecretRef
                      type: object
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  tls:
                    description: The server's certificate. By default the operator
                      issues one.
                    nullable: true
                    properties:
                      secretName:
                        description: Name of a Secret with the keys `tls.crt` and
                          `tls.key`.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - secretName
                    type: object
                type: object
              snapshots:
                description: 'Snapshots that the operator takes: on a schedule, before
                  upgrades and on deletion. Cluster only.'
                nullable: true
                properties:
                  deletionPolicy:
                    description: What happens to a snapshot's data when the object
                      is deleted.
                    enum:
                    - Delete
                    - Retain
                    nullable: true
                    type: string
                  keep:
                    description: How many scheduled snapshots to keep, and how many
                      of those from before upgrades. Defaults to 3.
                    format: int64
                    maximum: 1000
                    minimum: 1
                    nullable: true
                    type: integer
                  maxAgeSeconds:
                    description: Seconds after which such a snapshot is deleted. The
                      newest one is always kept.
                    format: int64
                    maximum: 315360000
                    minimum: 1
                    nullable: true
                    type: integer
                  onDeletion:
                    description: Whether to take a snapshot when the job is deleted.
                      If that fails, the job's volumes are kept.
                    nullable: true
                    type: boolean
                  schedule:
                    description: A cron schedule in UTC, such as `0 3 * * *` or `@daily`.
                    maxLength: 128
                    minLength: 1
                    nullable: true
                    type: string
                  storageClassName:
                    description: StorageClass of the snapshots' volumes.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  uri:
                    description: The folder for the snapshots (`s3://`, `gs://` or
                      `abfss://`). Without it, each snapshot gets a volume of its
                      own.
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    type: string
                type: object
              sql:
                description: The job's SQL statements.
                properties:
                  configMapKeyRef:
                    description: The key of a ConfigMap in the job's namespace that
                      holds the SQL text.
                    nullable: true
                    properties:
                      key:
                        description: The key to select.
                        maxLength: 253
                        minLength: 1
                        type: string
                      name:
                        description: Name of the ConfigMap.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - key
                    - name
                    type: object
                  include:
                    description: |-
                      Keys of ConfigMaps in the job's namespace, whose statements come before the job's own, in this order. A change of one is
                      an edit of the job. `tiderace run` reads them from files.
                    items:
                      description: A key of a ConfigMap.
                      properties:
                        key:
                          description: The key to select.
                          maxLength: 253
                          minLength: 1
                          type: string
                        name:
                          description: Name of the ConfigMap.
                          maxLength: 253
                          minLength: 1
                          type: string
                      required:
                      - key
                      - name
                      type: object
                    maxItems: 16
                    type: array
                    x-kubernetes-validations:
                    - message: include takes names and keys of ConfigMaps, which consist
                        of letters, digits, '-', '.' and, in a key, '_'
                      rule: self.all(one, one.name.matches('^[a-z0-9][-a-z0-9.]*$')
                        && one.key.matches('^[-._a-zA-Z0-9]+$'))
                  inline:
                    description: The SQL text.
                    maxLength: 524288
                    minLength: 1
                    nullable: true
                    type: string
                  secretRefs:
                    additionalProperties:
                      description: A key of a Secret.
                      properties:
                        key:
                          description: The key to select.
                          maxLength: 253
                          minLength: 1
                          type: string
                        name:
                          description: Name of the Secret.
                          maxLength: 253
                          minLength: 1
                          type: string
                      required:
                      - key
                      - name
                      type: object
                    description: |-
                      Maps each secret name in the statements (`SECRET 'kafka_pw'`) to a key of a Secret in the job's namespace. The value is
                      mounted into the workers and copied to no other object.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: 'secretRefs: a name must begin with a letter or ''_''
                        and consist of at most 63 letters, digits, ''_'', ''-'' and
                        ''.'''
                      rule: self.all(name, name.matches('^[A-Za-z_][A-Za-z0-9_.-]{0,62}$'))
                  secrets:
                    description: The same as secretRefs, but as a list, for tools
                      such as Kustomize that rewrite Secret names by path.
                    items:
                      description: A secret name in the statements, and the Secret
                        that holds its value.
                      properties:
                        key:
                          description: The key to select.
                          maxLength: 253
                          minLength: 1
                          type: string
                        name:
                          description: 'The name in the statements: `kafka_pw` for
                            `SECRET ''kafka_pw''`.'
                          maxLength: 63
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'secrets: a name must begin with a letter or
                              ''_'' and consist of at most 63 letters, digits, ''_'',
                              ''-'' and ''.'''
                            rule: self.matches('^[A-Za-z_][A-Za-z0-9_.-]{0,62}$')
                        secret:
                          description: Name of the Secret.
                          maxLength: 253
                          minLength: 1
                          type: string
                      required:
                      - key
                      - name
                      - secret
                      type: object
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                type: object
                x-kubernetes-validations:
                - message: exactly one of inline and configMapKeyRef must be given
                  rule: has(self.inline) != has(self.configMapKeyRef)
                - message: 'secrets: a name that also appears in secretRefs must have
                    the same Secret and key in both'
                  rule: '!has(self.secrets) || !has(self.secretRefs) || self.secrets.all(one,
                    !(one.name in self.secretRefs) || (self.secretRefs[one.name].name
                    == one.secret && self.secretRefs[one.name].key == one.key))'
              state:
                default: Running
                description: Whether the job runs. A suspended job has no pods, but
                  keeps its other objects and its volumes. Cluster only.
                enum:
                - Running
                - Suspended
                type: string
              storage:
                description: A persistent volume for each worker. Defaults to an emptyDir.
                  Cluster only.
                nullable: true
                properties:
                  checkpoints:
                    description: |-
                      Set it to false for a job that needs its volume only for files or spilled state. It then starts empty after each
                      restart. Defaults to true.
                    nullable: true
                    type: boolean
                  copies:
                    description: |-
                      On how many workers' volumes each worker's state is kept, counting its own: 1 to 5, and at most one for each worker. With
                      2 or more, the job survives a lost volume; with three or more workers, the others also take over from a lost one. Defaults
                      to 1.
                    format: int64
                    maximum: 5
                    minimum: 1
                    nullable: true
                    type: integer
                  retention:
                    default: Retain
                    description: What happens to the volumes when the job is deleted.
                    enum:
                    - Retain
                    - Delete
                    type: string
                  size:
                    description: Size of each volume. Volumes never shrink, but a
                      size that the StorageClass cannot provide can be reverted.
                    maxLength: 24
                    minimum: 1
                    pattern: ^[0-9]{1,15}([.][0-9]{1,3})?(k|Ki|M|Mi|G|Gi|T|Ti)?$
                    x-kubernetes-int-or-string: true
                  storageClassName:
                    description: Name of the StorageClass. Defaults to the cluster's
                      default class.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                    x-kubernetes-validations:
                    - message: 'storage.storageClassName can''t change: volumes don''t
                        move between classes'
                      rule: self == oldSelf
                required:
                - size
                type: object
                x-kubernetes-validations:
                - message: 'storage.storageClassName can''t change: volumes don''t
                    move between classes'
                  rule: has(self.storageClassName) == has(oldSelf.storageClassName)
                - message: 'copies above 1 needs checkpoints: remove storage.copies
                    or storage.checkpoints'
                  rule: '!has(self.copies) || self.copies <= 1 || !has(self.checkpoints)
                    || self.checkpoints'
              template:
                description: |-
                  A PodTemplateSpec that is merged over the operator's: maps by key, and lists of named items by name. It cannot override
                  the worker's image, command, ports, resources, or the mounts of the operator's volumes. Cluster only.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              ttlSecondsAfterFinished:
                description: Seconds after which a finished job is deleted. Cluster
                  only.
                format: int64
                maximum: 315360000
                minimum: 0
                nullable: true
                type: integer
              upgrade:
                description: How a changed job replaces the running one. Cluster only.
                nullable: true
                properties:
                  allowDroppedState:
                    description: The name of a revision that may drop state. The Stalled
                      condition names it when a change waits for this.
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    type: string
                  mode:
                    description: Which state a changed job starts from.
                    enum:
                    - Savepoint
                    - LastState
                    - Stateless
                    nullable: true
                    type: string
                  progressDeadlineSeconds:
                    default: 600
                    description: |-
                      Seconds within which the workers must become ready. After that the Stalled condition reports the cause, and the operator
                      keeps trying.
                    format: int64
                    maximum: 86400
                    minimum: 10
                    type: integer
                  resumeFromCopies:
                    description: |-
                      The number of a checkpoint whose copies the job may resume from after most of its volumes were lost. The error TR-5003 names
                      it. If the job has had a later checkpoint, the output since then repeats, and rows that webhooks have acknowledged are lost.
                    format: int64
                    maximum: 1000000000000000
                    minimum: 0
                    nullable: true
                    type: integer
                  rollback:
                    default: Never
                    description: Whether to roll back a changed job that is not ready
                      within progressDeadlineSeconds.
                    enum:
                    - Automatic
                    - Never
                    type: string
                  takeOverFrom:
                    description: The job, as NAMESPACE/NAME, whose checkpoint directory
                      this one may take over. That job must not be running.
                    maxLength: 317
                    minLength: 3
                    nullable: true
                    pattern: ^[a-z0-9-]+/[a-z0-9.-]+$
                    type: string
                type: object
            required:
            - sql
            type: object
            x-kubernetes-validations:
            - message: 'resources.cpu may not be more than maxParallelism: each core
                owns at least one partition of the state'
              rule: '!has(self.resources) || !has(self.resources.cpu) || !quantity(string(self.resources.cpu)).isInteger()
                || int(self.resources.cpu) <= self.maxParallelism'
            - message: 'replicas may not be more than maxParallelism: each worker
                owns at least one partition of the state'
              rule: self.replicas <= self.maxParallelism
            - message: autoscale needs storage with checkpoints, which carry the job's
                state through a rescale
              rule: '!has(self.autoscale) || (has(self.storage) && (!has(self.storage.checkpoints)
                || self.storage.checkpoints))'
            - message: autoscale.maxReplicas times resources.cpu may not be more than
                maxParallelism, or than 256
              rule: '!has(self.autoscale) || self.autoscale.maxReplicas * (has(self.resources)
                && has(self.resources.cpu) && quantity(string(self.resources.cpu)).isInteger()
                ? int(self.resources.cpu) : 1) <= (self.maxParallelism < 256 ? self.maxParallelism
                : 256)'
            - message: storage can't be added or removed after the job is created;
                create a new job instead
              rule: has(self.storage) == has(oldSelf.storage)
          status:
            default:
              observedGeneration: -1
            description: The observed state of the job.
            nullable: true
            properties:
              advice:
                description: The size that suits the measured load, unless `spec.autoscale`
                  is set.
                nullable: true
                properties:
                  message:
                    description: A human-readable explanation.
                    type: string
                  reason:
                    description: One of `WithinTarget`, `Overloaded`, `FallingBehind`,
                      `Underused` and `AtLimit`.
                    type: string
                  replicas:
                    description: The advised number of workers, each with the current
                      number of cores.
                    format: int64
                    minimum: 0
                    type: integer
                required:
                - message
                - reason
                - replicas
                type: object
              autoscale:
                description: The autoscaler's decisions, if `spec.autoscale` is set.
                nullable: true
                properties:
                  history:
                    description: The last ten rescales that were decided, oldest first.
                    items:
                      description: A rescale that the autoscaler decided.
                      properties:
                        at:
                          description: When it was decided.
                          format: date-time
                          type: string
                        capacityRowsPerMinute:
                          description: The most rows per minute that the job could
                            read before it grew. The result is judged against this.
                          format: int64
                          minimum: 0
                          nullable: true
                          type: integer
                        from:
                          description: The number of workers before it.
                          format: int64
                          minimum: 0
                          type: integer
                        message:
                          description: The measurements that led to it.
                          type: string
                        pauseSeconds:
                          description: Seconds from then until rows flowed again.
                          format: int64
                          minimum: 0
                          nullable: true
                          type: integer
                        reason:
                          description: One of `Overloaded`, `FallingBehind`, `InputLimited`,
                            `Underused`, `NoGain` and `OutOfBounds`.
                          type: string
                        result:
                          description: What came of it.
                          enum:
                          - InProgress
                          - Completed
                          - Helped
                          - NoGain
                          - Refused
                          - Failed
                          - Cancelled
                          type: string
                        resultMessage:
                          description: A human-readable explanation of the result.
                          nullable: true
                          type: string
                        retryAt:
                          description: The time before which this step is not tried
                            again.
                          format: date-time
                          nullable: true
                          type: string
                        startedAt:
                          description: When the workers began to stop for it.
                          format: date-time
                          nullable: true
                          type: string
                        to:
                          description: The number of workers that it asked for.
                          format: int64
                          minimum: 0
                          type: integer
                      required:
                      - at
                      - from
                      - message
                      - reason
                      - result
                      - to
                      type: object
                    type: array
                  message:
                    description: A human-readable explanation. Its figures are updated
                      every few minutes.
                    type: string
                  observedGeneration:
                    default: 0
                    description: The generation of the manifest that was last seen.
                      A new one lifts the limits that earlier rescales have set.
                    format: int64
                    type: integer
                  observedReplicas:
                    default: 0
                    description: The value of `spec.replicas` in that generation.
                    format: int64
                    minimum: 0
                    type: integer
                  pauseSeconds:
                    description: For how long the last rescale stopped the job, in
                      seconds.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  reason:
                    description: One word for why the job has this size, such as `WithinTarget`,
                      `Rescaling` or `AtLimit`.
                    type: string
                  replicas:
                    description: The chosen number of workers. It takes the place
                      of `spec.replicas`.
                    format: int64
                    minimum: 0
                    type: integer
                  scaleDown:
                    description: Set while fewer workers would suffice.
                    nullable: true
                    properties:
                      replicas:
                        description: The most workers that the job has needed in that
                          time.
                        format: int64
                        minimum: 0
                        type: integer
                      since:
                        description: Since when fewer workers would suffice.
                        format: date-time
                        type: string
                    required:
                    - replicas
                    - since
                    type: object
                required:
                - message
                - reason
                - replicas
                type: object
              checking:
                description: The revision whose plan is being checked.
                nullable: true
                type: string
              conditions:
                description: Ready, Running and PlanValid are always present. The
                  others, such as Reconciling and Stalled, are present only while
                  True.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition
                        transitioned from one status to another. This should be when
                        the underlying condition changed.  If that is not known, then
                        using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating
                        details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation
                        that the condition was set based upon. For instance, if .metadata.generation
                        is currently 12, but the .status.conditions[x].observedGeneration
                        is 9, the condition is out of date with respect to the current
                        state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating
                        the reason for the condition's last transition. Producers
                        of specific condition types may define expected values and
                        meanings for this field, and whether the values are considered
                        a guaranteed API. The value should be a CamelCase string.
                        This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              defaults:
                description: 'The operator''s defaults for this job: first those that
                  its next change takes, then those of revisions that are in use.'
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              deployed:
                description: The most recently started revision.
                nullable: true
                properties:
                  at:
                    description: When this epoch was started.
                    format: date-time
                    type: string
                  engineVersion:
                    description: Version of the engine, as reported by the worker.
                    nullable: true
                    type: string
                  epoch:
                    description: The deploy epoch.
                    format: int64
                    minimum: 0
                    type: integer
                  generation:
                    description: Generation of the manifest that was deployed.
                    format: int64
                    type: integer
                  image:
                    description: The image, with the operator's default applied.
                    type: string
                  planHash:
                    description: SHA-256 of the plan, as reported by the worker.
                    nullable: true
                    type: string
                  rendererVersion:
                    description: |-
                      Version of the operator's templates that rendered the job's objects. It changes only with the job, so upgrading the
                      operator restarts nothing.
                    format: int64
                    minimum: 0
                    type: integer
                  revision:
                    description: Name of the ConfigMap with the manifest that the
                      workers read.
                    type: string
                  startedAt:
                    description: |-
                      When this run was started. A change or a resume resets it, a restart after a failure does not. `activeDeadlineSeconds`
                      counts from here.
                    format: date-time
                    type: string
                  suspended:
                    default: false
                    description: Whether the job has been suspended since.
                    type: boolean
                  wasReady:
                    default: false
                    description: Whether the workers have been ready in this epoch.
                    type: boolean
                required:
                - at
                - epoch
                - generation
                - image
                - rendererVersion
                - revision
                - startedAt
                type: object
              epoch:
                default: 0
                description: The highest deploy epoch so far. It never decreases.
                format: int64
                minimum: 0
                type: integer
              history:
                description: The last ten revisions that were deployed, oldest first.
                items:
                  description: A revision that was deployed.
                  properties:
                    at:
                      description: When it was started.
                      format: date-time
                      nullable: true
                      type: string
                    autoscaled:
                      description: Whether it is the entry before it at a size that
                        the autoscaler chose.
                      type: boolean
                    checkpointFormat:
                      description: The newest checkpoint format that its image reads,
                        if that is known.
                      format: int64
                      minimum: 0
                      nullable: true
                      type: integer
                    generation:
                      default: 0
                      description: The generation of the manifest at that time.
                      format: int64
                      type: integer
                    image:
                      description: Its image, with the operator's default applied.
                      type: string
                    replicas:
                      default: 0
                      description: Its number of workers.
                      format: int64
                      minimum: 0
                      type: integer
                    resumedFrom:
                      description: What it first started from.
                      nullable: true
                      type: string
                    revision:
                      description: Name of the ConfigMap with its manifest. It is
                        kept as long as this entry.
                      type: string
                    wasReady:
                      default: false
                      description: Whether it has been ready.
                      type: boolean
                  required:
                  - image
                  - revision
                  type: object
                type: array
              lag:
                description: How far the job is behind its input.
                nullable: true
                properties:
                  seconds:
                    description: Seconds between the latest event time that was read
                      and the current time.
                    format: int64
                    type: integer
                required:
                - seconds
                type: object
              observedGeneration:
                description: The generation of the manifest that this status describes.
                format: int64
                nullable: true
                type: integer
              operation:
                description: The operation in progress. It is recorded before any
                  action is taken.
                nullable: true
                properties:
                  attempts:
                    default: 0
                    description: Number of failed attempts.
                    format: int64
                    minimum: 0
                    type: integer
                  fromEpoch:
                    description: The epoch being stopped.
                    format: int64
                    minimum: 0
                    type: integer
                  id:
                    description: Identifies the operation in requests to workers,
                      which makes them idempotent.
                    type: string
                  image:
                    description: The image of that revision, with the operator's default
                      applied.
                    nullable: true
                    type: string
                  inPlace:
                    description: Whether the workers go on in their pods, as only
                      their number changes.
                    type: boolean
                  lastError:
                    description: The most recent error.
                    nullable: true
                    type: string
                  order:
                    description: What the workers will start from, if the operation
                      changes the job. It moves to `status.state` when they start.
                    nullable: true
                    properties:
                      absent:
                        description: The workers that the change does not wait for.
                          The others share their vnodes until they are back.
                        items:
                          description: A worker whose pod is not there for a start.
                          properties:
                            hostedBy:
                              description: The worker that does its work, from a copy
                                of its state or from the bucket.
                              format: int64
                              minimum: 0
                              type: integer
                            ordinal:
                              description: Its ordinal.
                              format: int64
                              minimum: 0
                              type: integer
                          required:
                          - hostedBy
                          - ordinal
                          type: object
                        type: array
                      appliedRestores:
                        description: The IDs of `spec.restoreFrom`, if an earlier
                          change has applied it.
                        items:
                          type: string
                        type: array
                      expectsState:
                        default: false
                        description: Whether the workers must find a checkpoint.
                        type: boolean
                      id:
                        description: Identifies the change.
                        type: string
                      isRebalance:
                        description: Whether the change only moves vnodes from workers
                          that are missing, or back to them.
                        type: boolean
                      owner:
                        description: The job, as NAMESPACE/NAME, that the checkpoints
                          record as their owner.
                        nullable: true
                        type: string
                      policy:
                        description: What the workers do with state that does not
                          fit.
                        enum:
                        - Keep
                        - AllowDropped
                        - KeepOrEmpty
                        - Stateless
                        type: string
                      previousRevision:
                        description: The revision that wrote the state from before
                          the change.
                        nullable: true
                        type: string
                      previousWorkers:
                        default: 0
                        description: The number of volumes that may hold that state.
                          Pods beyond `workers` run only to hand over their part.
                        format: int64
                        minimum: 0
                        type: integer
                      restore:
                        description: The savepoint that replaces the state.
                        nullable: true
                        properties:
                          allowStaleRows:
                            description: Whether the sinks' targets may have updates
                              from after the savepoint.
                            type: boolean
                          id:
                            default: ""
                            description: Identifies the request. A worker carries
                              out each one once.
                            type: string
                          mode:
                            default: Continue
                            description: How the job relates to the one that wrote
                              the savepoint.
                            enum:
                            - Continue
                            - Rewind
                            - Fork
                            type: string
                          newestOf:
                            description: 'If set, `uri` is a folder of snapshots,
                              and the newest of this job is restored: NAME or NAMESPACE/NAME.'
                            nullable: true
                            type: string
                          portableId:
                            description: Identifies the request also in a copy of
                              the job in another namespace.
                            nullable: true
                            type: string
                          uri:
                            default: ""
                            description: |-
                              `s3://…`, `https://HOST:8443` of a pod that serves a snapshot, or `pin:NAME`. Empty while the snapshot is missing: the
                              worker then waits, unless it has carried the request out before.
                            type: string
                        type: object
                      resumeFromCopies:
                        description: The checkpoint whose remaining copies the workers
                          may resume from.
                        format: int64
                        minimum: 0
                        nullable: true
                        type: integer
                      snapshot:
                        description: The StreamingSnapshot of the state from before
                          the change, and the name of its pin.
                        nullable: true
                        type: string
                      stage:
                        description: How far the change has come.
                        enum:
                        - Ordered
                        - Committed
                        - Releasing
                        - Done
                        type: string
                      takeOverFrom:
                        description: Another owner whose checkpoints the workers may
                          take over.
                        nullable: true
                        type: string
                      workers:
                        description: The number of workers.
                        format: int64
                        minimum: 0
                        type: integer
                    required:
                    - id
                    - policy
                    - stage
                    - workers
                    type: object
                  reason:
                    description: Why the operation was started.
                    nullable: true
                    type: string
                  rendererVersion:
                    description: Version of the operator's templates to render with,
                      if the operation starts workers.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  startedAt:
                    description: When the operation began.
                    format: date-time
                    type: string
                  step:
                    description: The current step.
                    enum:
                    - Draining
                    - Stopping
                    - BackingOff
                    - Starting
                    - ResizingVolumes
                    - RecreatingStatefulSet
                    - DeletingVolumes
                    type: string
                  stepAt:
                    description: When the current step began.
                    format: date-time
                    type: string
                  targetGeneration:
                    description: The generation being rolled out.
                    format: int64
                    type: integer
                  targetRevision:
                    description: The revision being rolled out, if the operation starts
                      workers.
                    nullable: true
                    type: string
                  toEpoch:
                    description: The epoch being started. Equal to `fromEpoch` if
                      there is none.
                    format: int64
                    minimum: 0
                    type: integer
                  token:
                    default: 0
                    description: 'Fencing token of the operator that began the operation:
                      the transition count of its Lease.'
                    format: int64
                    minimum: 0
                    type: integer
                  type:
                    description: The type of the operation.
                    enum:
                    - Deploy
                    - Upgrade
                    - Rollback
                    - Restart
                    - Suspend
                    - Resume
                    - Finish
                    - ResizeVolumes
                    - Delete
                    type: string
                required:
                - fromEpoch
                - id
                - startedAt
                - step
                - stepAt
                - targetGeneration
                - toEpoch
                - type
                type: object
              outcome:
                description: How the deployed job ended, if it has.
                nullable: true
                properties:
                  at:
                    description: When the job ended.
                    format: date-time
                    type: string
                  generation:
                    description: Generation of the manifest that ended.
                    format: int64
                    type: integer
                  kind:
                    description: Whether the job finished or failed.
                    enum:
                    - Finished
                    - Failed
                    type: string
                  message:
                    description: A human-readable explanation.
                    type: string
                  reason:
                    description: One of `Finished`, `RestartsExhausted`, `DeadlineExceeded`
                      and `StateLost`.
                    type: string
                required:
                - at
                - generation
                - kind
                - message
                - reason
                type: object
              phase:
                description: A summary of the job's lifecycle state.
                enum:
                - Pending
                - Starting
                - Running
                - Upgrading
                - Recovering
                - Suspending
                - Suspended
                - Finished
                - Failed
                - Deleting
                nullable: true
                type: string
              plan:
                description: The result of the latest plan check.
                nullable: true
                properties:
                  checkpointFormat:
                    description: The newest checkpoint format that the image reads,
                      if that is known.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  engineVersion:
                    description: Version of the engine that checked the plan.
                    nullable: true
                    type: string
                  image:
                    description: The image that checked it.
                    type: string
                  message:
                    description: The first errors, each with its code, position and
                      message.
                    nullable: true
                    type: string
                  planHash:
                    description: SHA-256 of the plan.
                    nullable: true
                    type: string
                  reason:
                    description: 'Why it cannot run: `PlanInvalid`, or `RolledBack`
                      if the plan was valid but the job did not become ready.'
                    nullable: true
                    type: string
                  revision:
                    description: The revision that was checked.
                    type: string
                  state:
                    description: Whether a change keeps a job's state.
                    enum:
                    - Kept
                    - Dropped
                    - Refused
                    nullable: true
                    type: string
                  stateMessage:
                    description: Which state is not kept, and why.
                    nullable: true
                    type: string
                  stateOf:
                    description: The revision whose state the plan was compared with.
                    nullable: true
                    type: string
                  valid:
                    description: Whether the revision can run.
                    type: boolean
                required:
                - image
                - revision
                - valid
                type: object
              readyReplicas:
                default: 0
                description: Number of ready worker pods.
                format: int32
                type: integer
              replicas:
                default: 0
                description: Number of worker pods.
                format: int32
                type: integer
              restartNonce:
                description: The last value of the annotation `tiderace.dev/restart`
                  that was handled.
                nullable: true
                type: string
              restarts:
                description: Worker failures.
                nullable: true
                properties:
                  backoffUntil:
                    description: Earliest time of the next start.
                    format: date-time
                    nullable: true
                    type: string
                  count:
                    default: 0
                    description: Number of failures since the job was created.
                    format: int64
                    minimum: 0
                    type: integer
                  lastReason:
                    description: 'Cause of the last failure: the worker''s termination
                      message, or what happened to its pod.'
                    nullable: true
                    type: string
                  lastTime:
                    description: Time of the last failure.
                    format: date-time
                    nullable: true
                    type: string
                  podRestarts:
                    default: 0
                    description: Number of that pod's container restarts that are
                      included in `count`.
                    format: int32
                    type: integer
                  podUid:
                    description: UID of the pod whose container restarts are included
                      in `count`.
                    nullable: true
                    type: string
                  window:
                    description: The times of those failures, oldest first.
                    items:
                      description: Time is a wrapper around time.Time which supports
                        correct marshaling to YAML and JSON.  Wrappers are provided
                        for many of the factory methods that the time package offers.
                      format: date-time
                      type: string
                    type: array
                  windowCount:
                    default: 0
                    description: 'Number of failures that count against the restart
                      policy: those within its window and since the last change to
                      the job.'
                    format: int64
                    minimum: 0
                    type: integer
                type: object
              rollout:
                description: A new default image, new defaults or changed includes
                  that the job does not run with yet.
                nullable: true
                properties:
                  changes:
                    description: 'What changes: the default image, the defaults, or
                      included statements.'
                    items:
                      type: string
                    type: array
                  message:
                    description: Why it has failed, or needs consent.
                    nullable: true
                    type: string
                  revision:
                    description: The revision that the job would then run.
                    type: string
                  stage:
                    description: How far the job is with it.
                    enum:
                    - Failed
                    - NeedsConsent
                    - Running
                    - Waiting
                    - Paused
                    - Outdated
                    type: string
                required:
                - changes
                - revision
                - stage
                type: object
              rows:
                description: Row counts of the current epoch, as last reported by
                  the workers.
                nullable: true
                properties:
                  dropped:
                    description: Rows dropped for any reason.
                    format: int64
                    minimum: 0
                    type: integer
                  read:
                    description: Rows read from sources.
                    format: int64
                    minimum: 0
                    type: integer
                  written:
                    description: Rows written to sinks.
                    format: int64
                    minimum: 0
                    type: integer
                required:
                - dropped
                - read
                - written
                type: object
              selector:
                description: Label selector of the worker pods.
                nullable: true
                type: string
              serving:
                description: Where clients connect, if `spec.serving` is set.
                nullable: true
                properties:
                  caConfigMap:
                    description: The ConfigMap whose key `ca.crt` verifies the server,
                      if the operator issues its certificate.
                    nullable: true
                    type: string
                  host:
                    description: DNS name of the Service.
                    type: string
                  httpsPort:
                    description: Port of the webhook tables and the console.
                    format: int64
                    maximum: 65535
                    minimum: 0
                    type: integer
                  readerHost:
                    description: DNS name of the readers' Service.
                    nullable: true
                    type: string
                  readyReaders:
                    description: The number of readers that answer.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  sqlPort:
                    description: Port of the PostgreSQL protocol.
                    format: int64
                    maximum: 65535
                    minimum: 0
                    type: integer
                  standbyPod:
                    description: The pod that the Service selects while it does the
                      work of worker 0.
                    nullable: true
                    type: string
                required:
                - host
                - httpsPort
                - sqlPort
                type: object
              stableImage:
                description: The image of stableRevision.
                nullable: true
                type: string
              stableRevision:
                description: The last revision that ran successfully. A rollback returns
                  to it.
                nullable: true
                type: string
              state:
                description: 'The job''s state: who wrote it, and what the latest
                  start resumed from.'
                properties:
                  checkpointFormat:
                    description: Its format. An image that cannot read this format
                      is refused.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  dropped:
                    description: The state that the latest change dropped.
                    nullable: true
                    properties:
                      message:
                        description: What was dropped, and how to get it back.
                        type: string
                      orderId:
                        description: The id of the order that dropped it.
                        type: string
                      pin:
                        description: The pin that holds the state from before the
                          change.
                        nullable: true
                        type: string
                    required:
                    - message
                    - orderId
                    type: object
                  lastCheckpoint:
                    description: The last checkpoint. Updated every few minutes.
                    nullable: true
                    properties:
                      bytes:
                        description: Its size in bytes, summed over all workers.
                        format: int64
                        minimum: 0
                        nullable: true
                        type: integer
                      time:
                        description: When it was taken.
                        format: date-time
                        nullable: true
                        type: string
                      version:
                        description: Its version.
                        format: int64
                        minimum: 0
                        nullable: true
                        type: integer
                    type: object
                  order:
                    description: What the deployed workers were told to start from.
                    nullable: true
                    properties:
                      absent:
                        description: The workers that the change does not wait for.
                          The others share their vnodes until they are back.
                        items:
                          description: A worker whose pod is not there for a start.
                          properties:
                            hostedBy:
                              description: The worker that does its work, from a copy
                                of its state or from the bucket.
                              format: int64
                              minimum: 0
                              type: integer
                            ordinal:
                              description: Its ordinal.
                              format: int64
                              minimum: 0
                              type: integer
                          required:
                          - hostedBy
                          - ordinal
                          type: object
                        type: array
                      appliedRestores:
                        description: The IDs of `spec.restoreFrom`, if an earlier
                          change has applied it.
                        items:
                          type: string
                        type: array
                      expectsState:
                        default: false
                        description: Whether the workers must find a checkpoint.
                        type: boolean
                      id:
                        description: Identifies the change.
                        type: string
                      isRebalance:
                        description: Whether the change only moves vnodes from workers
                          that are missing, or back to them.
                        type: boolean
                      owner:
                        description: The job, as NAMESPACE/NAME, that the checkpoints
                          record as their owner.
                        nullable: true
                        type: string
                      policy:
                        description: What the workers do with state that does not
                          fit.
                        enum:
                        - Keep
                        - AllowDropped
                        - KeepOrEmpty
                        - Stateless
                        type: string
                      previousRevision:
                        description: The revision that wrote the state from before
                          the change.
                        nullable: true
                        type: string
                      previousWorkers:
                        default: 0
                        description: The number of volumes that may hold that state.
                          Pods beyond `workers` run only to hand over their part.
                        format: int64
                        minimum: 0
                        type: integer
                      restore:
                        description: The savepoint that replaces the state.
                        nullable: true
                        properties:
                          allowStaleRows:
                            description: Whether the sinks' targets may have updates
                              from after the savepoint.
                            type: boolean
                          id:
                            default: ""
                            description: Identifies the request. A worker carries
                              out each one once.
                            type: string
                          mode:
                            default: Continue
                            description: How the job relates to the one that wrote
                              the savepoint.
                            enum:
                            - Continue
                            - Rewind
                            - Fork
                            type: string
                          newestOf:
                            description: 'If set, `uri` is a folder of snapshots,
                              and the newest of this job is restored: NAME or NAMESPACE/NAME.'
                            nullable: true
                            type: string
                          portableId:
                            description: Identifies the request also in a copy of
                              the job in another namespace.
                            nullable: true
                            type: string
                          uri:
                            default: ""
                            description: |-
                              `s3://…`, `https://HOST:8443` of a pod that serves a snapshot, or `pin:NAME`. Empty while the snapshot is missing: the
                              worker then waits, unless it has carried the request out before.
                            type: string
                        type: object
                      resumeFromCopies:
                        description: The checkpoint whose remaining copies the workers
                          may resume from.
                        format: int64
                        minimum: 0
                        nullable: true
                        type: integer
                      snapshot:
                        description: The StreamingSnapshot of the state from before
                          the change, and the name of its pin.
                        nullable: true
                        type: string
                      stage:
                        description: How far the change has come.
                        enum:
                        - Ordered
                        - Committed
                        - Releasing
                        - Done
                        type: string
                      takeOverFrom:
                        description: Another owner whose checkpoints the workers may
                          take over.
                        nullable: true
                        type: string
                      workers:
                        description: The number of workers.
                        format: int64
                        minimum: 0
                        type: integer
                    required:
                    - id
                    - policy
                    - stage
                    - workers
                    type: object
                  planVersion:
                    description: The version of the rules by which that revision was
                      planned.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  restored:
                    description: Hashes of the last values of `spec.restoreFrom` that
                      were applied. None of them is applied again.
                    items:
                      type: string
                    type: array
                  resumedFrom:
                    description: What the latest start resumed from.
                    nullable: true
                    properties:
                      at:
                        description: When the worker started.
                        format: date-time
                        nullable: true
                        type: string
                      checkpoint:
                        description: The version of the checkpoint or savepoint.
                        format: int64
                        minimum: 0
                        nullable: true
                        type: integer
                      epoch:
                        description: The deploy epoch of the start.
                        format: int64
                        minimum: 0
                        type: integer
                      message:
                        description: A human-readable summary.
                        type: string
                      source:
                        description: Where the state came from.
                        enum:
                        - Empty
                        - Checkpoint
                        - Savepoint
                        - EarlierCheckpoint
                        type: string
                      uri:
                        description: The savepoint's URI.
                        nullable: true
                        type: string
                    required:
                    - epoch
                    - message
                    - source
                    type: object
                  revision:
                    description: The revision that wrote the newest checkpoint.
                    nullable: true
                    type: string
                  shared:
                    description: Whether checkpoints are in an object store. If so,
                      a lost volume loses no state.
                    type: boolean
                  volatile:
                    description: Whether the running workers hold state that no checkpoint
                      keeps.
                    type: boolean
                  volumes:
                    description: The number of volumes that may hold a part of it.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                type: object
              workers:
                description: The job's workers and their volumes.
                properties:
                  checkpointed:
                    description: Set once the job has completed a checkpoint. From
                      then on it does not start with empty state.
                    nullable: true
                    properties:
                      claimUids:
                        description: UIDs of the volume claims that held the checkpoint,
                          by ordinal.
                        items:
                          type: string
                        type: array
                      definition:
                        description: A hash of its statements, settings and core counts.
                          Revisions with the same hash share their checkpoints.
                        type: string
                      revision:
                        description: The last revision that was seen with a checkpoint.
                        type: string
                      verifiedByWorkers:
                        default: false
                        description: Whether the workers can detect that a volume
                          was replaced. Workers of version 0.1 cannot.
                        type: boolean
                    required:
                    - definition
                    - revision
                    type: object
                  copies:
                    description: On how many volumes the workers keep each one's state.
                      Absent for a job without copies.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  count:
                    description: The number of workers of the deployed revision.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  freshStartNonce:
                    description: The last value of the annotation `tiderace.dev/fresh-start`
                      that was seen.
                    nullable: true
                    type: string
                  members:
                    description: The workers of the current deploy epoch, by ordinal.
                      Only for a job with several workers.
                    items:
                      description: One worker of several.
                      properties:
                        claimUid:
                          description: UID of its volume claim.
                          nullable: true
                          type: string
                        discarded:
                          description: What the operator deletes because the worker's
                            node or volume is lost. Set until the worker has taken
                            its work back.
                          nullable: true
                          properties:
                            claimUid:
                              description: UID of its volume claim, unless another
                                node can attach that volume.
                              nullable: true
                              type: string
                            podUid:
                              description: UID of its pod.
                              type: string
                          required:
                          - podUid
                          type: object
                        missingSince:
                          description: When the worker became unavailable.
                          format: date-time
                          nullable: true
                          type: string
                        podRestarts:
                          default: 0
                          description: The container restarts of that pod that have
                            been counted.
                          format: int32
                          type: integer
                        podUid:
                          description: UID of its pod.
                          nullable: true
                          type: string
                        recentFailures:
                          default: 0
                          description: Its failures since the job last ran. Workers
                            that fail together count as one failure of the job.
                          format: int64
                          minimum: 0
                          type: integer
                        replaceAt:
                          description: When the operator replaces its pod, whose container
                            is in CrashLoopBackOff.
                          format: date-time
                          nullable: true
                          type: string
                        standbys:
                          description: The ordinals of the other workers that had
                            a current copy of its state when rows last flowed.
                          items:
                            format: int64
                            minimum: 0
                            type: integer
                          type: array
                      type: object
                    type: array
                  movingVnodes:
                    description: How many vnodes a rescale is moving to other workers.
                      Absent once it has a checkpoint.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  ready:
                    description: Ready workers and all workers, such as `2/3`.
                    nullable: true
                    type: string
                type: object
            type: object
        required:
        - spec
        title: StreamingJob
        type: object
        x-kubernetes-validations:
        - message: metadata.name may have at most 45 characters, because pod names
            are derived from it
          rule: self.metadata.name.size() <= 45
        - message: metadata.name must consist of a-z, 0-9 and '-', begin with a letter
            and not end with '-'
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
    selectableFields:
    - jsonPath: .spec.state
    - jsonPath: .status.phase
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/component: crds
    app.kubernetes.io/name: tiderace
  name: streamingsnapshots.tiderace.dev
spec:
  group: tiderace.dev
  names:
    categories:
    - all
    - streaming
    kind: StreamingSnapshot
    plural: streamingsnapshots
    shortNames:
    - ssnap
    singular: streamingsnapshot
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.jobRef.name
      name: Job
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].status
      name: Complete
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.source.revision
      name: Revision
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A copy of a streaming job's state, on a volume of its own or
          in a bucket. It outlives the job.
        properties:
          spec:
            description: The job to take a snapshot of, and where to keep it. Cannot
              be changed.
            properties:
              activeDeadlineSeconds:
                description: Seconds after which a snapshot that is not complete fails,
                  including any wait for the job to run. Defaults to 3600.
                format: int64
                maximum: 86400
                minimum: 1
                nullable: true
                type: integer
              deletionPolicy:
                description: What happens to a snapshot's data when the object is
                  deleted.
                enum:
                - Delete
                - Retain
                nullable: true
                type: string
              jobRef:
                description: The StreamingJob, in the same namespace.
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              storageClassName:
                description: StorageClass of the snapshot's volume. Defaults to that
                  in the job's `spec.snapshots`, or else in its `spec.storage`.
                maxLength: 253
                minLength: 1
                nullable: true
                type: string
              uri:
                description: |-
                  An `s3://`, `gs://` or `abfss://` URI, below which the snapshot gets a folder. If neither this nor `storageClassName` is set, the job's
                  `spec.snapshots` decides.
                maxLength: 900
                nullable: true
                pattern: ^(s3|gs|abfss)://[^/\s]+(/\S*)?$
                type: string
            required:
            - jobRef
            type: object
            x-kubernetes-validations:
            - message: 'spec can''t change: take another snapshot'
              rule: self == oldSelf
            - message: set either uri, for a snapshot in S3, or storageClassName,
                for one on a volume
              rule: '!has(self.uri) || !has(self.storageClassName)'
          status:
            default:
              observedGeneration: -1
            description: The observed state of the snapshot.
            nullable: true
            properties:
              bytes:
                description: Size of the snapshot in bytes.
                format: int64
                minimum: 0
                nullable: true
                type: integer
              checkpoint:
                description: Number of the checkpoint that was copied.
                format: int64
                minimum: 0
                nullable: true
                type: integer
              claimName:
                description: The PersistentVolumeClaim of a snapshot on a volume.
                nullable: true
                type: string
              completedAt:
                description: When the snapshot completed or failed.
                format: date-time
                nullable: true
                type: string
              conditions:
                description: Complete is always present. Reconciling is present while
                  the snapshot is being taken, and Stalled once it has failed.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition
                        transitioned from one status to another. This should be when
                        the underlying condition changed.  If that is not known, then
                        using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating
                        details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation
                        that the condition was set based upon. For instance, if .metadata.generation
                        is currently 12, but the .status.conditions[x].observedGeneration
                        is 9, the condition is out of date with respect to the current
                        state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating
                        the reason for the condition's last transition. Producers
                        of specific condition types may define expected values and
                        meanings for this field, and whether the values are considered
                        a guaranteed API. The value should be a CamelCase string.
                        This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              copiedBy:
                description: The image that makes the copy, and that deletes it from
                  S3.
                nullable: true
                type: string
              holdsPin:
                description: Whether the workers may still keep the checkpoint on
                  their own volumes for this snapshot.
                type: boolean
              observedGeneration:
                description: The generation that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                description: How far a snapshot is.
                enum:
                - Pending
                - Taking
                - Copying
                - Complete
                - Failed
                nullable: true
                type: string
              source:
                description: The job whose state this is.
                nullable: true
                properties:
                  configMapName:
                    default: ""
                    description: The ConfigMap with that revision's manifest and SQL.
                      It is deleted with the snapshot.
                    type: string
                  image:
                    default: ""
                    description: The image that wrote the state.
                    type: string
                  jobUid:
                    default: ""
                    description: UID of the StreamingJob.
                    type: string
                  maxParallelism:
                    default: 0
                    description: The job's `maxParallelism`. A job that restores the
                      snapshot must have the same.
                    format: int64
                    minimum: 0
                    type: integer
                  revision:
                    default: ""
                    description: The revision that wrote the state.
                    type: string
                type: object
              startedAt:
                description: When the operator first saw the snapshot. `activeDeadlineSeconds`
                  counts from here.
                format: date-time
                nullable: true
                type: string
              uri:
                description: Location of a snapshot in S3.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: StreamingSnapshot
        type: object
    selectableFields:
    - jsonPath: .spec.jobRef.name
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: tiderace-operator
  namespace: tiderace-system
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: tiderace
      app.kubernetes.io/instance: tiderace
      app.kubernetes.io/component: operator
  policyTypes: [Ingress]
  ingress:
    # Metrics are open to the whole cluster; they contain job names, but no data.
    - ports:
        - {port: health}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tiderace-operator
  namespace: tiderace-system
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: tiderace
      app.kubernetes.io/instance: tiderace
      app.kubernetes.io/component: operator
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tiderace-operator
  namespace: tiderace-system
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tiderace-operator
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
rules:
- apiGroups:
  - tiderace.dev
  resources:
  - streamingjobs
  verbs:
  - get
  - list
  - watch
  - patch
  - delete
- apiGroups:
  - tiderace.dev
  resources:
  - streamingjobs/status
  verbs:
  - patch
- apiGroups:
  - tiderace.dev
  resources:
  - streamingjobs/finalizers
  verbs:
  - update
- apiGroups:
  - tiderace.dev
  resources:
  - streamingsnapshots
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - tiderace.dev
  resources:
  - streamingsnapshots/status
  verbs:
  - patch
- apiGroups:
  - apps
  resources:
  - statefulsets
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - batch
  resources:
  - jobs
  verbs:
  - get
  - list
  - watch
  - create
  - delete
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - configmaps
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - get
  - list
  - watch
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - serviceaccounts
  verbs:
  - get
  - list
  - watch
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - resourcequotas
  verbs:
  - list
- apiGroups:
  - policy
  resources:
  - poddisruptionbudgets
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - monitoring.coreos.com
  resources:
  - podmonitors
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - get
  - list
  - create
  - patch
- apiGroups:
  - storage.k8s.io
  resources:
  - storageclasses
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
  - list
- apiGroups:
  - ""
  resources:
  - persistentvolumes
  verbs:
  - get
- apiGroups:
  - apiextensions.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
- apiGroups:
  - admissionregistration.k8s.io
  resources:
  - validatingwebhookconfigurations
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tiderace-view
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [tiderace.dev]
    resources: [streamingjobs, streamingjobs/status, streamingsnapshots, streamingsnapshots/status]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tiderace-edit
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [tiderace.dev]
    resources: [streamingjobs, streamingsnapshots]
    verbs: [create, update, patch, delete, deletecollection]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tiderace-operator
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tiderace-operator}
subjects:
- kind: ServiceAccount
  name: tiderace-operator
  namespace: tiderace-system
---
# Permissions in the operator's own namespace: its Lease and the webhook's certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: tiderace-operator
  namespace: tiderace-system
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
rules:
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - get
  - create
  - update
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - get
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: tiderace-operator
  namespace: tiderace-system
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: tiderace-operator}
subjects:
- kind: ServiceAccount
  name: tiderace-operator
  namespace: tiderace-system
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tiderace-operator
  namespace: tiderace-system
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/component: operator
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: tiderace
      app.kubernetes.io/instance: tiderace
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tiderace
        app.kubernetes.io/instance: tiderace
        app.kubernetes.io/version: "0.4.0"
        app.kubernetes.io/part-of: tiderace
        app.kubernetes.io/component: operator
      annotations:
        kubectl.kubernetes.io/default-container: operator
    spec:
      serviceAccountName: tiderace-operator
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: ghcr.io/tiderace/tiderace-operator:0.4.0
          imagePullPolicy: IfNotPresent
          args:
            - run
            - --default-image=ghcr.io/tiderace/tiderace:0.4.0
            - --image-pull-policy=IfNotPresent
            - --lease-name=tiderace-operator
            - --lease-namespace=$(POD_NAMESPACE)
            - --identity=$(POD_NAME)
            - --health-port=8080
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: RUST_LOG
              value: "info"
          ports:
            - {name: health, containerPort: 8080}
          startupProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            limits:
              ephemeral-storage: 256Mi
              memory: 256Mi
            requests:
              cpu: 50m
              ephemeral-storage: 32Mi
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: tiderace
                    app.kubernetes.io/instance: tiderace
                    app.kubernetes.io/component: operator
