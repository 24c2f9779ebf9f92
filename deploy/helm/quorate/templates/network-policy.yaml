{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The nodes and the chart's jobs.
    - from:
        - podSelector:
            matchLabels: {{- include "quorate.instance" . | nindent 14 }}
    - from: {{ .Values.networkPolicy.clients | default (list (dict "podSelector" dict)) | toJson }}
      ports:
        - {port: 8001}
        {{- if .Values.redis.enabled }}
        - {port: 6379}
        - {port: 26379}
        {{- end }}
{{- end }}
