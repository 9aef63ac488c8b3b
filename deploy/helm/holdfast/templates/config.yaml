apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "holdfast.name" . }}
data:
  holdfast.yaml: |
    {{- include "holdfast.config" . | trim | nindent 4 }}
