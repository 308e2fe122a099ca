{{- $name := include "seshat.name" . }}
{{- $secrets := dict }}
{{- if not .Values.existingSecret }}{{ $_ := set $secrets $name (list "password" "cluster-secret") }}{{ end }}
{{- if and .Values.monitoring.enabled (not .Values.monitoring.existingSecret) }}
  {{- $_ := set $secrets (include "seshat.metricsSecret" .) (list "password") }}
{{- end }}
{{- /* Even an empty list has fields, if Helm can ask Kubernetes at all. */}}
{{- if and $secrets (lookup "v1" "Service" .Release.Namespace "") }}
{{- range $secret, $keys := $secrets }}
{{- $old := (lookup "v1" "Secret" $.Release.Namespace $secret).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "seshat.labels" $ | nindent 4 }}
  # It outlives the release, as the volumes do.
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- range $keys }}
  {{ . }}: {{ get $old . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
{{- else if $secrets }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-weight" "-1" }}
{{- $metadata := dict "name" (print $name "-secrets") "labels" (include "seshat.labels" . | fromYaml) "annotations" $hook }}
# A tool that only renders the chart, such as Argo CD, would get other random values each time. So a job creates the
# Secrets, unless they exist.
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson $metadata }}
rules: [{apiGroups: [""], resources: [secrets], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $metadata.name }}}
subjects: [{kind: ServiceAccount, name: {{ $metadata.name }}}]
---
apiVersion: batch/v1
kind: Job
{{- $_ := set $hook "helm.sh/hook-weight" "0" }}
metadata: {{ toJson $metadata }}
spec:
  ttlSecondsAfterFinished: 600
  template:
    metadata: {{- include "seshat.jobMetadata" . | replace `component":"job"` `component":"secrets"` | nindent 6 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $metadata.name }}
      {{- include "seshat.pod" . | nindent 6 }}
      containers:
        - name: create
          resources: {{ toJson .Values.jobs.resources }}
          {{- include "seshat.container" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              cd /run/secrets/kubernetes.io/serviceaccount
              create() {
                name=$1 data=; shift
                for key; do data="$data $key: '$(tr -dc A-Za-z0-9 < /dev/urandom | head -c 32)',"; done
                echo "{metadata: {name: $name}, stringData: {$data}}" |
                  curl -sS --noproxy '*' --max-time 60 --cacert ca.crt --oauth2-bearer "$(cat token)" -H 'Content-Type: application/yaml' \
                    --data-binary @- -o /dev/null -w "$name: HTTP %{http_code}" "https://kubernetes.default.svc:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$(cat namespace)/secrets" |
                  awk '{ print } / (201|409)$/ { exists = 1 } END { exit !exists }'
              }
              {{- range $secret, $keys := $secrets }}
              create {{ $secret }} {{ join " " $keys }}
              {{- end }}
{{- end }}
