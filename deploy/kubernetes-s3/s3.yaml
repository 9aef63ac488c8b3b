apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast-s3
spec:
  serviceName: holdfast-s3
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: s3}
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: s3}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 9999
        runAsGroup: 9999
        fsGroup: 9999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: s3
          image: minio
          command: [minio, server, /data, --certs-dir, /tmp/certs]
          env:
            - {name: HOME, value: /tmp}
            - {name: MINIO_BROWSER, value: "off"}
            - {name: MINIO_UPDATE, value: "off"}
            - name: MINIO_ROOT_USER
              valueFrom: {secretKeyRef: {name: holdfast-environment, key: AWS_ACCESS_KEY_ID}}
            - name: MINIO_ROOT_PASSWORD
              valueFrom: {secretKeyRef: {name: holdfast-environment, key: AWS_SECRET_ACCESS_KEY}}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          readinessProbe:
            httpGet: {path: /minio/health/ready, port: 9000}
            periodSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /data}
            # Kubernetes creates a missing subPath, and MinIO takes that directory for the bucket "holdfast".
            - {name: data, mountPath: /bucket, subPath: holdfast}
            - {name: tmp, mountPath: /tmp}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-s3
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: s3}
  ports:
    - {name: s3, port: 9000}
