{{- if .Values.monitoring.podMonitor }}
{{- if not .Values.monitoring.enabled }}{{ fail "monitoring.podMonitor needs monitoring.enabled" }}{{ end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      # All releases share the job, so the alert rules tell them apart by this label.
      relabelings:
        - {targetLabel: quorate, replacement: {{ printf "%s/%s" .Release.Namespace (include "quorate.name" .) | quote }}}
      # Prometheus asks a pod's IP address, which no certificate names. It sends no token.
      tlsConfig:
        insecureSkipVerify: true
{{- end }}
