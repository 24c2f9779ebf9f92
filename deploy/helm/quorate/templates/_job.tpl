{{/* A hook that runs `quorate ARGS…` against the first `servers` nodes. A failed pod stays, with its log. */}}
{{- define "quorate.job" -}}
{{- $values := .root.Values.jobs | default dict -}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" .root }}-{{ .name }}
  labels: {{- include "quorate.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- if .duringSync }}
    argocd.argoproj.io/hook: Sync
    {{- end }}
spec:
  backoffLimit: {{ .retries | default 0 }}
  template:
    metadata:
      labels:
        {{- include "quorate.instance" .root | nindent 8 }}
        app.kubernetes.io/component: job
        {{- with $values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with $values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "quorate.pod" .root | nindent 6 }}
      {{- with (.root.Values.affinity | default dict).nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: {{ .name }}
          {{- include "quorate.container" .root | nindent 10 }}
          args:
            {{- range .args }}
            - {{ . | quote }}
            {{- end }}
            - --secret-file=/etc/quorate/cluster.secret
            - --servers=https://{{ include "quorate.hosts" (list .root .servers) | replace "," ":8001,https://" }}:8001
          {{- /* A ResourceQuota refuses a pod without them, which would block a rollback. */}}
          {{- $small := dict "cpu" "250m" "memory" "256Mi" }}
          resources: {{ $values.resources | default (dict "requests" $small "limits" $small) | toJson }}
          volumeMounts:
            - {name: secret, mountPath: /etc/quorate, readOnly: true}
      volumes: {{- include "quorate.secretVolume" .root | nindent 8 }}
            {{- /* It runs before Helm creates the chart's Secret, which a failed upgrade may have deleted. */}}
            optional: {{ has "--best-effort" .args }}
{{- end }}
