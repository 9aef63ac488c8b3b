{{/* Copies the settings `from` a nested map `into` a flat one, as text. `--set config.a.b=1` gives a nested map. */}}
{{- define "holdfast.flatten" }}
{{- range $name, $value := .from }}
  {{- $key := print ($.prefix | default "") $name }}
  {{- if kindIs "map" $value }}
    {{- include "holdfast.flatten" (dict "from" $value "into" $.into "prefix" (print $key ".")) }}
  {{- else if kindIs "slice" $value }}
    {{- $_ := set $.into $key (join ";" $value) }}
  {{- else if kindIs "string" $value }}
    {{- $_ := set $.into $key $value }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- /* toString would write a million as 1e+06. */}}
    {{- $_ := set $.into $key (toJson $value) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* What a command needs to reach REST without a cluster key. An https address turns its TLS on. */}}
{{- define "holdfast.clientConfig" }}
{{- if not (include "holdfast.hasKey" .) }}
{{- if .Values.security.tls }}
security.ssl.rest.truststore: /etc/holdfast-security/rest-ca.pem
# That authority signs for this cluster alone.
security.ssl.rest.verify-hostname: false
{{- end }}
{{- if .Values.security.tokens }}
security.rest.admin-token-file: /etc/holdfast-security/change.token
{{- end }}
{{- end }}
{{- end }}

{{/* The settings that follow from values other than `config`. */}}
{{- define "holdfast.derivedConfig" }}
{{- $name := include "holdfast.name" . }}
{{- if ne $name "holdfast" }}
high-availability.cluster-id: {{ $name }}
high-availability.kubernetes.service: {{ $name }}-coordinator
{{- end }}
high-availability.type: kubernetes
high-availability.kubernetes.ids: {{ seq (int .Values.coordinators.replicas) | replace " " "," | quote }}
high-availability.storageDir: /var/lib/holdfast/coordinator
taskmanager.numberOfTaskSlots: {{ .Values.workers.slots }}
taskmanager.data.port: 6121
taskmanager.health.port: 8082
{{- if or .Values.storage.checkpointDir .Values.storage.existingClaim }}
execution.checkpointing.dir: {{ .Values.storage.checkpointDir | default "file:///data/checkpoints" | quote }}
{{- end }}
{{- with .Values.storage.s3.endpoint }}
s3.endpoint: {{ quote . }}
{{- end }}
{{- with .Values.storage.s3.region }}
s3.endpoint.region: {{ quote . }}
{{- end }}
{{- if not (include "holdfast.hasKey" .) }}
{{- if .Values.security.tls }}
security.ssl.internal.enabled: true
security.ssl.internal.keystore: /etc/holdfast-security/internal.pem
security.ssl.internal.truststore: /etc/holdfast-security/internal-ca.pem
security.ssl.rest.enabled: true
security.ssl.rest.keystore: /etc/holdfast-security/rest.pem
{{- end }}
{{- if .Values.security.tokens }}
security.rest.read-only-token-file: /etc/holdfast-security/look.token
{{- end }}
{{- end }}
{{- include "holdfast.clientConfig" . }}
{{- end }}

{{/* The text of holdfast.yaml. */}}
{{- define "holdfast.config" }}
{{- $settings := dict }}
{{- include "holdfast.flatten" (dict "from" (include "holdfast.derivedConfig" . | fromYaml) "into" $settings) }}
{{- include "holdfast.flatten" (dict "from" .Values.config "into" $settings) }}
{{- if ne (get $settings "rest.port" | default "8081") "8081" }}
{{- fail "the Service and the probes need REST on port 8081; remove rest.port from config" }}
{{- end }}
{{- if .Values.workers.enabled }}
{{- $_ := required "snapshot storage is missing; set storage.checkpointDir or storage.existingClaim" (get $settings "execution.checkpointing.dir") }}
{{- end }}
{{- range $key, $value := $settings }}
{{ $key }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/* A job's script. Its name and settings share the first line, so that errors keep the user's line numbers. */}}
{{- define "holdfast.script" }}
{{- $settings := dict "pipeline.name" .name }}
{{- include "holdfast.flatten" (dict "from" .job.settings "into" $settings) }}
{{- range $key, $value := $settings }}SET '{{ $key }}' = '{{ replace "'" "''" $value }}'; {{ end }}
{{- .job.script }}
{{- end }}
