{{- if and (include "thane.enabled" .) (.Values.metrics.prometheusRule).enabled }}
{{- $values := .Values.metrics.prometheusRule }}
{{- if not (or $values.selector .Values.metrics.podMonitor) }}
  {{- fail "the alert rules would match no metrics; set metrics.podMonitor=true or metrics.prometheusRule.selector" }}
{{- end }}
{{- $selector := $values.selector | default (printf "job=\"%s/%s\"" .Release.Namespace (include "thane.fullname" .)) }}
{{- /* The file is a symbolic link. `helm package` stores its content. */}}
{{- $groups := (.Files.Get "thane.rules.yml" | fromYaml).groups }}
{{- if not $groups }}
  {{- fail "the chart's thane.rules.yml has no rules; use the packaged chart, or a checkout with symbolic links" }}
{{- end }}
{{- /* Add the selector to every metric, so that two installations do not alert on each other. */}}
{{- range $groups }}
  {{- range .rules }}
    {{- $expr := regexReplaceAll `\b(thane_\w+)(?:\{([^}]*)\})?` .expr `${1}{job="thane",${2}}` | replace ",}" "}" }}
    {{- $_ := set . "expr" (replace `job="thane"` $selector $expr) }}
  {{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "thane.fullname" . }}
  labels: {{- merge (include "thane.labels" . | fromYaml) ($values.labels | default dict) | toYaml | nindent 4 }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
