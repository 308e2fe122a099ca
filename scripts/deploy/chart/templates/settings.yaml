apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
data:
  replicas: {{ .Values.replicas | quote }}
  seshat.toml: |
    # An empty node asks all others, because any of them may be the last one with data.
    cluster.initial_members = [
    {{- range until (int .Values.replicas) }}
      {id = {{ add1 . }}, addr = "{{ include "seshat.name" $ }}-{{ . }}.{{ include "seshat.domain" $ }}:7379"},
    {{- end }}
    ]
    {{- include "seshat.settings" . | trim | nindent 4 }}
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
