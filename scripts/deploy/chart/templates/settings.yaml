apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
data:
  replicas: {{ .Values.replicas | quote }}
  seshat.toml: |
    {{- include "seshat.settings" . | nindent 4 }}
{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "seshat.name" .)).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
  # It outlives the release, as the volumes do.
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- range list "password" "cluster-secret" }}
  {{ . }}: {{ get $old . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
