{{/* Templates that depend on `.component` ("voters" or "agents") take the root context with that key added. */}}
{{/* `helm upgrade --reuse-values` keeps the previous chart's defaults, so any value that 0.1.1 did not have may be missing. */}}

{{- define "thane.enabled" -}}
{{ if ne (toString .Values.enabled) "false" }}true{{ end }}
{{- end }}

{{- define "thane.fullname" -}}
{{- $name := .Values.nameOverride | default "" }}
{{- .Values.fullnameOverride | default (contains $name .Release.Name | ternary .Release.Name (print .Release.Name "-" $name)) }}
{{- end }}

{{- /* Selectors are immutable. In a renamed subchart, `.Chart.Name` is the alias, which keeps two copies in one release apart. */}}
{{- define "thane.selector" -}}
{{- $name := eq (include "thane.fullname" .) .Release.Name | ternary "thane" .Chart.Name -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default $name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- with .component }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{- define "thane.labels" -}}
{{ include "thane.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "thane.secretName" -}}
{{ .Values.secretName | default (include "thane.fullname" .) }}
{{- end }}

{{- define "thane.serviceAccountName" -}}
{{- $account := .Values.serviceAccount | default dict }}
{{- $account.name | default (empty $account.create | ternary "" (include "thane.fullname" .)) }}
{{- end }}

{{- /* `.service` optionally holds the settings of the Service. */}}
{{- define "thane.clientPorts" -}}
- name: http
  port: {{ (.service).port | default 8500 }}
  {{- if ne (int ((.service).port | default 8500)) 8500 }}
  targetPort: http
  {{- end }}
  {{- with (.service).nodePort }}
  nodePort: {{ . }}
  {{- end }}
{{- if .Values.expose.rpc }}
- {name: rpc, port: 7373}
{{- end }}
{{- if .Values.expose.dns }}
- {name: dns-tcp, port: 8600}
- {name: dns-udp, port: 8600, protocol: UDP}
{{- end }}
{{- end }}

{{- define "thane.config" -}}
{{- $config := dict }}
{{- if .Values.tlsSecretName }}
{{- $config = dict "http_cert_file" "/etc/thane/tls/tls.crt" "http_key_file" "/etc/thane/tls/tls.key" }}
{{- end }}
{{- /* An agent that loses its data when it stops is leaving permanently. */}}
{{- if and (eq .component "agents") (not .Values.agents.hostPath) }}
{{- $_ := set $config "leave_on_terminate" true }}
{{- end }}
{{- mergeOverwrite $config (deepCopy .Values.config) (get .Values .component).config | toJson }}
{{- end }}

{{- define "thane.configMap" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "thane.fullname" . }}-{{ .component }}
  labels: {{- include "thane.labels" . | nindent 4 }}
data:
  thane.json: {{ include "thane.config" . | quote }}
{{- end }}
