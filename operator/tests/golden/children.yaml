---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: 2a53fd019338bd0c
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: ade39e4d5c434943
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders-workers
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
spec:
  clusterIP: None
  ports:
  - name: admin
    port: 8443
    protocol: TCP
    targetPort: admin
  - name: peer
    port: 8444
    protocol: TCP
    targetPort: 8444
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: streamingjob
    tiderace.dev/job: orders
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: aaf28ae4c5fa1c69
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders-api
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
spec:
  ports:
  - name: admin
    port: 8443
    protocol: TCP
    targetPort: admin
  - name: health
    port: 8080
    protocol: TCP
    targetPort: health
  selector:
    app.kubernetes.io/name: streamingjob
    tiderace.dev/job: orders
  type: ClusterIP
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: 10c57b495e0b4edd
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
spec:
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: tiderace-system
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: streamingjob
          tiderace.dev/job: orders
    - podSelector:
        matchLabels:
          tiderace.dev/snapshot-of: orders
    ports:
    - port: admin
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: streamingjob
          tiderace.dev/job: orders
    ports:
    - port: 8444
      protocol: TCP
    - port: peer
      protocol: TCP
    - port: transfer
      protocol: TCP
  - ports:
    - port: health
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/name: streamingjob
      tiderace.dev/job: orders
  policyTypes:
  - Ingress
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: 1d7854a28ab6c759
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: streamingjob
      tiderace.dev/job: orders
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: a6f110c2a493654e
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
spec:
  podMetricsEndpoints:
  - path: /metrics
    port: health
  selector:
    matchLabels:
      app.kubernetes.io/name: streamingjob
      tiderace.dev/job: orders
---
apiVersion: v1
data:
  job.yaml: |
    apiVersion: tiderace.dev/v1alpha1
    kind: StreamingJob
    metadata:
      name: orders
      namespace: shop
    spec:
      config:
        engine.tick: 50ms
      image: tiderace:1
      imagePullSecrets:
      - name: regcred
      maxParallelism: 256
      replicas: 1
      resources:
        cpu: "4"
        memory: 8Gi
      sql:
        inline: |-
          SELECT 1
          FROM t
        secretRefs:
          kafka_pw:
            key: password
            name: kafka
      state: Running
      storage:
        retention: Retain
        size: "1"
        storageClassName: fast
      template:
        spec:
          containers:
          - env:
            - name: A
              value: b
            name: worker
          nodeSelector:
            disk: nvme
immutable: true
kind: ConfigMap
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: e416dbe1cbc9a123
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders-0123456789
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: f176d39e8deb74ac
  labels:
    app.kubernetes.io/component: check
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob-check
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/job: orders
  name: orders-0123456789-aba61f
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
spec:
  backoffLimit: 0
  completions: 1
  parallelism: 1
  template:
    metadata:
      annotations:
        config.linkerd.io/skip-inbound-ports: 8080,8443
        kubectl.kubernetes.io/default-container: check
        linkerd.io/inject: disabled
        tiderace.dev/inherited-labels: app.kubernetes.io/version,team
        tiderace.dev/revision: orders-0123456789
        traffic.sidecar.istio.io/excludeInboundPorts: 8080,8443
      labels:
        app.kubernetes.io/component: check
        app.kubernetes.io/instance: orders
        app.kubernetes.io/managed-by: tiderace-operator
        app.kubernetes.io/name: streamingjob-check
        app.kubernetes.io/part-of: tiderace
        app.kubernetes.io/version: "1"
        sidecar.istio.io/inject: "false"
        team: shop
        tiderace.dev/check: orders
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - check
        - --format
        - json
        - --termination-log
        - /dev/termination-log
        - /etc/tiderace/job
        image: tiderace:1
        name: check
        resources:
          limits:
            cpu: "1"
            memory: 512Mi
          requests:
            cpu: 100m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePath: /dev/termination-log
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/tiderace/job
          name: job
          readOnly: true
        - mountPath: /tmp
          name: tmp
      enableServiceLinks: false
      imagePullSecrets:
      - name: regcred
      nodeSelector:
        disk: nvme
      restartPolicy: Never
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: orders
      terminationGracePeriodSeconds: 1
      tolerations:
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
        tolerationSeconds: 0
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
        tolerationSeconds: 0
      volumes:
      - configMap:
          items:
          - key: job.yaml
            path: job.yaml
          name: orders-0123456789
        name: job
      - emptyDir:
          sizeLimit: 64Mi
        name: tmp
  ttlSecondsAfterFinished: 3600
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    tiderace.dev/inherited-labels: app.kubernetes.io/version,team
    tiderace.dev/rendered: 96f0807508dc757f
    tiderace.dev/revision: orders-0123456789
  labels:
    app.kubernetes.io/component: worker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: tiderace-operator
    app.kubernetes.io/name: streamingjob
    app.kubernetes.io/part-of: tiderace
    app.kubernetes.io/version: "1"
    team: shop
    tiderace.dev/epoch: "7"
    tiderace.dev/job: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: tiderace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: StreamingJob
    name: orders
    uid: uid-1
