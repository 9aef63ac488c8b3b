# Three coordinators that serve ZooKeeper's clients, without workers or snapshot storage; see docs/guides/kubernetes.md.
# Set the image and the coordinators' resources in ../kubernetes/kustomization.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: holdfast
resources: [../kubernetes, zookeeper.yaml]

patches:
  # Like ZooKeeper's usual port, this one has no TLS. The NetworkPolicy in zookeeper.yaml limits who reaches it.
  - target: {kind: StatefulSet, name: holdfast-coordinator}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: -Dzookeeper.port=2181}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: -Dzookeeper.bind-address=0.0.0.0}
      - {op: add, path: /spec/template/spec/containers/0/ports/-, value: {name: zookeeper, containerPort: 2181}}
  # To run SQL jobs too, remove these two patches and set execution.checkpointing.dir.
  - patch: |
      {apiVersion: apps/v1, kind: Deployment, metadata: {name: holdfast-worker}, $patch: delete}
  - patch: |
      {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: holdfast-worker}, $patch: delete}
