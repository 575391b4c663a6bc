{{- include "tiderace.alone" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "tiderace.operator" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "tiderace.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      {{- include "tiderace.selector" . | nindent 6 }}
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        {{- include "tiderace.labels" . | nindent 8 }}
        app.kubernetes.io/component: operator
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        kubectl.kubernetes.io/default-container: operator
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "tiderace.serviceAccount" . }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: 20
      securityContext: {{- include "tiderace.podSecurity" . | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "tiderace.image" (list .Values.image .) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - run
            - --default-image={{ include "tiderace.image" (list .Values.workerImage .) }}
            - --image-pull-policy={{ .Values.workerImage.pullPolicy }}
            - --lease-name={{ include "tiderace.operator" . }}
            - --lease-namespace=$(POD_NAMESPACE)
            - --identity=$(POD_NAME)
            - --health-port=8080
            - --log-format={{ .Values.logFormat }}
            {{- with .Values.tracing.endpoint }}
            - --otlp-endpoint={{ . }}
            {{- if $.Values.tracing.workers }}
            - --worker-otlp-endpoint={{ . }}
            {{- end }}
            {{- end }}
            {{- range .Values.watchNamespaces }}
            - --watch-namespace={{ . }}
            {{- end }}
            {{- with .Values.defaultUpgradeMode }}
            - --default-upgrade-mode={{ . }}
            {{- end }}
            {{- with .Values.architecture }}
            - --worker-architecture={{ . }}
            {{- end }}
            {{- /* The kubelet would expand $(NAME) in an argument, and turns $$ into $. */}}
            {{- with .Values.jobs.defaults }}
            - {{ printf "--job-defaults=%s" (toJson .) | replace "$" "$$" | quote }}
            {{- end }}
            {{- range $namespace, $defaults := .Values.jobs.namespaceDefaults }}
            - {{ printf "--namespace-defaults=%s=%s" $namespace (toJson $defaults) | replace "$" "$$" | quote }}
            {{- end }}
            {{- with (.Values.jobs.rollout).maxConcurrent }}
            - --rollout-max-concurrent={{ . }}
            {{- end }}
            {{- if (.Values.jobs.rollout).paused }}
            - --rollout-paused
            {{- end }}
            {{- range .Values.jobs.metricLabels }}
            - --metric-label={{ . }}
            {{- end }}
            {{- if .Values.jobs.nodeAutoscaler }}
            - --node-autoscaler
            {{- end }}
            {{- if .Values.jobs.allowPrivilegedPods }}
            - --allow-privileged-pods
            {{- end }}
            {{- range .Values.jobs.imagePullSecrets }}
            - --image-pull-secret={{ .name }}
            {{- end }}
            {{- range $label, $value := .Values.jobs.podMonitorLabels }}
            - {{ printf "--pod-monitor-label=%s=%s" $label $value | quote }}
            {{- end }}
            {{- if .Values.webhook.enabled }}
            - --webhook
            - --webhook-port=9443
            - --webhook-service={{ include "tiderace.webhook" . }}
            {{- if eq .Values.webhook.certificates "cert-manager" }}
            - --webhook-certificate-directory=/etc/tiderace/webhook
            {{- else }}
            - --webhook-configuration={{ include "tiderace.webhook" . }}
            {{- end }}
            - --planner-url=http://{{ include "tiderace.planner" . }}.{{ .Release.Namespace }}.svc:8080
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: RUST_LOG
              value: {{ .Values.logLevel | quote }}
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: health, containerPort: 8080}
            {{- if .Values.webhook.enabled }}
            - {name: webhook, containerPort: 9443}
            {{- end }}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "tiderace.containerSecurity" . | nindent 12 }}
          {{- if and .Values.webhook.enabled (eq .Values.webhook.certificates "cert-manager") }}
          volumeMounts:
            - {name: webhook, mountPath: /etc/tiderace/webhook, readOnly: true}
          {{- end }}
      {{- if and .Values.webhook.enabled (eq .Values.webhook.certificates "cert-manager") }}
      volumes:
        - name: webhook
          secret: {secretName: {{ include "tiderace.webhook" . }}-tls}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with include "tiderace.nodeSelector" . }}
      nodeSelector: {{- . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "tiderace.selector" . | nindent 20 }}
                    app.kubernetes.io/component: operator
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.replicas) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "tiderace.operator" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "tiderace.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tiderace.selector" . | nindent 6 }}
      app.kubernetes.io/component: operator
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tiderace.operator" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "tiderace.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tiderace.selector" . | nindent 6 }}
      app.kubernetes.io/component: operator
  policyTypes: [Ingress]
  ingress:
    # Metrics are open to the whole cluster; they contain job names, but no data.
    - ports:
        - {port: health}
        {{- if .Values.webhook.enabled }}
        - {port: webhook}
        {{- end }}
{{- end }}
