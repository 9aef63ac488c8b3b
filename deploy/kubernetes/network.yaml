# These manifests set no TLS and no tokens, so this policy is all that keeps other pods out.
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
