apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
data:
  replicas: {{ .Values.replicas | quote }}
  # PostgreSQL needs a name for its user id.
  passwd: |
    seshat:x:{{ int .Values.podSecurityContext.runAsUser }}:{{ int .Values.podSecurityContext.runAsGroup }}::/var/lib/seshat:/bin/sh
  seshat.toml: |
    # An empty node asks all others, because any of them may be the last one with data.
    cluster.initial_members = [
    {{- range until (int .Values.replicas) }}
      {id = {{ add1 . }}, addr = "{{ include "seshat.name" $ }}-{{ . }}.{{ include "seshat.domain" $ }}:7379"},
    {{- end }}
    ]
    {{- include "seshat.settings" . | trim | nindent 4 }}
