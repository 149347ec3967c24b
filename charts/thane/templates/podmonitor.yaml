{{- if and (include "thane.enabled" .) .Values.metrics.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "thane.fullname" . }}
  labels:
    {{- include "thane.labels" . | nindent 4 }}
    {{- with .Values.metrics.podMonitorLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "thane.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
{{- end }}
