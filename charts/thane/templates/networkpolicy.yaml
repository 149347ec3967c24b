{{- if and (include "thane.enabled" .) (.Values.networkPolicy).enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $name := include "thane.fullname" . }}
{{- /* A parent chart's pods may have the same name and instance labels, but not these components. */}}
{{- $components := dict "key" "app.kubernetes.io/component" "operator" "In" "values" (list "voters" "agents") }}
{{- $members := dict "matchLabels" (include "thane.selector" . | fromYaml) "matchExpressions" (list $components) | toJson }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "thane.labels" . | nindent 4 }}
spec:
  podSelector: {{ $members }}
  # Health checks, DNS and other cells can be at any address, so egress is not restricted.
  policyTypes: [Ingress]
  ingress:
    # Gossip and Raft.
    - ports: [{port: 7946, protocol: TCP}, {port: 7946, protocol: UDP}]
      from:
        - podSelector: {{ $members }}
        - podSelector: {matchLabels: {{ dict (print $name "-member") "true" | toJson }}}
    # Clients. Kubernetes always admits the probes, because they come from the pod's node.
    - ports:
        {{- range include "thane.clientPorts" . | fromYamlArray }}
        - {port: {{ .port }}, protocol: {{ .protocol | default "TCP" }}}
        {{- end }}
      {{- if eq (toString $policy.allowExternal) "false" }}
      from:
        - podSelector: {{ $members }}
        - podSelector: {matchLabels: {{ dict (print $name "-client") "true" | toJson }}}
      {{- end }}
    - ports: [{port: 9373, protocol: TCP}]
      {{- with $policy.metricsFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- range $policy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
