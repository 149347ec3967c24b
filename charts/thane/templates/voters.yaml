{{- if include "thane.enabled" . }}
{{- $voters := dict "component" "voters" "Values" .Values "Release" .Release "Chart" .Chart }}
{{- $selector := dict "matchLabels" (include "thane.selector" $voters | fromYaml) | toJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "thane.fullname" . }}
  labels: {{- include "thane.labels" $voters | nindent 4 }}
spec:
  serviceName: {{ include "thane.fullname" . }}-voters
  replicas: {{ .Values.voters.replicas }}
  # Voters need each other to become ready, so they start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {{ toJson .Values.voters.updateStrategy }}
  selector: {{ $selector }}
  template:
    {{- include "thane.pod" $voters | nindent 4 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.voters.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {{ $selector }}}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm: {topologyKey: {{ . }}, labelSelector: {{ $selector }}}
            {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.voters.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.voters.storage.size }}}
---
{{ include "thane.configMap" $voters }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "thane.fullname" . }}
  labels: {{- include "thane.labels" $voters | nindent 4 }}
spec:
  maxUnavailable: 1
  selector: {{ $selector }}
---
# The seeds. Voters must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "thane.fullname" . }}-voters
  labels: {{- include "thane.labels" $voters | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "thane.selector" $voters | nindent 4 }}
  ports:
    - {name: gossip, port: 7946}
---
# For clients: any voter that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "thane.fullname" . }}
  labels: {{- include "thane.labels" $voters | nindent 4 }}
spec:
  selector: {{- include "thane.selector" $voters | nindent 4 }}
  ports: {{- include "thane.clientPorts" . | nindent 4 }}
{{- end }}
