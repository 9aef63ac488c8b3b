# Gives the pods a cluster key instead of their own certificates; see docs/guides/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
# Remove this line if you create the Secret holdfast-key yourself.
resources: [key.yaml]

patches:
  # Pods of release 0.5.0 keep their ConfigMap, so that they can restart during an upgrade.
  - target: {kind: ConfigMap, name: holdfast}
    patch: |
      - {op: replace, path: /metadata/name, value: holdfast-config}
  - target: {kind: StatefulSet, name: holdfast-coordinator}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: -Dsecurity.key-file=/etc/holdfast-security/join.token}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: HOLDFAST_TOKEN_FILE, value: /etc/holdfast-security/join.token}
      - {op: replace, path: /spec/template/spec/volumes/1/secret/secretName, value: holdfast-key}
      - {op: add, path: /spec/template/spec/volumes/1/secret/items, value: [{key: join.token, path: join.token}]}
  - target: {kind: Deployment, name: holdfast-worker}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: -Dsecurity.key-file=/etc/holdfast-security/worker.token}
      - {op: replace, path: /spec/template/spec/volumes/1/secret/secretName, value: holdfast-key}
      - {op: replace, path: /spec/template/spec/volumes/1/secret/items, value: [{key: worker.token, path: worker.token}]}
