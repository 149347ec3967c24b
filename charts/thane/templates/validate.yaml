{{- if include "thane.enabled" . }}
{{- /* A ConfigMap reaches every pod that restarts, so an invalid setting could cost the quorum even if the rollout stops. */}}
{{- $components := ternary (list "voters" "agents") (list "voters") .Values.agents.enabled }}
{{- /* Settings may name files in extra volumes. Claims are skipped, because a running pod may hold them. */}}
{{- $volumes := dict }}
{{- range $component := $components }}
  {{- range (get $.Values .).extraVolumes }}
    {{- if not .persistentVolumeClaim }}
      {{- $volume := deepCopy . }}
      {{- /* The same upgrade may create the ConfigMap or Secret, after this pod has run. */}}
      {{- range pick $volume "configMap" "secret" }}
        {{- $_ := set . "optional" true }}
      {{- end }}
      {{- $_ := set $volumes (print $component "-" .name) $volume }}
    {{- end }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "thane.fullname" . }}-validate
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- range $components }}
    {{ . }}: {{ include "thane.config" (dict "component" . "Values" $.Values) | quote }}
    {{- end }}
spec:
  restartPolicy: Never
  {{- include "thane.podSettings" (dict "component" "voters" "Values" .Values) | nindent 2 }}
  {{- /* This pod runs before Helm creates anything, so it can use only an existing service account. */}}
  {{- if and (.Values.serviceAccount).name (not .Values.serviceAccount.create) }}
  serviceAccountName: {{ quote .Values.serviceAccount.name }}
  {{- end }}
  automountServiceAccountToken: false
  {{- with (.Values.voters.affinity).nodeAffinity }}
  affinity: {nodeAffinity: {{ toJson . }}}
  {{- end }}
  containers:
    {{- range $component := $components }}
    - name: {{ . }}
      {{- include "thane.containerSettings" (dict "component" . "Values" $.Values "Chart" $.Chart) | nindent 6 }}
      args: [validate, /etc/thane/config/{{ . }}.toml, /etc/thane/config/{{ . }}.json]
      resources:
        limits: {cpu: 100m, memory: 64Mi}
      volumeMounts:
        - {name: config, mountPath: /etc/thane/config, readOnly: true}
        {{- if $.Values.tlsSecretName }}
        - {name: tls, mountPath: /etc/thane/tls, readOnly: true}
        {{- end }}
        {{- range (get $.Values .).extraVolumeMounts }}
        {{- if hasKey $volumes (print $component "-" .name) }}
        - {{ set (omit . "subPathExpr") "name" (print $component "-" .name) | toJson }}
        {{- end }}
        {{- end }}
    {{- end }}
  volumes:
    - name: config
      projected:
        defaultMode: 0440
        sources:
          {{- range $components }}
          {{- $file := eq . "voters" | ternary (print (include "thane.fullname" $) "-0.toml") $.Values.agents.file }}
          - secret:
              name: {{ include "thane.secretName" $ | quote }}
              items: [{key: {{ quote $file }}, path: {{ . }}.toml}]
          - downwardAPI:
              items: [{path: {{ . }}.json, fieldRef: {fieldPath: "metadata.annotations['{{ . }}']"}}]
          {{- end }}
    {{- with .Values.tlsSecretName }}
    - name: tls
      secret: {secretName: {{ quote . }}, defaultMode: 0440}
    {{- end }}
    {{- range $name, $volume := $volumes }}
    - {{ set $volume "name" $name | toJson }}
    {{- end }}
{{- end }}
