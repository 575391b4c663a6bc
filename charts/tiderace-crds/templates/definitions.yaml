{{- /* The files are copies of crds/yaml. They are rendered as templates, because Helm never upgrades a crds/ folder. */ -}}
{{- range $path, $_ := .Files.Glob "files/*.yaml" }}
{{- $definition := $.Files.Get $path | fromYaml }}
{{- $annotations := merge (dict) $.Values.annotations }}
{{- if $.Values.keep }}
{{- $_ := set $annotations "helm.sh/resource-policy" "keep" }}
{{- end }}
{{- $labels := merge (dict "app.kubernetes.io/name" "tiderace" "app.kubernetes.io/component" "crds" "app.kubernetes.io/managed-by" $.Release.Service) $.Values.labels }}
{{- $_ := set $definition.metadata "labels" $labels }}
{{- with $annotations }}
{{- $_ := set $definition.metadata "annotations" . }}
{{- end }}
---
{{ toYaml $definition }}
{{- end }}
