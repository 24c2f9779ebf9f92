{{/* `helm upgrade --reuse-values` keeps the defaults of the old chart, so newer values may be absent. */}}

{{/* Leaves room for the suffixes of pods and of their revisions. */}}
{{- define "quorate.name" -}}
{{- $app := .Values.nameOverride | default "quorate" }}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains $app .Release.Name }}{{ .Release.Name | trunc 45 | trimSuffix "-" }}
{{- else }}{{ .Release.Name | trunc (int (sub 44 (len $app))) | trimSuffix "-" }}-{{ $app }}{{ end }}
{{- end }}

{{- define "quorate.instance" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default "quorate" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.selector" -}}
{{ include "quorate.instance" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.instance" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Takes the root and a number. The DNS names of that many pods, with commas between them. */}}
{{- define "quorate.hosts" -}}
{{- $root := first . }}
{{- $name := include "quorate.name" $root }}
{{- range $n := until (int (last .)) }}
{{- if $n }},{{ end }}{{ $name }}-{{ $n }}.{{ $name }}-peers.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end }}
{{- end }}

{{/* The installed `replicas`. Empty at an install, and if Helm cannot ask the API server. */}}
{{- define "quorate.runningNodes" -}}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) | dig "spec" "replicas" "" }}
{{- end }}

{{/* The number of nodes before this upgrade, whether they run or not. Empty if it is not known. */}}
{{- define "quorate.previousNodes" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) }}
{{- dig "metadata" "annotations" "quorate/nodes" (dig "spec" "replicas" .Values.previousReplicas $set) $set | default "" }}
{{- end }}

{{/* The number of nodes after it. replicas=0 only stops them. */}}
{{- define "quorate.nodes" -}}
{{- int .Values.replicas | default (include "quorate.previousNodes" .) | default 0 }}
{{- end }}

{{/* What the nodes' pods and those of the jobs have in common. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# Otherwise, a Service named quorate would set variables such as QUORATE_PORT.
enableServiceLinks: false
{{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") "fsGroupChangePolicy" "OnRootMismatch" }}
{{- if not .Values.openshift }}
{{- $context = merge $context (dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001) }}
{{- end }}
securityContext: {{ mergeOverwrite $context (.Values.podSecurityContext | default dict) | toJson }}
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

{{- define "quorate.restoreMode" -}}
{{- $named := and .Values.backups.asksByDefault .Values.backups.restoreMode }}
{{- (.Values.env | default dict).QUORATE_RESTORE_MODE | default $named | default "ask" }}
{{- end }}

{{- define "quorate.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- $context := dict "readOnlyRootFilesystem" true "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ mergeOverwrite $context (.Values.securityContext | default dict) | toJson }}
{{- end }}

{{/* Takes the defaults, the user's fields, and flags. */}}
{{- define "quorate.probe" -}}
{{- $fields := index . 1 | default dict }}
{{- $command := concat (list "quorate" "health") (last .) }}
{{- if $fields.timeoutSeconds }}
{{- /* The command may make two requests in the probe's time. */}}
{{- $command = append $command (printf "--timeout=%dms" (mul $fields.timeoutSeconds 450)) }}
{{- end }}
{{- merge (mergeOverwrite (first .) $fields) (dict "exec" (dict "command" $command)) | toJson }}
{{- end }}

{{- define "quorate.secretVolume" -}}
- name: secret
  secret:
    secretName: {{ .Values.secret.existing | default (include "quorate.name" .) | quote }}
    defaultMode: 288 # 0440
{{- end }}
