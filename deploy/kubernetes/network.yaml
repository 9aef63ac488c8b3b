# Generated from deploy/helm/holdfast/templates/network.yaml by `deploy/helm/check --write`.
# Beside TLS and tokens: other pods reach only REST, and only from namespaces that carry the label.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: holdfast}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [coordinator, worker]}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {matchLabels: {app.kubernetes.io/name: holdfast}}
    - from:
        - namespaceSelector: {matchLabels: {holdfast-client: "true"}}
      ports:
        - port: 8081
