# Holdfast on Kubernetes; see docs/guides/kubernetes.md. Everything that you set stands in this file.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: holdfast
resources: [namespace.yaml, network.yaml, coordinators.yaml, workers.yaml]
# Creates the cluster key in the Secret holdfast-key, which gives the cluster TLS and tokens.
components: [key]

images:
  - {name: holdfast, newName: holdfast, newTag: 0.6.0}

replicas:
  # Remove this entry if `kubectl scale` or an autoscaler sets the number: every apply would set it back.
  - {name: holdfast-worker, count: 3}
  # As many as high-availability.kubernetes.ids has numbers.
  - {name: holdfast-coordinator, count: 3}

configMapGenerator:
  - name: holdfast
    # A change restarts nothing by itself: coordinators and workers restart in turn.
    options: {disableNameSuffixHash: true}
    literals:
      - |
        holdfast.yaml=
        # Fill in. Credentials come from the Secret holdfast-environment.
        #execution.checkpointing.dir: s3://my-bucket/holdfast
        taskmanager.numberOfTaskSlots: 2
        high-availability.kubernetes.ids: 1,2,3
        # With this line new jobs take all free slots, and follow `kubectl scale deployment/holdfast-worker`.
        #scheduler-mode: reactive

        # The manifests rely on these.
        high-availability.type: kubernetes
        high-availability.storageDir: /var/lib/holdfast/coordinator
        taskmanager.data.port: 6121
        taskmanager.health.port: 8082

        # A cluster with its own certificates in the Secret holdfast-security, as release 0.5.0 has installed it, needs the
        # settings below instead of a cluster key. Uncomment them, and remove the line `components` above.
        #security.ssl.internal.enabled: true
        #security.ssl.internal.keystore: /etc/holdfast-security/internal.pem
        #security.ssl.internal.truststore: /etc/holdfast-security/internal-ca.pem
        #security.ssl.rest.enabled: true
        #security.ssl.rest.keystore: /etc/holdfast-security/rest.pem
        #security.ssl.rest.truststore: /etc/holdfast-security/rest-ca.pem
        #security.ssl.rest.verify-hostname: false
        #security.rest.read-only-token-file: /etc/holdfast-security/look.token
        #security.rest.admin-token-file: /etc/holdfast-security/change.token

patches:
  - target: {kind: StatefulSet, name: holdfast-coordinator}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/resources
        value: {requests: {cpu: 250m, memory: 256Mi}, limits: {memory: 2Gi}}
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/resources
        value: {requests: {storage: 4Gi}}
  - target: {kind: Deployment, name: holdfast-worker}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/resources
        value: {requests: {cpu: 500m, memory: 1Gi}, limits: {memory: 4Gi}}
