{{- define "seshat.name" -}}
{{- if not .Values.serviceAccount }}{{ fail "this chart has new values: use --reset-then-reuse-values in place of --reuse-values" }}{{ end }}
{{- $app := .Values.nameOverride | default "seshat" -}}
{{ .Values.fullnameOverride | default (ternary .Release.Name (print .Release.Name "-" $app) (contains $app .Release.Name)) | trunc 45 | trimSuffix "-" }}
{{- end }}

{{/* Pods of every namespace resolve POD.<this>, whatever the domain of the Kubernetes cluster is. */}}
{{- define "seshat.domain" -}}
{{ include "seshat.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "seshat.secret" -}}
{{ .Values.existingSecret | default (include "seshat.name" .) }}
{{- end }}

{{- define "seshat.metricsSecret" -}}
{{ .Values.monitoring.existingSecret | default (print (include "seshat.name" .) "-prometheus") }}
{{- end }}

{{- define "seshat.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary (include "seshat.name" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{- define "seshat.release" -}}
app.kubernetes.io/name: seshat
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "seshat.labels" -}}
{{ merge (include "seshat.release" . | fromYaml) .Values.commonLabels | toYaml }}
{{- end }}

{{- define "seshat.selector" -}}
{{ include "seshat.release" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "seshat.jobMetadata" -}}
{{- $own := set (include "seshat.release" . | fromYaml) "app.kubernetes.io/component" "job" -}}
labels: {{ merge $own .Values.jobs.podLabels .Values.podLabels .Values.commonLabels | toJson }}
annotations: {{ merge dict .Values.jobs.podAnnotations .Values.podAnnotations | toJson }}
{{- end }}

{{- define "seshat.serviceNetwork" }}
{{- range $key, $value := pick .Values.service "ipFamilyPolicy" "ipFamilies" }}{{ if $value }}
  {{ $key }}: {{ toJson $value }}
{{- end }}{{ end }}
{{- end }}

{{- define "seshat.scheme" -}}
{{ ternary "https" "http" (contains "\nadmin.tls = true" (include "seshat.settings" .)) }}
{{- end }}

{{/* A change of these restarts the pods. */}}
{{- define "seshat.settings" -}}
{{- $values := .Values }}
{{- if eq (int $values.replicas) 2 }}{{ fail "2 replicas tolerate no failure: use 3 or more, or 1 for development" }}{{ end }}
{{- if and (ne $values.tls.clients.authenticate "no") (not $values.tls.clients.secret) }}{{ fail "tls.clients.authenticate needs tls.clients.secret" }}{{ end }}
{{- if gt (int $values.disruptionBudget.maxUnavailable) (max 1 (div (sub $values.replicas 1) 2) | int) }}
  {{- fail "with this disruptionBudget.maxUnavailable, a drain could take the majority" }}
{{- end }}
{{- $all := dict "node.profile" "applications" "node.data_dir" "/var/lib/seshat/data" "node.client_addr" "0.0.0.0:6379"
      "node.internal_addr" "0.0.0.0:7379" "admin.http_addr" "0.0.0.0:9090" "cluster.auto_join" true
      "cluster.shards" $values.shards "cluster.replication_factor" $values.replicationFactor }}
{{- if $values.sql.enabled }}
  {{- $all = merge $all (dict "sql.enabled" true "sql.addr" "0.0.0.0:5432") }}
{{- end }}
{{- if $values.tls.clients.secret }}
  {{- $all = merge $all (dict "client.tls_port" 6379 "client.tls_only" true "sql.tls" "required" "admin.tls" true
        "client.tls_auth_clients" $values.tls.clients.authenticate "client.tls_cert_file" "/etc/seshat-clients/tls.crt"
        "client.tls_key_file" "/etc/seshat-clients/tls.key" "client.tls_ca_file" "/etc/seshat-clients/ca.crt") }}
{{- end }}
{{- if $values.tls.peers.secret }}
  {{- $all = merge $all (dict "peer_tls.server_name" $values.tls.peers.serverName "peer_tls.cert_file" "/etc/seshat-peers/tls.crt"
        "peer_tls.key_file" "/etc/seshat-peers/tls.key" "peer_tls.ca_file" "/etc/seshat-peers/ca.crt") }}
{{- end }}
{{- range $key, $value := $values.settings }}{{ $all = set $all $key $value }}{{ end -}}
{{- if $values.sql.enabled }}
  {{- /* PostgreSQL crashes where the machine has huge pages, but the pod may not use them. */}}
  {{- $all = set $all "sql.settings" (print "huge_pages = off; " (get $all "sql.settings")) }}
{{- end }}
{{- range $key, $value := $all }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}

{{/* The flags with which a job reaches the cluster. */}}
{{- define "seshat.clientFlags" -}}
--config /etc/seshat/seshat.toml --addr {{ include "seshat.name" . }}.{{ .Release.Namespace }}.svc:6379
{{- if .Values.tls.clients.secret }} --tls{{ end }}
{{- end }}

{{/* What all pods have. */}}
{{- define "seshat.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- end }}

{{/* A template can add volumes after this. */}}
{{- define "seshat.volumes" -}}
volumes:
  - {name: settings, configMap: {name: {{ include "seshat.name" . }}}}
  - {name: tmp, emptyDir: {}}
  {{- range $use, $tls := .Values.tls }}{{ if $tls.secret }}
  - {name: {{ $use }}, secret: {secretName: {{ $tls.secret | quote }}, defaultMode: 0440}}
  {{- end }}{{ end }}
{{- end }}

{{/* The same for nodes and backups. Hooks go without, because they may run before these objects exist. */}}
{{- define "seshat.accountAndVolumes" -}}
serviceAccountName: {{ include "seshat.serviceAccount" . | quote }}
automountServiceAccountToken: {{ .Values.serviceAccount.automount }}
{{ include "seshat.volumes" . }}
  {{- range .Values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* What all containers have. */}}
{{- define "seshat.container" -}}
image: "{{ .Values.image.repository }}{{ with .Values.image.digest }}@{{ . }}{{ else }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.containerSecurityContext }}
{{- end }}

{{/* A template can add variables after this. */}}
{{- define "seshat.env" -}}
env:
  {{- range $name, $key := dict "SESHAT_CLIENT_REQUIREPASS" "password" "REDISCLI_AUTH" "password" "SESHAT_CLUSTER_SECRET" "cluster-secret" }}
  - name: {{ $name }}
    valueFrom: {secretKeyRef: {name: {{ include "seshat.secret" $ }}, key: {{ $key }}}}
  {{- end }}
{{- end }}

{{/* A template can add mounts after this. */}}
{{- define "seshat.mounts" -}}
volumeMounts:
  - {name: settings, mountPath: /etc/seshat}
  - {name: tmp, mountPath: /tmp}
  {{- range $use, $tls := .Values.tls }}{{ if $tls.secret }}
  - {name: {{ $use }}, mountPath: /etc/seshat-{{ $use }}}
  {{- end }}{{ end }}
{{- end }}

{{/* For nodes and backups. It follows "seshat.env", and ends with the list of mounts. */}}
{{- define "seshat.extraEnvAndMounts" }}
  {{- range .Values.extraEnvVars }}
  - {{ toJson . }}
  {{- end }}
{{ include "seshat.mounts" . }}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* Where a container finds the backups. It follows the list of mounts. */}}
{{- define "seshat.backupAccess" }}
  {{- if .Values.backup.claim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
{{- with .Values.backup.secret }}
envFrom: [{secretRef: {name: {{ . | quote }}}}]
{{- end }}
{{- end }}
