{{- $running := (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "seshat.name" .)).spec }}
{{- $shrinks := and $running (gt (int $running.replicas) (int .Values.replicas)) }}
{{- if and $shrinks .Values.maintenance }}{{ fail "nodes cannot leave during maintenance: lower replicas afterwards" }}{{ end }}
{{- if not .Values.maintenance }}
# Before Helm lowers `replicas`, this job lets the surplus nodes leave. If it fails, no pod is deleted.

# It also runs where the old number is unknown: in a rollback, and with tools that only render the chart.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "seshat.name" . }}-scale-down
  labels: {{- include "seshat.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if or $shrinks (not $running) }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      {{- include "seshat.pod" . | replace "configMap: {" "configMap: {optional: true, " | nindent 6 }}
      containers:
        - name: leave
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          # Exit code 3: the node that was asked has stopped. 4: replicas are still moving.
          command:
            - sh
            - -ec
            - |
              flags="{{ include "seshat.clientFlags" . }}"
              old_replicas=$(cat /etc/seshat/replicas) || exit 0
              members=$(seshat members $flags) || exit $((old_replicas > {{ .Values.replicas }}))
              for id in $(echo "$members" | awk '$1 + 0 > {{ .Values.replicas }} { print $1 }' | sort -nr); do
                until seshat leave $id $flags; do
                  case $? in 3 | 4) sleep 1 ;; *) exit 1 ;; esac
                done
              done
          {{- include "seshat.container" . | nindent 10 }}
{{- end }}
