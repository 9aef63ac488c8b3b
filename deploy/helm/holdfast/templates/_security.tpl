{{/* The helpers that answer a question give "true" or nothing. */}}

{{- define "holdfast.certificatesSecret" -}}
{{ .Values.security.existingSecret | default (printf "%s-security" (include "holdfast.name" .)) }}
{{- end }}

{{- define "holdfast.keySecret" -}}
{{ .Values.security.existingKeySecret | default (printf "%s-key" (include "holdfast.name" .)) }}
{{- end }}

{{/* Whether a pod runs release 0.5.0 or an earlier one, which refuse security.key-file and security.insecure. */}}
{{- define "holdfast.predatesKeys" }}
{{- if regexMatch `^v?0\.[1-5]\.` (include "holdfast.imageTag" .) }}true{{ end }}
{{- end }}

{{/* Whether the cluster has a cluster key. Otherwise security.tls and security.tokens use its own certificates and tokens. */}}
{{- define "holdfast.hasKey" }}
{{- $security := .Values.security }}
{{- $isPossible := and $security.tls $security.tokens (not $security.existingSecret) }}
{{- if and $security.existingKeySecret (not $isPossible) }}
  {{- fail "security.existingKeySecret needs security.tls and security.tokens, and no security.existingSecret" }}
{{- end }}
{{- if and $isPossible (not (include "holdfast.predatesKeys" (dict "root" . "values" dict))) }}
  {{- /* A running cluster keeps its certificates. `helm template` looks nothing up, so the key's Job checks this again. */}}
  {{- if or $security.existingKeySecret
    (not (lookup "v1" "Secret" .Release.Namespace (include "holdfast.certificatesSecret" .)))
    (lookup "v1" "Secret" .Release.Namespace (include "holdfast.keySecret" .)) }}true{{ end }}
{{- end }}
{{- end }}

{{/* The end of a pod's arguments. These settings stay out of the ConfigMap, which a restarting pod of 0.5.0 reads too. */}}
{{- define "holdfast.securityArgs" }}
{{- $security := .root.Values.security }}
{{- $settings := include "holdfast.config" .root | fromYaml }}
{{- if include "holdfast.predatesKeys" . }}
{{- else if include "holdfast.hasKey" .root }}
  {{- if not (hasKey $settings "security.key-file") -}}
    , -Dsecurity.key-file=/etc/holdfast-security/{{ eq .component "worker" | ternary "worker" "join" }}.token
  {{- end }}
{{- else if not (or (and $security.tls $security.tokens) (hasKey $settings "security.insecure")) -}}
  , -Dsecurity.insecure=true
{{- end }}
{{- end }}

{{/* The volume with one `file` of the key's Secret. */}}
{{- define "holdfast.keyVolume" }}
        - name: security
          secret:
            secretName: {{ include "holdfast.keySecret" .root }}
            defaultMode: 0440
            items:
              - {key: {{ .file }}, path: {{ .file }}}
{{- end }}
