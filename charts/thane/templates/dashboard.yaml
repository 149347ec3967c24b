{{- if and (include "thane.enabled" .) (.Values.metrics.dashboard).enabled }}
{{- $dashboard := .Files.Get "thane.dashboard.json" }}
{{- if not (fromJson $dashboard).panels }}
  {{- fail "the chart's thane.dashboard.json has no panels; use the packaged chart, or a checkout with symbolic links" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "thane.fullname" . }}-dashboard
  labels: {{- merge (include "thane.labels" . | fromYaml) (.Values.metrics.dashboard.labels | default dict) | toYaml | nindent 4 }}
data:
  thane.json: {{ quote $dashboard }}
{{- end }}