spec:
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 1
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: streamingjob
      tiderace.dev/job: orders
  serviceName: orders-workers
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
        config.linkerd.io/skip-inbound-ports: 8080,8443
        kubectl.kubernetes.io/default-container: worker
        tiderace.dev/inherited-labels: app.kubernetes.io/version,team
        tiderace.dev/revision: orders-0123456789
        traffic.sidecar.istio.io/excludeInboundPorts: 8080,8443
      labels:
        app.kubernetes.io/component: worker
        app.kubernetes.io/instance: orders
        app.kubernetes.io/managed-by: tiderace-operator
        app.kubernetes.io/name: streamingjob
        app.kubernetes.io/part-of: tiderace
        app.kubernetes.io/version: "1"
        team: shop
        tiderace.dev/epoch: "7"
        tiderace.dev/job: orders
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - serve
        env:
        - name: TIDERACE_DEPLOY_EPOCH
          value: "7"
        - name: TIDERACE_DRAIN_SECONDS
          value: "60"
        - name: TIDERACE_JOB_UID
          value: uid-1
        - name: POD_NAMESPACE
          value: shop
        - name: XDG_CACHE_HOME
          value: /var/lib/tiderace/.cache
        - name: TIDERACE_PEERS
          value: orders-{ordinal}.orders-workers.shop.svc:8444
        - name: TIDERACE_POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: TIDERACE_POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        - name: TIDERACE_RESCALE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.annotations['tiderace.dev/rescale']
        - name: A
          value: b
        image: tiderace:1
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /livez
            port: health
            scheme: HTTP
          periodSeconds: 10
          successThreshold: 1
          timeoutSeconds: 3
        name: worker
        ports:
        - containerPort: 8443
          name: admin
          protocol: TCP
        - containerPort: 8080
          name: health
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            path: /readyz
            port: health
            scheme: HTTP
          periodSeconds: 1
          successThreshold: 1
          timeoutSeconds: 3
        resources:
          limits:
            cpu: "4"
            memory: 8Gi
          requests:
            cpu: "4"
            memory: 8Gi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 1800
          httpGet:
            path: /startupz
            port: health
            scheme: HTTP
          periodSeconds: 1
          successThreshold: 1
          timeoutSeconds: 3
        terminationMessagePath: /dev/termination-log
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/tiderace/job
          name: job
          readOnly: true
        - mountPath: /etc/tiderace/tls
          name: tls
          readOnly: true
        - mountPath: /var/lib/tiderace
          name: work
        - mountPath: /tmp
          name: tmp
        - mountPath: /etc/tiderace/secrets
          name: secrets
          readOnly: true
      enableServiceLinks: false
      imagePullSecrets:
      - name: regcred
      nodeSelector:
        disk: nvme
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: orders
      terminationGracePeriodSeconds: 65
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: streamingjob
            tiderace.dev/job: orders
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: streamingjob
            tiderace.dev/job: orders
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - name: job
        projected:
          sources:
          - configMap:
              items:
              - key: job.yaml
                path: job.yaml
              name: orders-0123456789
          - configMap:
              items:
              - key: b0917c2556ee9b94
                path: checkpointed
              name: orders-checkpoint-marker
              optional: true
      - name: tls
        secret:
          defaultMode: 288
          secretName: orders-worker-tls
      - emptyDir:
          sizeLimit: 64Mi
        name: tmp
      - name: secrets
        projected:
          defaultMode: 288
          sources:
          - secret:
              items:
              - key: password
                path: kafka_pw
              name: kafka
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      labels:
        app.kubernetes.io/component: worker
        app.kubernetes.io/managed-by: tiderace-operator
        app.kubernetes.io/name: streamingjob
        app.kubernetes.io/part-of: tiderace
        tiderace.dev/job: orders
      name: work
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 50Gi
      storageClassName: fast
      volumeMode: Filesystem
