{{- /* If `replicas` changes, jobs change the voters. A node never does that because of its --peers. */}}
{{- $name := include "quorate.name" . }}
{{- $replicas := int .Values.replicas }}
{{- if $replicas }}
{{- $previous := include "quorate.previousNodes" . | int | default $replicas }}
{{- $resize := list "cluster" "resize" (toString $replicas) "--wait=4m" }}
{{- $attempt := list "cluster" "resize" (toString $replicas) "--wait=1m" "--best-effort" }}
{{- $job := dict "root" . "servers" (min $replicas $previous) "retries" 0 }}
{{- $isStopped := eq (include "quorate.runningNodes" .) "0" }}
{{- $higher := list }}
{{- range untilStep $replicas 9 1 }}{{ $higher = append $higher (printf "%s-%d" $name .) }}{{ end }}

{{- if and (gt $previous $replicas) $isStopped }}
{{- fail (printf "the stopped cluster has %d nodes: start it with replicas=%d, and then scale it down" $previous $previous) }}
{{- else if gt $previous $replicas }}
{{- $leaving := slice $higher 0 (sub $previous $replicas) | join "," }}
{{ include "quorate.job" (merge (dict "name" "drain" "hook" "pre-upgrade" "args" (append $resize (print "--drain=" $leaving))) $job) }}
{{- else if and (lt $previous $replicas) (not $isStopped) }}
{{- /* Before the new pods start, so that they are ready only when they vote. But the quorum may need them. */}}
{{ include "quorate.job" (merge (dict "name" "resize" "hook" "pre-upgrade" "args" $attempt) $job) }}
{{- end }}

{{- /* Helm deletes a job that has succeeded, so one that exists must run again. */}}
{{- $retire := empty $higher | ternary $resize (append $resize (print "--retire=" (join "," $higher))) }}
{{- /* For Argo CD, it runs beside the update. Before, there may be no Secret; and the pods wait for it to stop. */}}
{{- if or (ne $previous $replicas) .Values.argocd (lookup "batch/v1" "Job" .Release.Namespace (print $name "-retire")) }}
{{ include "quorate.job" (merge (dict "name" "retire" "hook" "post-upgrade" "duringSync" .Values.argocd "args" $retire) $job) }}
{{- end }}

{{- /* Without an API server, the caller may apply hooks as plain jobs, and cannot roll back. */}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
{{- /* A rollback can start from any number of nodes, and must also work while the cluster is down. */}}
{{- $drain := $attempt }}
{{- with $higher }}{{ $drain = append $drain (print "--drain=" (join "," .)) }}{{ end }}
{{ include "quorate.job" (merge (dict "name" "rollback-drain" "hook" "pre-rollback" "args" $drain) $job) }}
{{ include "quorate.job" (merge (dict "name" "rollback" "hook" "post-rollback" "args" $retire) $job) }}
{{- end }}
{{- end }}
