{{- define "seshat.name" -}}
{{ ternary .Release.Name (print .Release.Name "-seshat") (contains "seshat" .Release.Name) | trunc 45 | trimSuffix "-" }}
{{- end }}

{{/* Pods of every namespace resolve POD.<this>, whatever the domain of the Kubernetes cluster is. */}}
{{- define "seshat.domain" -}}
{{ include "seshat.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "seshat.secret" -}}
{{ .Values.existingSecret | default (include "seshat.name" .) }}
{{- end }}

{{- define "seshat.labels" -}}
app.kubernetes.io/name: seshat
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The pods of jobs lack the last label. */}}
{{- define "seshat.selector" -}}
{{ include "seshat.labels" . }}
app.kubernetes.io/component: node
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
  {{- $all = merge $all (dict "client.tls_port" 6379 "client.tls_only" true "sql.tls" "required"
        "client.tls_auth_clients" $values.tls.clients.authenticate "client.tls_cert_file" "/etc/seshat-clients/tls.crt"
        "client.tls_key_file" "/etc/seshat-clients/tls.key" "client.tls_ca_file" "/etc/seshat-clients/ca.crt") }}
{{- end }}
{{- if $values.tls.peers.secret }}
  {{- $all = merge $all (dict "peer_tls.server_name" $values.tls.peers.serverName "peer_tls.cert_file" "/etc/seshat-peers/tls.crt"
        "peer_tls.key_file" "/etc/seshat-peers/tls.key" "peer_tls.ca_file" "/etc/seshat-peers/ca.crt") }}
{{- end }}
{{- range $key, $value := $values.settings }}{{ $all = set $all $key $value }}{{ end -}}
{{- range $key, $value := $all }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}

{{/* The flags with which a job reaches the cluster. */}}
{{- define "seshat.clientFlags" -}}
--config /etc/seshat/seshat.toml --addr {{ include "seshat.name" . }}.{{ .Release.Namespace }}.svc:6379
{{- if .Values.tls.clients.secret }} --tls{{ end }}
{{- end }}

{{/* What all pods have. It ends with the list of volumes, so that a template can add some. */}}
{{- define "seshat.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise each mount makes all files writable for the group, and PostgreSQL refuses its data.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
volumes:
  - {name: settings, configMap: {name: {{ include "seshat.name" . }}}}
  - {name: tmp, emptyDir: {}}
  {{- range $use, $tls := .Values.tls }}{{ if $tls.secret }}
  - {name: {{ $use }}, secret: {secretName: {{ $tls.secret | quote }}, defaultMode: 0440}}
  {{- end }}{{ end }}
{{- end }}

{{/* What all containers have. It ends with the list of mounts. */}}
{{- define "seshat.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
env:
  {{- range $name, $key := dict "SESHAT_CLIENT_REQUIREPASS" "password" "REDISCLI_AUTH" "password" "SESHAT_CLUSTER_SECRET" "cluster-secret" }}
  - name: {{ $name }}
    valueFrom: {secretKeyRef: {name: {{ include "seshat.secret" $ }}, key: {{ $key }}}}
  {{- end }}
  {{- with .Values.sql.superuserSecret }}
  - name: SESHAT_SQL_ADMIN_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: password}}
  {{- end }}
  - name: SESHAT_NODE_ZONE
    valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
volumeMounts:
  - {name: settings, mountPath: /etc/seshat}
  - {name: tmp, mountPath: /tmp}
  {{- range $use, $tls := .Values.tls }}{{ if $tls.secret }}
  - {name: {{ $use }}, mountPath: /etc/seshat-{{ $use }}}
  {{- end }}{{ end }}
{{- end }}

{{/* Where a container finds the backups. It follows "seshat.container". */}}
{{- define "seshat.backupAccess" }}
  {{- if .Values.backup.claim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
{{- with .Values.backup.secret }}
envFrom: [{secretRef: {name: {{ . | quote }}}}]
{{- end }}
{{- end }}
