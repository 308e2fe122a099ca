{{- $running := (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "seshat.name" .)).spec }}
{{- $shrinks := and $running (gt (int $running.replicas) (int .Values.replicas)) }}
{{- if and $shrinks .Values.maintenance }}{{ fail "nodes cannot leave during maintenance: lower replicas afterwards" }}{{ end }}
{{- if not .Values.maintenance }}
# Before Helm lowers `replicas`, this job lets the surplus nodes leave. If it fails, no pod is deleted.
# It also runs where the old number is unknown: in a rollback, and with tools that only render the chart.
# Those run it before the first installation, too, so all that it mounts is optional.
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
    metadata: {{- include "seshat.jobMetadata" . | nindent 6 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- if or (not .Values.serviceAccount.create) (lookup "v1" "ServiceAccount" .Release.Namespace (include "seshat.serviceAccount" .)) }}
      serviceAccountName: {{ include "seshat.serviceAccount" . | quote }}
      {{- end }}
      {{- include "seshat.pod" . | nindent 6 }}
      {{- regexReplaceAll "(configMap|secret): {" (include "seshat.volumes" .) "${0}optional: true, " | nindent 6 }}
      containers:
        - name: leave
          resources: {{ toJson .Values.jobs.resources }}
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
          {{- include "seshat.env" . | replace "Ref: {" "Ref: {optional: true, " | nindent 10 }}
          {{- include "seshat.mounts" . | nindent 10 }}
{{- end }}
