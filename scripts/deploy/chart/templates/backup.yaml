{{- with .Values.backup }}{{ if .to }}
{{- if not (or (contains "://" .to) (and .claim (hasPrefix "/backups" .to))) }}
  {{- fail "backup.to must be a URL such as s3://bucket/kv, or /backups together with backup.claim" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "seshat.name" $ }}-backup
  labels: {{- include "seshat.labels" $ | nindent 4 }}
spec:
  schedule: {{ .schedule | quote }}
  suspend: {{ $.Values.maintenance }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # The backup is complete, and only a deletion has failed. Each retry would store another copy.
      podFailurePolicy:
        rules: [{action: FailJob, onExitCodes: {containerName: backup, operator: In, values: [6]}}]
      # A backup that hangs would prevent all later ones.
      activeDeadlineSeconds: 43200
      template:
        metadata: {{- include "seshat.jobMetadata" $ | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- include "seshat.pod" $ | nindent 10 }}
          {{- include "seshat.accountAndVolumes" $ | nindent 10 }}
            {{- with .claim }}
            - {name: backups, persistentVolumeClaim: {claimName: {{ . | quote }}}}
            {{- end }}
          containers:
            - name: backup
              # The schedule decides, so a backup is always due.
              args: {{ concat (list "backup" .to "--once" "--every" "1s" "--keep" (toString .keep)) (.extraArgs | default list) (include "seshat.clientFlags" $ | splitList " ") | toJson }}
              resources: {{ toJson .resources }}
              {{- include "seshat.container" $ | nindent 14 }}
              {{- include "seshat.env" $ | nindent 14 }}
              {{- include "seshat.extraEnvAndMounts" $ | indent 14 }}
              {{- include "seshat.backupAccess" $ | indent 14 }}
{{- end }}{{ end }}
