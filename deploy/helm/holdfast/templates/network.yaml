{{- if .Values.networkPolicy.enabled }}
{{- $name := include "holdfast.name" . }}
# Beside TLS and tokens: other pods reach only REST, and only from namespaces that carry the label.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [coordinator, worker]}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {matchLabels: {app.kubernetes.io/name: {{ $name }}}}
    - from:
        - namespaceSelector: {matchLabels: {holdfast-client: "true"}}
      ports:
        - port: 8081
{{- end }}
