# Generated from deploy/helm/holdfast/templates/workers.yaml by `deploy/helm/check --write`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-worker
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: worker}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-worker
spec:
  # New workers attach before old ones stop, so that tasks always find slots.
  strategy:
    rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: worker}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: worker
        app.kubernetes.io/name: holdfast
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 9999
        runAsGroup: 9999
        runAsNonRoot: true
        runAsUser: 9999
        seccompProfile:
          type: RuntimeDefault
      # Longer than taskmanager.stop-timeout, in which jobs take a checkpoint and move.
      terminationGracePeriodSeconds: 30
      # By default Kubernetes waits five minutes before it replaces the pods of a lost node.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: worker}
      containers:
        - name: worker
          args: [worker, --config, /etc/holdfast/holdfast.yaml]
          image: holdfast
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - secretRef: {name: holdfast-environment, optional: true}
          # Kubernetes copies the zone from the node to the pod from version 1.35 on. Without the label it is empty.
          env:
            - {name: POD_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NODE_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
          ports:
            - {name: data, containerPort: 6121}
            - {name: health, containerPort: 8082}
          readinessProbe:
            httpGet: {path: /health, port: health}
            periodSeconds: 2
          # Not /health: tasks run on while there is no leader.
          livenessProbe:
            tcpSocket: {port: health}
            failureThreshold: 6
          volumeMounts:
            - {name: config, mountPath: /etc/holdfast}
            - {name: security, mountPath: /etc/holdfast-security}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: config, configMap: {name: holdfast}}
        # Neither the tokens nor the key of REST: a job can read a worker's files.
        - name: security
          secret:
            secretName: holdfast-security
            defaultMode: 0440
            items:
              - {key: internal.pem, path: internal.pem}
              - {key: internal-ca.pem, path: internal-ca.pem}
        - {name: tmp, emptyDir: {}}
