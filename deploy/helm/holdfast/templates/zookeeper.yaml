{{- if .Values.zookeeper.enabled }}
{{- $name := include "holdfast.name" . }}
{{- $pod := dict "root" . "component" "coordinator" }}
# The connect string is {{ $name }}-zookeeper.NAMESPACE:2181. It leads to the coordinators that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-zookeeper
spec:
  selector: {{ include "holdfast.selector" $pod }}
  ports:
    - {name: zookeeper, port: 2181}
{{- if .Values.networkPolicy.enabled }}
---
# Other pods reach the port only from namespaces that carry the label.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-zookeeper
spec:
  podSelector:
    matchLabels: {{ include "holdfast.selector" $pod }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: {matchLabels: {holdfast-zookeeper-client: "true"}}
      ports:
        - port: 2181
{{- end }}
{{- end }}
