{{/* The prefix of all names, and the label that tells two releases in one namespace apart. */}}
{{- define "holdfast.name" -}}
{{- $name := ternary .Release.Name (printf "%s-holdfast" .Release.Name) (contains "holdfast" .Release.Name) }}
{{- /* A StatefulSet whose name has more than 52 characters cannot create pods. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" $name) }}
{{- fail (printf "invalid name '%s'; choose a release name that gives at most 40 letters, digits and dashes, beginning with a letter" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{- define "holdfast.scheme" -}}
{{ ternary "https" "http" .Values.security.tls }}
{{- end }}

{{/* The helpers below take a pod: a dict of `root`, `component`, and the component's `values`.
Only a pod with its own `serviceAccountName` gets a token for Kubernetes' API. */}}

{{- define "holdfast.imageTag" -}}
{{ .values.imageTag | default .root.Values.image.tag | default .root.Chart.AppVersion }}
{{- end }}

{{/* Selectors are immutable, so these labels must never change. */}}
{{- define "holdfast.selector" -}}
{app.kubernetes.io/name: {{ include "holdfast.name" .root }}, app.kubernetes.io/component: {{ .component }}}
{{- end }}

{{- define "holdfast.podMetadata" -}}
labels:
  {{- merge (include "holdfast.selector" . | fromYaml) .values.podLabels | toYaml | nindent 2 }}
{{- $annotations := deepCopy .values.podAnnotations }}
{{- if and .root.Values.restartOnConfigChange (ne .component "key") }}
{{- $_ := set $annotations "checksum/config" (include "holdfast.config" .root | sha256sum) }}
{{- end }}
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "holdfast.podSpec" -}}
automountServiceAccountToken: {{ hasKey . "serviceAccountName" }}
enableServiceLinks: false
securityContext:
  {{- toYaml .root.Values.podSecurityContext | nindent 2 }}
{{- $shared := merge (pick . "serviceAccountName") (pick .root.Values "imagePullSecrets" "serviceAccountName") }}
{{- range $key, $value := merge $shared (pick .values "nodeSelector" "tolerations" "affinity" "priorityClassName") }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "holdfast.container" -}}
{{- $values := .root.Values -}}
image: {{ $values.image.repository }}:{{ include "holdfast.imageTag" . }}
{{- with $values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- with .values.resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- if ne .component "key" }}
envFrom:
  {{- if $values.environmentSecret }}
  - secretRef: {name: {{ quote $values.environmentSecret }}}
  {{- else }}
  - secretRef: {name: {{ include "holdfast.name" .root }}-environment, optional: true}
  {{- end }}
{{- end }}
{{- end }}

{{/* The user's additions to the lists of every pod. They may be empty, so they carry their own indentation. */}}

{{- define "holdfast.extraEnv" }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
{{- end }}

{{- define "holdfast.extraVolumeMounts" }}
            {{- if .Values.storage.existingClaim }}
            - {name: shared, mountPath: /data}
            {{- end }}
            {{- range $index, $secret := .Values.jobSecrets }}
            - {name: job-secret-{{ $index }}, mountPath: /run/secrets/{{ $secret }}}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
{{- end }}

{{- define "holdfast.extraVolumes" }}
        {{- with .Values.storage.existingClaim }}
        - {name: shared, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- range $index, $secret := .Values.jobSecrets }}
        - {name: job-secret-{{ $index }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
