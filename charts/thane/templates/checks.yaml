{{- if include "thane.enabled" . }}
{{- /* Rejects dangerous changes before they are applied. `helm template` skips the checks that read the cluster. */}}
{{- $replicas := int .Values.voters.replicas }}
{{- $secret := include "thane.secretName" . }}
{{- $name := include "thane.fullname" . }}

{{- if and (ne $name .Release.Name) (gt (len $name) 52) }}
  {{- fail (printf "the name '%s' is longer than a StatefulSet's maximum of 52 characters; set a shorter fullnameOverride" $name) }}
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
