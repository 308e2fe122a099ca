{{- $running := (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "seshat.name" .)).spec }}
{{- $shrinks := and $running (gt (int $running.replicas) (int .Values.replicas)) }}
{{- if not .Values.maintenance }}
# Before Helm lowers `replicas`, this job lets the surplus nodes leave. If it fails, no pod is deleted.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "seshat.name" . }}-scale-down
  labels: {{- include "seshat.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if $shrinks }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      {{- include "seshat.pod" . | nindent 6 }}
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
              members=$(seshat members $flags)
              for id in $(echo "$members" | awk '$1 + 0 > {{ .Values.replicas }} { print $1 }' | sort -nr); do
                until seshat leave $id $flags; do
                  case $? in 3 | 4) sleep 1 ;; *) exit 1 ;; esac
                done
              done
          {{- include "seshat.container" . | nindent 10 }}
{{- end }}
