{{- if and (include "thane.enabled" .) (.Values.serviceAccount).create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "thane.serviceAccountName" . | quote }}
  labels: {{- include "thane.labels" . | nindent 4 }}
  annotations: {{ .Values.serviceAccount.annotations | default dict | toJson }}
{{- end }}
