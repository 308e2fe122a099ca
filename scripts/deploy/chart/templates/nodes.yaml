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
      annotations: {{ merge (dict "checksum/settings" (include "seshat.settings" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      # With SQL, a node may need 45 s to stop.
      terminationGracePeriodSeconds: 60
      priorityClassName: {{ .Values.priorityClassName | quote }}
      affinity: {{ toJson .Values.affinity }}
      topologySpreadConstraints:
        {{- range $key, $rule := dict "kubernetes.io/hostname" .Values.spread.hosts "topology.kubernetes.io/zone" .Values.spread.zones }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $rule }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "seshat.selector" $ | nindent 14 }}
        {{- end }}
      {{- include "seshat.pod" . | nindent 6 }}
        {{- if .Values.sql.enabled }}
        - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: {{ .Values.sql.sharedMemory }}}}
        {{- end }}
        {{- if and .Values.maintenance .Values.backup.claim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ .Values.backup.claim | quote }}}}
        {{- end }}
      {{- if not .Values.maintenance }}
      initContainers:
        # After scaling down and up, the volume has the data of a node that has left. This runs once for each
        # pod, so a node that has just left does not return when its container restarts.
        - name: empty-if-removed
          command: [sh, -ec, "cd /var/lib/seshat; rm -rf old; if [ -e data/removed ]; then mv data old; rm -rf old; fi"]
          resources: {{ toJson .Values.resources }}
          {{- include "seshat.container" . | nindent 10 }}
            - {name: data, mountPath: /var/lib/seshat}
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
          # Pod 0 is node 1. The Dockerfile explains `env`.
          command:
            - sh
            - -c
            - >-
              name=$HOSTNAME.{{ include "seshat.domain" . }};
              exec env --block-signal=TERM seshat --config /etc/seshat/seshat.toml --id $((${HOSTNAME##*-} + 1))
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
            httpGet: {path: /ready, port: http}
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
