# See docs/guides/kubernetes.md. NAME is the release's name, with "-holdfast" appended unless it contains "holdfast".

image:
  repository: holdfast
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: ""
imagePullSecrets: []

# Snapshot storage. A cluster with workers needs checkpointDir or existingClaim.
storage:
  # For example s3://my-bucket/holdfast.
  checkpointDir: ""
  # The credentials come from environmentSecret.
  s3:
    endpoint: ""
    region: ""
  # A ReadWriteMany claim that all pods mount at /data. It holds the checkpoints unless checkpointDir is set.
  existingClaim: ""

# By default a Job creates the cluster key in the Secret NAME-key, which gives the cluster TLS and tokens.
security:
  # Your own Secret with the files of `holdfast key create`. The chart then has no such Job, and no Role.
  existingKeySecret: ""
  # Instead of a cluster key: the Secret with the files of `holdfast certificates`.
  # By default NAME-security, if Helm finds that Secret and no NAME-key.
  existingSecret: ""
  # Turning either of these off sets security.insecure. The other one then needs existingSecret.
  # Mutual TLS between the processes, and TLS for REST.
  tls: true
  # REST requires a token.
  tokens: true

# Any keys of docs/reference/configuration.md, flat or nested. They override those that the chart sets.
config: {}
# Whether a changed configuration starts a rolling restart.
restartOnConfigChange: true

# The jobs, by name. `holdfast apply` creates or updates them after each install, upgrade and rollback.
#   orders:
#     settings: {parallelism.default: 2}
#     script: |
#       CREATE TABLE …;
#       INSERT INTO …;
jobs: {}

apply:
  # Stop every INSERT job that is not in `jobs`, with a savepoint. This includes jobs that were submitted by hand.
  prune: false
  # Update jobs even if state is dropped or starts empty.
  allowNonRestoredState: false
  # Keep the query plans of jobs from earlier releases, although this release corrects them.
  keepPlanLevel: false
  # How long to wait for the coordinators.
  connectTimeoutSeconds: 240
  # The Job that creates the cluster key has these too.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 1Gi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# A Secret whose keys become environment variables, for S3 and for ${env:KEY} in scripts.
# By default NAME-environment, if it exists.
environmentSecret: ""
# Names of Secrets that scripts read as ${file:/run/secrets/SECRET/KEY}.
jobSecrets: []

coordinators:
  # Fixed at the first install, like persistence.
  replicas: 3
  persistence:
    size: 4Gi
    storageClass: ""
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 2Gi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

workers:
  enabled: true
  # null leaves the number to `kubectl scale` or an autoscaler.
  replicas: 3
  slots: 2
  # Keeps the workers at this tag while the coordinators are upgraded. A tag with "0.5." gets no setting that 0.5.0 refuses.
  imageTag: ""
  terminationGracePeriodSeconds: 30
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 4Gi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# The Service NAME-rest.
service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # Other pods reach only REST, and only from namespaces with the label holdfast-client=true.
  enabled: true

zookeeper:
  # Serve ZooKeeper's clients at NAME-zookeeper:2181, without TLS.
  enabled: false

# These apply to all pods. The Job that creates the cluster key has only podSecurityContext, and its own service account.
serviceAccountName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 9999
  runAsGroup: 9999
  fsGroup: 9999
  seccompProfile: {type: RuntimeDefault}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
