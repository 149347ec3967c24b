{{- if and (include "thane.enabled" .) .Values.agents.enabled }}
{{- $agents := dict "component" "agents" "Values" .Values "Release" .Release "Chart" .Chart }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "thane.fullname" . }}-agents
  labels: {{- include "thane.labels" $agents | nindent 4 }}
spec:
  updateStrategy: {{ toJson .Values.agents.updateStrategy }}
  selector:
    matchLabels: {{- include "thane.selector" $agents | nindent 6 }}
  template:
    {{- include "thane.pod" $agents | nindent 4 }}
      {{- with .Values.agents.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
---
{{ include "thane.configMap" $agents }}
---
# For clients: the agent on the client's node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "thane.fullname" . }}-agents
  labels: {{- include "thane.labels" $agents | nindent 4 }}
spec:
  internalTrafficPolicy: Local
  # An agent that has lost the voters is not ready, but still serves the catalog and the store.
  publishNotReadyAddresses: true
  selector: {{- include "thane.selector" $agents | nindent 4 }}
  ports: {{- include "thane.clientPorts" . | nindent 4 }}
{{- end }}
