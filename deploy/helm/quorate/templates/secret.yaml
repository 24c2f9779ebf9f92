{{- if eq (empty .Values.secret.existing) (empty .Values.secret.value) }}
{{- fail "set one of secret.existing and secret.value. `quorate node secret` prints a secret" }}
{{- end }}
{{- if .Values.secret.value }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  cluster.secret: {{ .Values.secret.value | b64enc }}
{{- end }}
