# For clients. It has only the nodes that are ready, and each of them serves every key.
# appProtocol keeps a service mesh from parsing the connections.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  loadBalancerSourceRanges: {{ toJson .Values.service.loadBalancerSourceRanges }}
  {{- include "seshat.serviceNetwork" . }}
  selector: {{- include "seshat.selector" . | nindent 4 }}
    serves-clients: "true"
  ports:
    - {name: redis, port: 6379, appProtocol: tcp}
    {{- if .Values.sql.enabled }}
    - {name: sql, port: 5432, appProtocol: tcp}  # for clients from before the next Service existed
    {{- end }}
{{- if .Values.sql.enabled }}
---
# For SQL clients. Each node that is ready passes them on to the primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "seshat.name" . }}-sql
  labels: {{- include "seshat.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.sql.service.annotations }}
spec:
  type: {{ .Values.sql.service.type }}
  loadBalancerSourceRanges: {{ toJson .Values.sql.service.loadBalancerSourceRanges }}
  {{- include "seshat.serviceNetwork" . }}
  selector: {{- include "seshat.selector" . | nindent 4 }}
    serves-clients: "true"
  ports:
    - {name: sql, port: 5432, appProtocol: tcp}
{{- end }}
---
# Gives each node a name. Nodes need the names before they are ready. Clients of Sentinel and Redis Cluster use them, too.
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
    - {name: redis, port: 6379, appProtocol: tcp}
    - {name: sentinel, port: 26379, appProtocol: tcp}
    - {name: cluster, port: 6479, appProtocol: tcp}
    - {name: peers, port: 7379, appProtocol: tcp}
    - {name: http, port: 9090, appProtocol: tcp}
