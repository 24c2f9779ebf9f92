{{/* Leaves room for the suffixes of pods and of their revisions. */}}
{{- define "quorate.name" -}}
{{- if contains "quorate" .Release.Name }}{{ .Release.Name | trunc 45 | trimSuffix "-" }}
{{- else }}{{ .Release.Name | trunc 37 | trimSuffix "-" }}-quorate{{ end }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end }}

{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The DNS names of all pods, with commas between them. */}}
{{- define "quorate.peers" -}}
{{- $name := include "quorate.name" . }}
{{- range $n := until (int .Values.replicas) }}
{{- if $n }},{{ end }}{{ $name }}-{{ $n }}.{{ $name }}-peers.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}
{{- end }}

{{- define "quorate.servers" -}}
https://{{ include "quorate.peers" . | replace "," ":8001,https://" }}:8001
{{- end }}

{{/* What the nodes' pods and that of the job have in common. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# Otherwise, a Service named quorate would set variables such as QUORATE_PORT.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "quorate.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "quorate.secretVolume" -}}
- name: secret
  secret:
    secretName: {{ .Values.secret.existing | default (include "quorate.name" .) | quote }}
    defaultMode: 288 # 0440
{{- end }}
