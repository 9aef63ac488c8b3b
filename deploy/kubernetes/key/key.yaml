# Generated from deploy/helm/holdfast/templates/key.yaml by `deploy/helm/check --write`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-key
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-key
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [holdfast-key], verbs: [get, update]}
  # Kubernetes cannot limit this verb to a name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-key
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-key}
subjects:
  - {kind: ServiceAccount, name: holdfast-key}
---
# Creates the cluster key, unless its Secret exists. No tool owns that Secret, so no upgrade or uninstall touches it.
apiVersion: batch/v1
kind: Job
metadata:
  name: holdfast-key
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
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
      labels:
        app.kubernetes.io/component: key
        app.kubernetes.io/name: holdfast
    spec:
      restartPolicy: Never
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 9999
        runAsGroup: 9999
        runAsNonRoot: true
        runAsUser: 9999
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: holdfast-key
      containers:
        - name: key
          args: [key, create, --kubernetes-secret, holdfast-key]
          image: holdfast
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 50m
              memory: 128Mi
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # The command makes no key for a cluster with its own certificates: the new pods could not reach the running ones.
          env:
            - name: POD_OWN_AUTHORITY
              valueFrom: {secretKeyRef: {name: holdfast-security, key: internal-ca.pem, optional: true}}
