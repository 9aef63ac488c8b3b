# Generated from deploy/helm/holdfast/templates/coordinators.yaml by `deploy/helm/check --write`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-coordinator
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
---
# Gives each coordinator its DNS name, also before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-coordinator
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
  ports:
    - {name: rpc, port: 6123}
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-rest
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
  ports:
    - {name: rest, port: 8081}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast-coordinator
spec:
  replicas: 3
  serviceName: holdfast-coordinator
  # No coordinator is ready without the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: coordinator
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
      # With three schedulable nodes or more, no node holds a majority.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # A tainted node, such as the control plane's, does not count as a free one.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
        # Only a preference, because DoNotSchedule would rule out every node without this label.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
      containers:
        - name: coordinator
          args: [coordinator, --config, /etc/holdfast/holdfast.yaml]
          image: holdfast
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - secretRef: {name: holdfast-environment, optional: true}
          # For commands that `kubectl exec` runs.
          env:
            - {name: HOLDFAST_REST, value: "https://localhost:8081"}
            - {name: HOLDFAST_CLIENT_CONFIG, value: /etc/holdfast/holdfast.yaml}
          ports:
            - {name: rpc, containerPort: 6123}
            - {name: rest, containerPort: 8081}
          readinessProbe:
            httpGet: {path: /health, port: rest, scheme: HTTPS}
            periodSeconds: 1
          # Not /health: a coordinator without a majority must run on.
          livenessProbe:
            tcpSocket: {port: rest}
            failureThreshold: 6
          volumeMounts:
            - {name: config, mountPath: /etc/holdfast}
            - {name: security, mountPath: /etc/holdfast-security}
            - {name: data, mountPath: /var/lib/holdfast}
      volumes:
        - {name: config, configMap: {name: holdfast}}
        - {name: security, secret: {secretName: holdfast-security, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
