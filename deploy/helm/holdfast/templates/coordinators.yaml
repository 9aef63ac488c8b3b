{{- $name := include "holdfast.name" . }}
{{- $pod := dict "root" . "component" "coordinator" "values" .Values.coordinators }}
{{- $isSecured := or .Values.security.tls .Values.security.tokens }}
{{- $hasKey := include "holdfast.hasKey" . }}
{{- $replicas := int .Values.coordinators.replicas }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- $ids := get (get .data "holdfast.yaml" | fromYaml) "high-availability.kubernetes.ids" | default "1,2,3" }}
{{- $members := len (regexFindAll "[0-9]+" (toString $ids) -1) }}
{{- if ne $members $replicas }}
{{- fail (printf "coordinators.replicas cannot change from %d to %d, because the Raft membership does not follow it; set it to %d" $members $replicas $members) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-coordinator
spec:
  replicas: {{ $replicas }}
  serviceName: {{ $name }}-coordinator
  # No coordinator is ready without the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "holdfast.selector" $pod }}
  template:
    metadata:
      {{- include "holdfast.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "holdfast.podSpec" $pod | nindent 6 }}
      # With three schedulable nodes or more, no node holds a majority.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # A tainted node, such as the control plane's, does not count as a free one.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ include "holdfast.selector" $pod }}
        # Only a preference, because DoNotSchedule would rule out every node without this label.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "holdfast.selector" $pod }}
      containers:
        - name: coordinator
          args: [coordinator, --config, /etc/holdfast/holdfast.yaml{{ include "holdfast.securityArgs" $pod }}
            {{- if .Values.zookeeper.enabled }}, -Dzookeeper.port=2181, -Dzookeeper.bind-address=0.0.0.0{{ end }}]
          {{- include "holdfast.container" $pod | nindent 10 }}
          # For commands that `kubectl exec` runs.
          env:
            - {name: HOLDFAST_REST, value: "{{ include "holdfast.scheme" . }}://localhost:8081"}
            - {name: HOLDFAST_CLIENT_CONFIG, value: /etc/holdfast/holdfast.yaml}
            {{- if $hasKey }}
            - {name: HOLDFAST_TOKEN_FILE, value: /etc/holdfast-security/join.token}
            {{- end }}
            {{- include "holdfast.extraEnv" . }}
          ports:
            - {name: rpc, containerPort: 6123}
            - {name: rest, containerPort: 8081}
            {{- if .Values.zookeeper.enabled }}
            - {name: zookeeper, containerPort: 2181}
            {{- end }}
          readinessProbe:
            httpGet: {path: /health, port: rest, scheme: {{ include "holdfast.scheme" . | upper }}}
            periodSeconds: 1
          # Not /health: a coordinator without a majority must run on.
          livenessProbe:
            tcpSocket: {port: rest}
            failureThreshold: 6
          volumeMounts:
            - {name: config, mountPath: /etc/holdfast}
            {{- if $isSecured }}
            - {name: security, mountPath: /etc/holdfast-security}
            {{- end }}
            - {name: data, mountPath: /var/lib/holdfast}
            {{- include "holdfast.extraVolumeMounts" . }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- if $hasKey }}
        {{- include "holdfast.keyVolume" (dict "root" . "file" "join.token") }}
        {{- else if $isSecured }}
        - {name: security, secret: {secretName: {{ include "holdfast.certificatesSecret" . }}, defaultMode: 0440}}
        {{- end }}
        {{- include "holdfast.extraVolumes" . }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.coordinators.persistence.size }}
        resources: {requests: {storage: {{ . }}}}
        {{- end }}
        {{- with .Values.coordinators.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
---
# Gives each coordinator its DNS name, also before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-coordinator
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "holdfast.selector" $pod }}
  ports:
    - {name: rpc, port: 6123}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-rest
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: {{ include "holdfast.selector" $pod }}
  ports:
    - {name: rest, port: 8081}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-coordinator
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "holdfast.selector" $pod }}
