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
      {{- $affinity := .Values.voters.affinity | default dict }}
      affinity:
        {{- with $affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey $affinity "podAntiAffinity") }}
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
        {{- end }}
      {{- with .Values.voters.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ set (deepCopy .) "labelSelector" (.labelSelector | default (fromJson $selector)) | toJson }}
        {{- end }}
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
{{- $service := .Values.service | default dict }}
# For clients: any voter that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "thane.fullname" . }}
  labels: {{- merge (include "thane.labels" $voters | fromYaml) ($service.labels | default dict) | toYaml | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- range $field, $value := omit $service "labels" "annotations" "port" "nodePort" }}
  {{- if $value }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector: {{- include "thane.selector" $voters | nindent 4 }}
  ports: {{- include "thane.clientPorts" (dict "Values" .Values "service" $service) | nindent 4 }}
{{- end }}
