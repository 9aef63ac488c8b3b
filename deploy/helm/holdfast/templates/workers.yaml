{{- if .Values.workers.enabled }}
{{- $name := include "holdfast.name" . }}
{{- $pod := dict "root" . "component" "worker" "values" (omit .Values.workers "tolerations") }}
{{- $hasKey := include "holdfast.hasKey" . }}
{{- $isSecured := and .Values.security.tls (not (and $hasKey (include "holdfast.predatesKeys" $pod))) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-worker
spec:
  {{- if not (kindIs "invalid" .Values.workers.replicas) }}
  replicas: {{ .Values.workers.replicas }}
  {{- end }}
  # New workers attach before old ones stop, so that tasks always find slots.
  strategy:
    rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}
  selector:
    matchLabels: {{ include "holdfast.selector" $pod }}
  template:
    metadata:
      {{- include "holdfast.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "holdfast.podSpec" $pod | nindent 6 }}
      # Longer than taskmanager.stop-timeout, in which jobs take a checkpoint and move.
      terminationGracePeriodSeconds: {{ .Values.workers.terminationGracePeriodSeconds }}
      # By default Kubernetes waits five minutes before it replaces the pods of a lost node.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        {{- range .Values.workers.tolerations }}
        - {{ toJson . }}
        {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "holdfast.selector" $pod }}
      containers:
        - name: worker
          args: [worker, --config, /etc/holdfast/holdfast.yaml{{ include "holdfast.securityArgs" $pod }}]
          {{- include "holdfast.container" $pod | nindent 10 }}
          # Kubernetes copies the zone from the node to the pod from version 1.35 on. Without the label it is empty.
          env:
            - {name: POD_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NODE_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- include "holdfast.extraEnv" . }}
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
            {{- if $isSecured }}
            - {name: security, mountPath: /etc/holdfast-security}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
            {{- include "holdfast.extraVolumeMounts" . }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- if and $isSecured $hasKey }}
        {{- include "holdfast.keyVolume" (dict "root" . "file" "worker.token") }}
        {{- else if $isSecured }}
        # Neither the tokens nor the key of REST: a job can read a worker's files.
        - name: security
          secret:
            secretName: {{ include "holdfast.certificatesSecret" . }}
            defaultMode: 0440
            items:
              - {key: internal.pem, path: internal.pem}
              - {key: internal-ca.pem, path: internal-ca.pem}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- include "holdfast.extraVolumes" . }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-worker
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "holdfast.selector" $pod }}
{{- end }}
