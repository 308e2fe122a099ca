{{- define "seshat.backupPod" }}
{{- include "seshat.pod" . }}
{{- include "seshat.accountAndVolumes" . | nindent 0 }}
  {{- with .Values.backup.claim }}
  - {name: backups, persistentVolumeClaim: {claimName: {{ . | quote }}}}
  {{- end }}
containers:
  - name: backup
    {{- with .Values.backup }}
    {{- /* For a job, the schedule decides, so a backup is always due. */}}
    {{- $when := .feed | empty | ternary (list "--once" "--every" "1s") (list "--every" .every "--feed" .feed) }}
    args: {{ concat (list "backup" .to) $when (list "--keep" (toString .keep)) (.extraArgs | default list) (include "seshat.clientFlags" $ | splitList " ") | toJson }}
    resources: {{ toJson .resources }}
    {{- end }}
    {{- include "seshat.container" . | nindent 4 }}
    {{- include "seshat.env" . | nindent 4 }}
    {{- include "seshat.extraEnvAndMounts" . | indent 4 }}
    {{- include "seshat.backupAccess" . | indent 4 }}
{{- end }}
{{- with .Values.backup }}{{ if .to }}
{{- if not (or (contains "://" .to) (and .claim (hasPrefix "/backups" .to))) }}
  {{- fail "backup.to must be a URL such as s3://bucket/kv, or /backups together with backup.claim" }}
{{- end }}
{{- if .feed }}
{{- $pods := set (include "seshat.release" $ | fromYaml) "app.kubernetes.io/component" "job" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "seshat.name" $ }}-backup
  labels: {{- include "seshat.labels" $ | nindent 4 }}
spec:
  replicas: {{ ternary 0 1 $.Values.maintenance }}
  # Its claim may allow only one machine. The feed keeps the changes until the new pod runs.
  strategy: {type: Recreate}
  selector: {matchLabels: {{ toJson $pods }}}
  template:
    metadata: {{- include "seshat.jobMetadata" $ | nindent 6 }}
    spec:
      {{- include "seshat.backupPod" $ | nindent 6 }}
{{- else }}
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
          {{- include "seshat.backupPod" $ | nindent 10 }}
{{- end }}
{{- end }}{{ end }}
