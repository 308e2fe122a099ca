{{- $name := include "seshat.name" . }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "seshat.serviceAccount" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- end }}
{{- with .Values.networkPolicy }}{{ if .enabled }}
{{- $release := include "seshat.release" $ | fromYaml | toJson }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "seshat.labels" $ | nindent 4 }}
spec:
  # Not the job that creates Secrets, which needs the API server.
  podSelector:
    matchLabels: {{ $release }}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [node, job]}]
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{port: 7379}]
      from: [{podSelector: {matchLabels: {{ include "seshat.selector" $ | fromYaml | toJson }}}}]
    - ports: [{port: 6379}, {port: 26379}, {port: 6479}, {port: 5432}, {port: 9090}]
      {{- if not .allowExternal }}
      from: [{podSelector: {matchLabels: {{ $release }}}}, {podSelector: {matchLabels: { {{ $name }}-client: "true"}}}]
      {{- end }}
    {{- if $.Values.monitoring.enabled }}
    - ports: [{port: 9090}]
    {{- end }}
    {{- range .extraIngress }}
    - {{ toJson . }}
    {{- end }}
  egress:
    {{- if .allowExternalEgress }}
    - {}
    {{- end }}
    - to: [{podSelector: {matchLabels: {{ $release }}}}]
    # A policy sees the port of the DNS pod. In OpenShift, that is 5353.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}, {port: 5353, protocol: UDP}, {port: 5353, protocol: TCP}]
    {{- range .extraEgress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}{{ end }}
