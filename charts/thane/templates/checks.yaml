{{- if include "thane.enabled" . }}
{{- /* Rejects dangerous changes before they are applied. `helm template` skips the checks that read the cluster. */}}
{{- $replicas := int .Values.voters.replicas }}
{{- $secret := include "thane.secretName" . }}
{{- $name := include "thane.fullname" . }}

{{- if and (ne $name .Release.Name) (gt (len $name) 52) }}
  {{- fail (printf "the name '%s' is longer than a StatefulSet's maximum of 52 characters; set a shorter fullnameOverride" $name) }}
{{- end }}

{{- if not .Values.allowPlaintextTokens }}
  {{- if not .Values.tlsSecretName }}
    {{- fail "tokens would cross the network in clear text; set tlsSecretName to serve HTTPS, or set allowPlaintextTokens=true if the network is private or encrypted" }}
  {{- end }}
  {{- if .Values.expose.rpc }}
    {{- fail "the RPC has no TLS, so tokens would cross the network in clear text; turn off expose.rpc, or set allowPlaintextTokens=true if the network is private or encrypted" }}
  {{- end }}
{{- end }}

{{- range $component := list "voters" "agents" }}
  {{- $values := get $.Values . }}
  {{- range $label, $_ := include "thane.labels" (set (pick $ "Values" "Release" "Chart") "component" .) | fromYaml }}
    {{- if hasKey ($values.podLabels | default dict) $label }}
      {{- fail (printf "%s.podLabels contains '%s', which the chart sets; remove it" $component $label) }}
    {{- end }}
  {{- end }}
  {{- range $values.extraEnvVars }}
    {{- if has .name (list "MEMBER_NAME" "POD_IP") }}
      {{- fail (printf "%s.extraEnvVars contains '%s', which the chart sets; remove it" $component .name) }}
    {{- end }}
  {{- end }}
  {{- $volumes := list }}
  {{- range $values.extraVolumes }}
    {{- if has .name (concat $volumes (list "hosts" "config" "data" "tls")) }}
      {{- fail (printf "the name '%s' in %s.extraVolumes is already in use; choose a different name" .name $component) }}
    {{- end }}
    {{- $volumes = append $volumes .name }}
  {{- end }}
  {{- range $values.extraVolumeMounts }}
    {{- if not (has .name $volumes) }}
      {{- fail (printf "%s.extraVolumeMounts names the unknown volume '%s'; add it to %s.extraVolumes" $component .name $component) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $service := .Values.service | default dict }}
{{- range $field := list "nodePort" "externalTrafficPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- $types := hasPrefix "loadBalancer" . | ternary (list "LoadBalancer") (list "NodePort" "LoadBalancer") }}
  {{- if and (get $service .) (not (has $service.type $types)) }}
    {{- fail (printf "service.%s does not apply to this type of Service; set service.type to %s" . (join " or " $types)) }}
  {{- end }}
{{- end }}

{{- with (lookup "v1" "Secret" .Release.Namespace $secret).data }}
  {{- $files := . }}
  {{- range list "operator.key" "env" }}
    {{- if hasKey $files . }}
      {{- fail (printf "the Secret '%s' contains %s, which must stay outside the cluster; include only the *.toml files" $secret .) }}
    {{- end }}
  {{- end }}
  {{- range until $replicas }}
    {{- $voter := printf "%s-%d" $name . }}
    {{- if not (hasKey $files (print $voter ".toml")) }}
      {{- fail (printf "the Secret '%s' has no %s.toml; list %s in 'thane init -voters', and update the Secret" $secret $voter $voter) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- range untilStep $replicas (int .spec.replicas) 1 }}
    {{- $voter := printf "%s-%d" $name . }}
    {{- if not (has $voter $.Values.voters.removed) }}
      {{- fail (printf "scaling down could lose the quorum; run 'thane voters remove %s', and list it in voters.removed" $voter) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
