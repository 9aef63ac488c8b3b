{{- if and (include "holdfast.hasKey" .) (not .Values.security.existingKeySecret) }}
{{- $name := include "holdfast.keySecret" . }}
{{- $pod := dict "root" . "component" "key" "values" .Values.apply "serviceAccountName" $name }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}], verbs: [get, update]}
  # Kubernetes cannot limit this verb to a name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}}
---
# Creates the cluster key, unless its Secret exists. No tool owns that Secret, so no upgrade or uninstall touches it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "1"
spec:
  backoffLimit: 3
  # A Job is immutable, so it must be gone before `kubectl apply` brings another image.
  ttlSecondsAfterFinished: 300
  # Exit code 2 is a refusal, which a repetition does not change.
  podFailurePolicy:
    rules:
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}}
  template:
    metadata:
      {{- include "holdfast.podMetadata" $pod | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "holdfast.podSpec" $pod | nindent 6 }}
      containers:
        - name: key
          args: [key, create, --kubernetes-secret, {{ $name }}]
          {{- include "holdfast.container" $pod | nindent 10 }}
          # The command makes no key for a cluster with its own certificates: the new pods could not reach the running ones.
          env:
            - name: POD_OWN_AUTHORITY
              valueFrom: {secretKeyRef: {name: {{ include "holdfast.certificatesSecret" . }}, key: internal-ca.pem, optional: true}}
{{- end }}
