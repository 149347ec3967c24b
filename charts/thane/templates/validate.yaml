{{- if include "thane.enabled" . }}
{{- /* A ConfigMap reaches every pod that restarts, so an invalid setting could cost the quorum even if the rollout stops. */}}
{{- $components := ternary (list "voters" "agents") (list "voters") .Values.agents.enabled }}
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
  containers:
    {{- range $components }}
    - name: {{ . }}
      {{- include "thane.containerSettings" $ | nindent 6 }}
      args: [validate, /etc/thane/config/{{ . }}.toml, /etc/thane/config/{{ . }}.json]
      resources:
        limits: {cpu: 100m, memory: 64Mi}
      volumeMounts:
        - {name: config, mountPath: /etc/thane/config, readOnly: true}
        {{- if $.Values.tlsSecretName }}
        - {name: tls, mountPath: /etc/thane/tls, readOnly: true}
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
{{- end }}
