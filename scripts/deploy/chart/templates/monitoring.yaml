{{- if .Values.monitoring.enabled }}
{{- $name := include "seshat.name" . }}
{{- $job := print .Release.Namespace "/" $name }}
{{- $labels := merge (include "seshat.labels" . | fromYaml) .Values.monitoring.labels | toJson }}
# A PodMonitor takes the user's name only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-metrics
  labels: {{ $labels }}
data: {user: {{ b64enc "seshat-metrics" }}}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{- include "seshat.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- if eq (include "seshat.scheme" .) "https" }}
      {{- if and (eq .Values.tls.clients.authenticate "yes") (not .Values.monitoring.tlsConfig.cert) }}
        {{- fail "with tls.clients.authenticate, Prometheus needs a certificate: set cert and keySecret in monitoring.tlsConfig" }}
      {{- end }}
      {{- $tls := dict "serverName" (print $name "." .Release.Namespace ".svc") "ca" (dict "secret" (dict "name" .Values.tls.clients.secret "key" "ca.crt")) }}
      {{- range $key, $value := .Values.monitoring.tlsConfig }}{{ $_ := set $tls $key $value }}{{ end }}
      scheme: https
      tlsConfig: {{ toJson $tls }}
      {{- end }}
      basicAuth:
        username: {name: {{ $name }}-metrics, key: user}
        password: {name: {{ include "seshat.metricsSecret" . }}, key: password}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
{{- $alerts := .Files.Get "files/alerts.yaml" | replace `{job="seshat"}` "" | fromYaml }}
{{- range $alerts.groups }}{{ range .rules }}
  {{- $_ := set . "expr" (printf "(%s) and on (job) up{job=%q}" .expr $job) }}
{{- end }}{{ end }}
spec: {{- toYaml $alerts | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{- include "seshat.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  seshat.json: {{ .Files.Get "files/grafana.json" | toJson }}
{{- end }}
