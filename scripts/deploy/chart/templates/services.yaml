# For clients. It has only the nodes that are ready, and each of them serves every key.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "seshat.selector" . | nindent 4 }}
    serves-clients: "true"
  ports:
    - {name: redis, port: 6379}
    {{- if .Values.sql.enabled }}
    - {name: sql, port: 5432}  # for clients from before the next Service existed
    {{- end }}
{{- if .Values.sql.enabled }}
---
# For SQL clients. Each node that is ready passes them on to the primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "seshat.name" . }}-sql
  labels: {{- include "seshat.labels" . | nindent 4 }}
  annotations: {{ toJson (dig "service" "annotations" dict .Values.sql) }}
spec:
  type: {{ dig "service" "type" "ClusterIP" .Values.sql }}
  selector: {{- include "seshat.selector" . | nindent 4 }}
    serves-clients: "true"
  ports:
    - {name: sql, port: 5432}
{{- end }}
---
# Gives each node a name. Nodes need the names before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "seshat.name" . }}-nodes
  labels: {{- include "seshat.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "seshat.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379}
    - {name: peers, port: 7379}
    - {name: http, port: 9090}
