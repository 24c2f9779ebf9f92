{{- with .Values.backups }}
{{- if .destination }}
# The schedule is a setting of the cluster, so a job sets it after each install and upgrade.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" $ }}-schedule
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  template:
    spec:
      {{- include "quorate.pod" $ | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: schedule
          {{- include "quorate.container" $ | nindent 10 }}
          args:
            - backup
            - schedule
            - --continuous
            - {{ print "--to=" .destination | quote }}
            - {{ print "--every=" .every | quote }}
            - {{ print "--keep=" .keep | quote }}
            - --secret-file=/etc/quorate/cluster.secret
            - --servers={{ include "quorate.servers" $ }}
            - --timeout=2m
          volumeMounts:
            - {name: secret, mountPath: /etc/quorate, readOnly: true}
      volumes: {{- include "quorate.secretVolume" $ | nindent 8 }}
{{- end }}
{{- end }}
