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
      labels: {{- include "seshat.selector" . | nindent 8 }}
        serves-clients: {{ not .Values.maintenance | quote }}
      annotations: {{ merge (dict "checksum/settings" (include "seshat.settings" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      # With SQL, a node may need 55 s to stop.
      terminationGracePeriodSeconds: 60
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
        {{- if .Values.sql.enabled }}
        - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: {{ .Values.sql.sharedMemory }}}}
        {{- end }}
        {{- if and .Values.maintenance .Values.backup.claim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ .Values.backup.claim | quote }}}}
        {{- end }}
      containers:
        - name: seshat
          resources: {{ toJson .Values.resources }}
          {{- include "seshat.container" . | nindent 10 }}
            - {name: data, mountPath: /var/lib/seshat}
            {{- if .Values.sql.enabled }}
            - {name: shared-memory, mountPath: /dev/shm}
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
              name=$HOSTNAME.{{ include "seshat.domain" . }}
              exec env --block-signal=TERM seshat --config /etc/seshat/seshat.toml --id $((${HOSTNAME##*-} + 1)) \
                --advertise-addr $name:7379 --advertise-client-addr $name:6379
          ports:
            - {name: redis, containerPort: 6379}
            - {name: peers, containerPort: 7379}
            - {name: http, containerPort: 9090}
          # The Service needs a moment until it sends no more clients.
          lifecycle:
            preStop: {exec: {command: [sleep, "3"]}}
          # Also succeeds while the node starts, and when a majority is lost: a restart would not help then.
          livenessProbe:
            httpGet: {path: /live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # An election is shorter than three periods, so it does not empty the Service.
          readinessProbe:
            exec: {command: [sh, -c, "curl -sS --fail-with-body --max-time 2 127.0.0.1:9090/ready && touch /tmp/was-member"]}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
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
