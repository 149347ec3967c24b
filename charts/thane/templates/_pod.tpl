{{/* The pod template of voters and agents. It does not depend on the number of voters, so scaling restarts no pod. */}}
{{- define "thane.pod" -}}
{{- $values := get .Values .component }}
{{- $isVoter := eq .component "voters" -}}
metadata:
  labels:
    {{- include "thane.labels" . | nindent 4 }}
    {{- with $values.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    checksum/config: {{ include "thane.config" . | sha256sum }}
    prometheus.io/scrape: "true"
    prometheus.io/port: "9373"
    {{- with $values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "thane.podSettings" . | nindent 2 }}
  {{- with include "thane.serviceAccountName" . }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  automountServiceAccountToken: {{ (.Values.serviceAccount).automountServiceAccountToken | default false }}
  containers:
    - name: thane
      {{- include "thane.containerSettings" . | nindent 6 }}
      args:
        - agent
        - -config-file=/etc/thane/host.toml
        - -config-file=/etc/thane/config/thane.json
        - -node=$(MEMBER_NAME)
        - -bind=$(POD_IP)
        - -retry-join={{ include "thane.fullname" . }}-voters
        # Pod addresses are reused. The label keeps two installations apart, even if they have the same Secret.
        - -label={{ .Release.Namespace }}/{{ include "thane.fullname" . }}
        # If the Secret is incomplete, the agent fails instead of running unprotected.
        - -identity=required
        - -acl
        - -data-dir=/var/lib/thane/data
        - -http-addr=:8500
        - -metrics-addr=:9373
        {{- if .Values.expose.rpc }}
        - -rpc-addr=:7373
        {{- end }}
        {{- if .Values.expose.dns }}
        - -dns-addr=:8600
        {{- end }}
      env:
        - name: MEMBER_NAME
          valueFrom:
            fieldRef: {fieldPath: {{ ternary "metadata.name" "spec.nodeName" $isVoter }}}
        - name: POD_IP
          valueFrom:
            fieldRef: {fieldPath: status.podIP}
        {{- range $values.extraEnvVars }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {name: gossip-tcp, containerPort: 7946}
        - {name: gossip-udp, containerPort: 7946, protocol: UDP}
        - {name: http, containerPort: 8500}
        - {name: metrics, containerPort: 9373}
      readinessProbe:
        httpGet: {path: /v1/thane/ready, port: http, scheme: {{ empty .Values.tlsSecretName | ternary "HTTP" "HTTPS" }}}
        periodSeconds: 2
        timeoutSeconds: 2
      # A restart does not restore a quorum, so this probe reads only the agent's own state.
      livenessProbe:
        httpGet: {path: /metrics, port: metrics}
        initialDelaySeconds: 120
        timeoutSeconds: 5
        failureThreshold: 6
      # Keep serving until the Services have stopped sending new connections to this pod.
      lifecycle:
        preStop:
          sleep: {seconds: 3}
      resources: {{ toJson $values.resources }}
      volumeMounts:
        # Each container sees only its own join token.
        - name: hosts
          mountPath: /etc/thane/host.toml
          subPathExpr: {{ ternary "$(MEMBER_NAME).toml" "host.toml" $isVoter }}
          readOnly: true
        - {name: config, mountPath: /etc/thane/config, readOnly: true}
        - {name: data, mountPath: /var/lib/thane}
        {{- if .Values.tlsSecretName }}
        - {name: tls, mountPath: /etc/thane/tls, readOnly: true}
        {{- end }}
        {{- range $values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - name: hosts
      secret:
        secretName: {{ include "thane.secretName" . | quote }}
        defaultMode: 0440
        {{- if not $isVoter }}
        items: [{key: {{ quote $values.file }}, path: host.toml}]
        {{- end }}
    - name: config
      configMap: {name: {{ include "thane.fullname" . }}-{{ .component }}}
    {{- with .Values.tlsSecretName }}
    - name: tls
      secret: {secretName: {{ quote . }}, defaultMode: 0440}
    {{- end }}
    {{- if $values.hostPath }}
    - name: data
      hostPath: {path: {{ quote $values.hostPath }}, type: Directory}
    {{- else if not $isVoter }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- range $values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{- define "thane.podSettings" -}}
{{- $values := get .Values .component -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
priorityClassName: {{ quote $values.priorityClassName }}
securityContext: {{ include "thane.override" (list "thane.podSecurityContext" $values.podSecurityContext) }}
{{- end }}

{{- define "thane.containerSettings" -}}
{{- $repository := required "image.repository is not set; push the image to your registry, and name it here" .Values.image.repository -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ include "thane.override" (list "thane.containerSecurityContext" (get .Values .component).containerSecurityContext) }}
{{- end }}

{{- /* These defaults are not in values.yaml, because `--reuse-values` would drop them. */}}
{{- define "thane.podSecurityContext" -}}
runAsNonRoot: true
runAsUser: 7946
runAsGroup: 7946
fsGroup: 7946
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "thane.containerSecurityContext" -}}
readOnlyRootFilesystem: true
allowPrivilegeEscalation: false
capabilities: {drop: [ALL]}
{{- end }}

{{- /* Takes the name of a template and a map. Merges the map into the template's fields, and removes those in its list `omit`. */}}
{{- define "thane.override" -}}
{{- $changes := last . | default dict }}
{{- $fields := mergeOverwrite (include (first .) dict | fromYaml) (deepCopy $changes) }}
{{- range append ($changes.omit | default list) "omit" }}
{{- $_ := unset $fields . }}
{{- end }}
{{- toJson $fields }}
{{- end }}
