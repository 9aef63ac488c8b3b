{{- $name := include "holdfast.name" . }}
{{- $pod := dict "root" . "component" "apply" "values" .Values.apply }}
{{- $isSecured := or .Values.security.tls .Values.security.tokens }}
{{- $hasKey := include "holdfast.hasKey" . }}
{{- $scripts := dict }}
{{- range $jobName, $job := .Values.jobs }}
{{- /* `--set jobs.NAME=null` leaves the key. */}}
{{- if $job }}
{{- $_ := set $scripts (print $jobName ".sql") (include "holdfast.script" (dict "name" $jobName "job" $job)) }}
{{- end }}
{{- end }}
{{- if and $scripts (not .Values.workers.enabled) }}
{{- fail "jobs need workers; set workers.enabled" }}
{{- end }}
{{- if or $scripts .Values.apply.prune }}
{{- $files := merge (dict "client.yaml" (include "holdfast.clientConfig" .)) $scripts }}
{{- $secret := printf "%s-jobs-%s" $name (toJson $files | sha256sum | trunc 10) }}
# Scripts may contain passwords. The name follows the content, so that no kubelet mounts old scripts from its cache.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
data:
  {{- range $file, $text := $files }}
  {{ $file }}: {{ b64enc $text | quote }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-apply
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  # Each repetition of a failed update would restart the job twice more.
  backoffLimit: 0
  # `helm uninstall` does not delete hooks.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "holdfast.podMetadata" $pod | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "holdfast.podSpec" $pod | nindent 6 }}
      containers:
        - name: apply
          args:
            - apply
            - --connect-timeout={{ int .Values.apply.connectTimeoutSeconds }}
            {{- if .Values.apply.prune }}
            - --prune
            - --allow-empty
            {{- end }}
            {{- if .Values.apply.allowNonRestoredState }}
            - --allow-non-restored-state
            {{- end }}
            {{- if .Values.apply.keepPlanLevel }}
            - --keep-plan-level
            {{- end }}
            {{- range $file, $_ := $scripts }}
            - /jobs/{{ $file }}
            {{- end }}
          {{- include "holdfast.container" $pod | nindent 10 }}
          env:
            - {name: HOLDFAST_REST, value: "{{ include "holdfast.scheme" . }}://{{ $name }}-rest:8081"}
            - {name: HOLDFAST_CLIENT_CONFIG, value: /jobs/client.yaml}
            {{- if $hasKey }}
            - {name: HOLDFAST_TOKEN_FILE, value: /etc/holdfast-security/admin.token}
            {{- end }}
            {{- include "holdfast.extraEnv" . }}
          volumeMounts:
            - {name: jobs, mountPath: /jobs}
            {{- if $isSecured }}
            - {name: security, mountPath: /etc/holdfast-security}
            {{- end }}
            {{- include "holdfast.extraVolumeMounts" . }}
      volumes:
        - {name: jobs, secret: {secretName: {{ $secret }}, defaultMode: 0440}}
        {{- if $hasKey }}
        {{- include "holdfast.keyVolume" (dict "root" . "file" "admin.token") }}
        {{- else if $isSecured }}
        - name: security
          secret:
            secretName: {{ include "holdfast.certificatesSecret" . }}
            defaultMode: 0440
            items:
              {{- if .Values.security.tls }}
              - {key: rest-ca.pem, path: rest-ca.pem}
              {{- end }}
              {{- if .Values.security.tokens }}
              - {key: change.token, path: change.token}
              {{- end }}
        {{- end }}
        {{- include "holdfast.extraVolumes" . }}
{{- end }}
