# Generated from deploy/helm/holdfast/templates/zookeeper.yaml by `deploy/helm/check --write`.
# Other pods reach the port only from namespaces that carry the label.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast-zookeeper
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: {matchLabels: {holdfast-zookeeper-client: "true"}}
      ports:
        - port: 2181
---
# The connect string is holdfast-zookeeper.NAMESPACE:2181. It leads to the coordinators that are ready.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-zookeeper
spec:
  selector: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: coordinator}
  ports:
    - {name: zookeeper, port: 2181}
