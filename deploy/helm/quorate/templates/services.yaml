# Gives each pod a name. A pod is ready only with a majority, so the names must exist before that.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-peers
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 8001}
    - {name: peers, port: 9001}
    - {name: lfd, port: 8201}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 8001}
    {{- if .Values.redis.enabled }}
    - {name: redis, port: 6379}
    - {name: sentinel, port: 26379}
    {{- end }}
