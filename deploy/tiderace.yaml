# Tiderace without Helm: kubectl apply --server-side -f deploy/tiderace.yaml
# Generated from charts/ with their default values; `make update` writes it anew.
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
        description: 'A streaming SQL job: its statements and what they may use.'
        properties:
          spec:
            description: |-
              What runs, and with what.

              Each field says whether it changes what `tiderace run` does on a laptop, or only what a cluster does with the job.
            properties:
              activeDeadlineSeconds:
                description: Seconds after its start at which a job that hasn't finished
                  is stopped and counts as failed. Only in a cluster.
                format: int64
                maximum: 315360000
                minimum: 1
                nullable: true
                type: integer
              config:
                additionalProperties:
                  maxLength: 1024
                  type: string
                description: 'Settings of the engine, as SET would make them: `engine.tick:
                  100ms`.'
                maxProperties: 64
                type: object
              deletion:
                description: What happens when the job is deleted. Only in a cluster.
                nullable: true
                properties:
                  timeoutSeconds:
                    default: 60
                    description: Seconds that the worker gets to bring what it took
                      in to the sinks. Then the job goes, whatever the worker does.
                    format: int64
                    maximum: 3600
                    minimum: 0
                    type: integer
                type: object
              image:
                description: The worker's image; the operator's default when left
                  out. Only in a cluster.
                maxLength: 512
                minLength: 1
                nullable: true
                type: string
              imagePullSecrets:
                description: Secrets in the job's namespace that the image is pulled
                  with. Only in a cluster.
                items:
                  description: The name of an object in the job's namespace.
                  properties:
                    name:
                      description: The name.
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
                description: Into how many partitions the state is cut; fixed when
                  the job is created. More cores than this can't be used.
                format: int32
                maximum: 32768
                minimum: 1
                type: integer
                x-kubernetes-validations:
                - message: 'maxParallelism can''t change: the state is cut by it'
                  rule: self == oldSelf
              monitoring:
                description: Objects for Prometheus. Only in a cluster.
                nullable: true
                properties:
                  podMonitor:
                    default: false
                    description: Whether a PodMonitor of the Prometheus operator is
                      made. Its definition must be in the cluster.
                    type: boolean
                  podMonitorLabels:
                    additionalProperties:
                      maxLength: 63
                      type: string
                    description: 'Labels of the PodMonitor, beside the operator''s:
                      a Prometheus often takes only those with a certain one, such
                      as `release: prometheus`.'
                    maxProperties: 32
                    type: object
                type: object
              networkPolicy:
                description: Who may open connections to the worker. Only in a cluster.
                nullable: true
                properties:
                  mode:
                    default: Restricted
                    description: Whether there is a NetworkPolicy.
                    enum:
                    - Restricted
                    - Disabled
                    type: string
                type: object
              podDisruptionBudget:
                description: Whether a PodDisruptionBudget stands over the workers.
                  Only in a cluster.
                nullable: true
                properties:
                  enabled:
                    default: true
                    description: Whether there is one. It lets one worker go at a
                      time, so a drain of a node is never blocked by a healthy job.
                    type: boolean
                type: object
              podTtlSecondsAfterFinished:
                description: |-
                  Seconds for which the pod of a finished job stays, idle, so that its log and the files in it can be read; 600 when left out. With 0 it goes at once.
                  Only in a cluster.
                format: int64
                maximum: 31536000
                minimum: 0
                nullable: true
                type: integer
              replicas:
                default: 1
                description: The number of workers, 1 to 32. More than one requires
                  `storage`. It cannot change once the job is deployed. Only in a
                  cluster.
                format: int32
                maximum: 1024
                minimum: 0
                type: integer
                x-kubernetes-validations:
                - message: 'replicas must be 1 or more: a job is stopped by `state:
                    Suspended`'
                  rule: self >= 1
              resources:
                description: Cores and memory of each worker.
                nullable: true
                properties:
                  cpu:
                    description: Pinned cores, a whole number; in a cluster 1 when
                      left out.
                    maxLength: 4
                    maximum: 1024
                    minimum: 1
                    nullable: true
                    pattern: ^[1-9][0-9]{0,3}$
                    x-kubernetes-int-or-string: true
                  memory:
                    description: |-
                      `8Gi`, `512Mi`. For `tiderace run` the bound on the state in memory; in a cluster the memory of the worker's container, at least 128Mi, 1Gi when left out,
                      of which the state gets a part.
                    maxLength: 24
                    minimum: 1
                    nullable: true
                    pattern: ^[0-9]{1,15}([.][0-9]{1,3})?(k|Ki|M|Mi|G|Gi|T|Ti)?$
                    x-kubernetes-int-or-string: true
                type: object
                x-kubernetes-validations:
                - message: 'cpu must be whole cores, such as 2: each is a thread of
                    its own'
                  rule: '!has(self.cpu) || quantity(string(self.cpu)).isInteger()'
              restartPolicy:
                description: How often, and how soon, a worker that failed is started
                  again. Only in a cluster.
                nullable: true
                properties:
                  initialBackoffSeconds:
                    default: 5
                    description: Seconds of waiting before the restart that follows
                      an immediate one; doubled with each failure in the window.
                    format: int64
                    maximum: 3600
                    minimum: 1
                    type: integer
                  maxBackoffSeconds:
                    default: 300
                    description: The longest wait.
                    format: int64
                    maximum: 3600
                    minimum: 1
                    type: integer
                  maxRestarts:
                    default: 10
                    description: |-
                      That many failures within windowSeconds are mended by a restart; with the next one the job stays down until the manifest changes or a
                      restart is asked for.
                    format: int64
                    maximum: 100
                    minimum: 0
                    type: integer
                  windowSeconds:
                    default: 600
                    description: Seconds for which a failure counts.
                    format: int64
                    maximum: 86400
                    minimum: 1
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: restartPolicy.initialBackoffSeconds may not be more than
                    maxBackoffSeconds
                  rule: self.initialBackoffSeconds <= self.maxBackoffSeconds
              seccomp:
                description: The pod's seccomp profile; the container runtime's default
                  when left out. Only in a cluster.
                nullable: true
                properties:
                  localhostProfile:
                    description: |-
                      A profile in the kubelet's seccomp folder on every node, such as one that allows io_uring: `profiles/tiderace-io-uring.json`. Where the
                      file is missing no worker starts.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - localhostProfile
                type: object
              serviceAccount:
                description: The account that the job's pods run as; one that the
                  operator makes, without any rights, when left out. Only in a cluster.
                nullable: true
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 2048
                      type: string
                    description: 'Annotations of the account that the operator makes:
                      the role of a cloud, for instance.'
                    maxProperties: 32
                    type: object
                  name:
                    description: An account of yours in the job's namespace. No pod
                      gets its token unless `template` mounts one.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: 'annotations are for the account that the operator makes:
                    put them on the one that name stands for yourself'
                  rule: '!has(self.name) || !has(self.annotations)'
              sql:
                description: The statements.
                properties:
                  configMapKeyRef:
                    description: A key of a ConfigMap in the job's namespace.
                    nullable: true
                    properties:
                      key:
                        description: The key in its data.
                        maxLength: 253
                        minLength: 1
                        type: string
                      name:
                        description: The ConfigMap's name.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - key
                    - name
                    type: object
                  inline:
                    description: The statements themselves.
                    maxLength: 524288
                    minLength: 1
                    nullable: true
                    type: string
                  secretRefs:
                    additionalProperties:
                      description: A key of a Secret.
                      properties:
                        key:
                          description: The key in its data.
                          maxLength: 253
                          minLength: 1
                          type: string
                        name:
                          description: The Secret's name.
                          maxLength: 253
                          minLength: 1
                          type: string
                      required:
                      - key
                      - name
                      type: object
                    description: |-
                      For each secret that the statements name (`SECRET 'kafka_pw'`): a key of a Secret in the job's namespace. In a cluster its value is
                      mounted into the worker and stands in no other object.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: 'secretRefs: a name must begin with a letter or ''_''
                        and consist of at most 63 letters, digits, ''_'', ''-'' and
                        ''.'''
                      rule: self.all(name, name.matches('^[A-Za-z_][A-Za-z0-9_.-]{0,62}$'))
                  secrets:
                    description: The same as a list, for tools that find the names
                      of Secrets by their paths, as Kustomize does.
                    items:
                      description: A secret that the statements name, and where its
                        value is.
                      properties:
                        key:
                          description: The key in its data.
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
                          description: The Secret's name.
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
                - message: 'secrets: a name that is in secretRefs, too, must have
                    the same Secret and key there'
                  rule: '!has(self.secrets) || !has(self.secretRefs) || self.secrets.all(one,
                    !(one.name in self.secretRefs) || (self.secretRefs[one.name].name
                    == one.secret && self.secretRefs[one.name].key == one.key))'
              state:
                default: Running
                description: Whether the job runs. A suspended job keeps its objects
                  and volumes, and has no pod. Only in a cluster.
                enum:
                - Running
                - Suspended
                type: string
              storage:
                description: The worker's volume; an emptyDir when left out. Only
                  in a cluster.
                nullable: true
                properties:
                  retention:
                    default: Retain
                    description: What becomes of the volumes when the job is deleted.
                    enum:
                    - Retain
                    - Delete
                    type: string
                  size:
                    description: 'Size of the volume. A volume only grows: one that
                      has more stays as it is, so a size that its class can''t give
                      may be taken back.'
                    maxLength: 24
                    minimum: 1
                    pattern: ^[0-9]{1,15}([.][0-9]{1,3})?(k|Ki|M|Mi|G|Gi|T|Ti)?$
                    x-kubernetes-int-or-string: true
                  storageClassName:
                    description: The StorageClass; the cluster's default when left
                      out.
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
              template:
                description: |-
                  A PodTemplateSpec that is merged over the operator's: maps by key, lists of named things by name. It can't change what the operator
                  needs to run the job (the worker's image, command, ports, resources, and the mounts of its own volumes). Only in a cluster.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              ttlSecondsAfterFinished:
                description: Seconds after its end at which a finished job is deleted.
                  Only in a cluster.
                format: int64
                maximum: 315360000
                minimum: 0
                nullable: true
                type: integer
              upgrade:
                description: How a changed job replaces the running one. Only in a
                  cluster.
                nullable: true
                properties:
                  mode:
                    description: What the new job begins with; Stateless when left
                      out.
                    enum:
                    - Savepoint
                    - LastState
                    - Stateless
                    type: string
                  progressDeadlineSeconds:
                    default: 600
                    description: Seconds within which a start must lead to a ready
                      worker; after that the condition Stalled says what holds it
                      up. It is still tried.
                    format: int64
                    maximum: 86400
                    minimum: 10
                    type: integer
                  rollback:
                    default: Never
                    description: What happens when a changed job isn't ready within
                      progressDeadlineSeconds.
                    enum:
                    - Automatic
                    - Never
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
            - message: 'storage can''t be added or removed: the volumes of a job are
                made with it; make a new job'
              rule: has(self.storage) == has(oldSelf.storage)
          status:
            default:
              observedGeneration: -1
            description: What the operator found and did.
            nullable: true
            properties:
              checking:
                description: The revision whose plan is being checked.
                nullable: true
                type: string
              conditions:
                description: Ready, Running and PlanValid always; Reconciling and
                  Stalled only while they are True.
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
              deployed:
                description: What was started last.
                nullable: true
                properties:
                  at:
                    description: When it was ordered.
                    format: date-time
                    type: string
                  engineVersion:
                    description: Version of the engine, as its worker said.
                    nullable: true
                    type: string
                  epoch:
                    description: Its deploy epoch.
                    format: int64
                    minimum: 0
                    type: integer
                  generation:
                    description: Generation of the manifest it was made from.
                    format: int64
                    type: integer
                  image:
                    description: The image, the operator's default put in.
                    type: string
                  planHash:
                    description: SHA-256 of the plan, as its worker said.
                    nullable: true
                    type: string
                  rendererVersion:
                    description: Which version of the operator's templates its objects
                      were made by; it stays while the job isn't changed, so that
                      a new operator restarts nothing.
                    format: int64
                    minimum: 0
                    type: integer
                  revision:
                    description: Name of the ConfigMap with the manifest that the
                      worker reads.
                    type: string
                  startedAt:
                    description: When the first worker of this run was ordered; a
                      restart doesn't set it anew, a change and a resume do. `activeDeadlineSeconds`
                      counts from here.
                    format: date-time
                    type: string
                  suspended:
                    default: false
                    description: Whether it was suspended since.
                    type: boolean
                  wasReady:
                    default: false
                    description: Whether its worker was ready in this epoch.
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
                description: The highest deploy epoch that was ever ordered. It never
                  goes back.
                format: int64
                minimum: 0
                type: integer
              lag:
                description: How far the job is behind its input.
                nullable: true
                properties:
                  seconds:
                    description: Seconds between the newest event time that was read
                      and the clock.
                    format: int64
                    type: integer
                required:
                - seconds
                type: object
              observedGeneration:
                description: The generation of the manifest that the rest of the status
                  speaks of.
                format: int64
                nullable: true
                type: integer
              operation:
                description: What is being done. Written before anything is done.
                nullable: true
                properties:
                  attempts:
                    default: 0
                    description: How often the step failed.
                    format: int64
                    minimum: 0
                    type: integer
                  fromEpoch:
                    description: The epoch that ends.
                    format: int64
                    minimum: 0
                    type: integer
                  id:
                    description: 'Its name in every order to a worker: orders that
                      carry the same one are the same.'
                    type: string
                  image:
                    description: The image of that revision, the operator's default
                      put in.
                    nullable: true
                    type: string
                  lastError:
                    description: What went wrong last.
                    nullable: true
                    type: string
                  reason:
                    description: Why it is done, for people.
                    nullable: true
                    type: string
                  rendererVersion:
                    description: The version of the operator's templates that the
                      objects are made by, where it starts workers.
                    format: int64
                    minimum: 0
                    nullable: true
                    type: integer
                  startedAt:
                    description: When it began.
                    format: date-time
                    type: string
                  step:
                    description: How far it is.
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
                    description: When the step began.
                    format: date-time
                    type: string
                  targetGeneration:
                    description: The generation it brings about.
                    format: int64
                    type: integer
                  targetRevision:
                    description: The revision it brings about, where it starts workers.
                    nullable: true
                    type: string
                  toEpoch:
                    description: The epoch that begins; the same as `fromEpoch` where
                      none does.
                    format: int64
                    minimum: 0
                    type: integer
                  token:
                    default: 0
                    description: 'Fencing token of the operator that began it: how
                      often the lease had changed hands.'
                    format: int64
                    minimum: 0
                    type: integer
                  type:
                    description: What.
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
                description: How the deployed job ended, when it did.
                nullable: true
                properties:
                  at:
                    description: When.
                    format: date-time
                    type: string
                  generation:
                    description: Generation of the manifest that ended.
                    format: int64
                    type: integer
                  kind:
                    description: How.
                    enum:
                    - Finished
                    - Failed
                    type: string
                  message:
                    description: For people.
                    type: string
                  reason:
                    description: '`Finished`, `RestartsExhausted`, `DeadlineExceeded`,
                      `StateLost`.'
                    type: string
                required:
                - at
                - generation
                - kind
                - message
                - reason
                type: object
              phase:
                description: A summary of where a job is in its life.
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
                description: What planning the newest manifest said.
                nullable: true
                properties:
                  engineVersion:
                    description: Version of the engine that planned.
                    nullable: true
                    type: string
                  image:
                    description: The image that planned it.
                    type: string
                  message:
                    description: 'Why not: a code, a place and a sentence for each
                      of the first errors.'
                    nullable: true
                    type: string
                  planHash:
                    description: SHA-256 of the plan.
                    nullable: true
                    type: string
                  reason:
                    description: 'One word for why not: `PlanInvalid`, or `RolledBack`
                      where it planned and didn''t come up.'
                    nullable: true
                    type: string
                  revision:
                    description: The revision that was planned.
                    type: string
                  valid:
                    description: Whether it can be run.
                    type: boolean
                required:
                - image
                - revision
                - valid
                type: object
              readyReplicas:
                default: 0
                description: Pods that are ready.
                format: int32
                type: integer
              replicas:
                default: 0
                description: Pods there are.
                format: int32
                type: integer
              restartNonce:
                description: The value of the annotation `tiderace.dev/restart` that
                  was last acted on.
                nullable: true
                type: string
              restarts:
                description: Failures of workers.
                nullable: true
                properties:
                  backoffUntil:
                    description: Until when the next start waits.
                    format: date-time
                    nullable: true
                    type: string
                  count:
                    default: 0
                    description: All since the job was created.
                    format: int64
                    minimum: 0
                    type: integer
                  lastReason:
                    description: 'Why the last one: what the worker said as it ended,
                      or what became of its pod.'
                    nullable: true
                    type: string
                  lastTime:
                    description: When.
                    format: date-time
                    nullable: true
                    type: string
                  podRestarts:
                    default: 0
                    description: How many of them are in `count`.
                    format: int32
                    type: integer
                  podUid:
                    description: The pod whose container restarts are counted.
                    nullable: true
                    type: string
                  window:
                    description: Their times, the newest last.
                    items:
                      description: Time is a wrapper around time.Time which supports
                        correct marshaling to YAML and JSON.  Wrappers are provided
                        for many of the factory methods that the time package offers.
                      format: date-time
                      type: string
                    type: array
                  windowCount:
                    default: 0
                    description: 'Those that the restart policy counts: within its
                      window, since the job was last changed.'
                    format: int64
                    minimum: 0
                    type: integer
                type: object
              rows:
                description: Rows of the running epoch, as its worker last said.
                nullable: true
                properties:
                  dropped:
                    description: Dropped, for whatever cause.
                    format: int64
                    minimum: 0
                    type: integer
                  read:
                    description: Taken in.
                    format: int64
                    minimum: 0
                    type: integer
                  written:
                    description: Given to sinks.
                    format: int64
                    minimum: 0
                    type: integer
                required:
                - dropped
                - read
                - written
                type: object
              selector:
                description: Selects the job's workers, as text.
                nullable: true
                type: string
              stableImage:
                description: The image that this revision ran with.
                nullable: true
                type: string
              stableRevision:
                description: 'The revision that was last seen ready: what a rollback
                  returns to.'
                nullable: true
                type: string
              workers:
                description: The job's workers and their volumes.
                properties:
                  checkpointed:
                    description: Set once the job has completed a checkpoint. From
                      then on it does not start with empty state.
                    nullable: true
                    properties:
                      claimUids:
                        description: The uids of the volume claims that held the checkpoint,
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
                        description: Whether the workers check a replaced volume themselves.
                          Those of version 0.1 do not.
                        type: boolean
                    required:
                    - definition
                    - revision
                    type: object
                  count:
                    description: The number of workers that the job was deployed with.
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
                          description: The uid of its volume claim.
                          nullable: true
                          type: string
                        missingSince:
                          description: Since when it has been missing.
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
                          description: The uid of its pod.
                          nullable: true
                          type: string
                        recentFailures:
                          default: 0
                          description: Its failures since rows last flowed. Workers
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
                      type: object
                    type: array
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
        - message: 'metadata.name may have at most 45 characters: names of pods are
            made from it'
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
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'A snapshot of a streaming job''s state. Snapshots are not yet
          available: each object says so in its conditions.'
        properties:
          spec:
            description: Which job a snapshot is of. It can't change.
            properties:
              jobRef:
                description: The job, in the same namespace.
                properties:
                  name:
                    description: The name.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - name
                type: object
            required:
            - jobRef
            type: object
            x-kubernetes-validations:
            - message: 'spec can''t change: take another snapshot'
              rule: self == oldSelf
          status:
            default:
              observedGeneration: -1
            description: What the operator says of a snapshot.
            nullable: true
            properties:
              conditions:
                description: Complete; Stalled while nothing can be done.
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
              observedGeneration:
                description: The generation that the rest of the status speaks of.
                format: int64
                nullable: true
                type: integer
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/part-of: tiderace
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: tiderace
      app.kubernetes.io/instance: tiderace
      app.kubernetes.io/component: operator
  policyTypes: [Ingress]
  ingress:
    # Metrics: from anywhere in the cluster; they hold names of jobs and no data.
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/part-of: tiderace

---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tiderace-operator
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.2.0"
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
  - patch
  - delete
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/part-of: tiderace
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tiderace-operator}
subjects:
- kind: ServiceAccount
  name: tiderace-operator
  namespace: tiderace-system

---
# The operator's own namespace: its Lease and, where it makes one, the webhook's certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: tiderace-operator
  namespace: tiderace-system
  labels:
    app.kubernetes.io/name: tiderace
    app.kubernetes.io/instance: tiderace
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
        app.kubernetes.io/version: "0.2.0"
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
          image: ghcr.io/tiderace/tiderace-operator:0.2.0
          imagePullPolicy: IfNotPresent
          args:
            - run
            - --default-image=ghcr.io/tiderace/tiderace:0.2.0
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
