apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "seshat.name" . }}-nodes
  replicas: {{ .Values.replicas }}
  # A node is ready only with a majority, so the pods must not wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "seshat.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "seshat.selector" . | fromYaml) .Values.podLabels .Values.commonLabels | toYaml | nindent 8 }}
        serves-clients: {{ not .Values.maintenance | quote }}
      annotations: {{ merge (dict "checksum/settings" (include "seshat.settings" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      priorityClassName: {{ .Values.priorityClassName | quote }}
      {{- $nodes := dict "matchLabels" (include "seshat.selector" . | fromYaml) }}
      {{- $affinity := deepCopy .Values.affinity }}
      {{- if eq .Values.spread.hosts "DoNotSchedule" }}
        {{- $apart := list (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes) }}
        {{- $affinity = merge $affinity (dict "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" $apart)) }}
      {{- end }}
      affinity: {{ toJson $affinity }}
      topologySpreadConstraints:
        {{- range $key, $rule := dict "kubernetes.io/hostname" "ScheduleAnyway" "topology.kubernetes.io/zone" .Values.spread.zones }}
        - {topologyKey: {{ $key }}, maxSkew: 1, whenUnsatisfiable: {{ $rule }}, labelSelector: {{ toJson $nodes }}}
        {{- end }}
      {{- include "seshat.pod" . | nindent 6 }}
      {{- include "seshat.accountAndVolumes" . | nindent 6 }}
        {{- if .Values.sql.enabled }}
        - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: {{ .Values.sql.sharedMemory }}}}
        {{- end }}
        {{- if and .Values.maintenance .Values.backup.claim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ .Values.backup.claim | quote }}}}
        {{- end }}
      initContainers: {{ toJson .Values.extraInitContainers }}
      containers:
        - name: seshat
          resources: {{ toJson .Values.resources }}
          {{- include "seshat.container" . | nindent 10 }}
          {{- include "seshat.env" . | nindent 10 }}
            - name: SESHAT_NODE_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: POD_IPS
              valueFrom: {fieldRef: {fieldPath: status.podIPs}}
            {{- with .Values.sql.superuserSecret }}
            - name: SESHAT_SQL_ADMIN_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: password}}
            {{- end }}
            {{- if .Values.monitoring.enabled }}
            - name: METRICS_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "seshat.metricsSecret" . | quote }}, key: password}}
            {{- end }}
          {{- include "seshat.extraEnvAndMounts" . | indent 10 }}
            - {name: data, mountPath: /var/lib/seshat}
            {{- if .Values.sql.enabled }}
            - {name: shared-memory, mountPath: /dev/shm}
            {{- if ne 10001 (.Values.podSecurityContext.runAsUser | default 10001 | int) }}
            - {name: settings, mountPath: /etc/passwd, subPath: passwd}
            {{- end }}
            {{- end }}
          {{- if .Values.maintenance }}
          {{- include "seshat.backupAccess" . | indent 10 }}
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          # After scaling down and up, the volume has the data of a node that has left. But a node that has left during
          # the life of this pod must not return. Pod 0 is node 1. The Dockerfile explains `env`.
          command:
            - sh
            - -ec
            - |
              if [ -e data/removed ] && [ ! -e /tmp/was-member ]; then rm -rf data.removed; mv data data.removed; fi
              [ -e data ] || touch /tmp/was-member
              {{- if .Values.monitoring.enabled }}
              {
                echo "user seshat-metrics on #$(printf %s "$METRICS_PASSWORD" | sha256sum | cut -c 1-64) +info"
                cat {{ get .Values.settings "client.acl_file" | default "/dev/null" | squote }}
              } > /tmp/users.acl
              export SESHAT_CLIENT_ACL_FILE=/tmp/users.acl
              {{- end }}
              {{- /* Not in the file, because a pod of release 1.2 may still read that during an upgrade. */}}
              export SESHAT_CLIENT_SENTINEL_PORT_OFFSET={{ dig "client.sentinel_port_offset" 20000 .Values.settings }}
              export SESHAT_CLIENT_CLUSTER_PORT_OFFSET={{ dig "client.cluster_port_offset" 100 .Values.settings }}
              set -f
              case $POD_IPS in *:*) set -- $(sed -n 's/^\(.*addr\) = "0.0.0.0:\(.*\)"$/--\1=[::]:\2/p' /etc/seshat/seshat.toml) ;; esac
              name=$HOSTNAME.{{ include "seshat.domain" . }}
              exec env --block-signal=TERM seshat --config /etc/seshat/seshat.toml --id $((${HOSTNAME##*-} + 1)) \
                --advertise-addr $name:7379 --advertise-client-addr $name:6379 "$@"
          ports:
            - {name: redis, containerPort: 6379}
            - {name: sentinel, containerPort: 26379}
            - {name: cluster, containerPort: 6479}
            - {name: peers, containerPort: 7379}
            - {name: http, containerPort: 9090}
          # The Service needs a moment until it sends no more clients.
          lifecycle:
            preStop: {exec: {command: [sleep, "3"]}}
          {{- range $kind, $probe := pick .Values "livenessProbe" "startupProbe" }}{{ if $probe.enabled }}
          {{ $kind }}:
            httpGet: {path: /live, port: http, scheme: {{ include "seshat.scheme" $ | upper }}}
            {{- omit $probe "enabled" | toYaml | nindent 12 }}
          {{- end }}{{ end }}
          readinessProbe:
            exec:
              command:
                - sh
                - -ec
                - |
                  curl -sSk --noproxy '*' --fail-with-body --max-time {{ sub .Values.readinessProbe.timeoutSeconds 1 }}.5 {{ include "seshat.scheme" . }}://127.0.0.1:9090/ready
                  : > /tmp/was-member
            {{- toYaml .Values.readinessProbe | nindent 12 }}
          {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
{{- if .Values.disruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "seshat.name" . }}
  labels: {{- include "seshat.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "seshat.selector" . | nindent 6 }}
{{- end }}
