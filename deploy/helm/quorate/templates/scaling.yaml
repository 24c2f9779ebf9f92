{{- /* If an upgrade changes `replicas`, jobs change the voters. A node never does that because of its --peers. */}}
{{- $name := include "quorate.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $previous := include "quorate.previousNodes" . | int }}
{{- if and $replicas $previous (ne $replicas $previous) (not (include "quorate.oldImage" .)) }}
{{- $leaving := list }}
{{- range untilStep $replicas $previous 1 }}{{ $leaving = append $leaving (printf "%s-%d" $name .) }}{{ end }}
{{- $resize := list "cluster" "resize" (toString $replicas) "--wait=4m" }}
{{- $job := dict "root" . "servers" (min $replicas $previous) "retries" 0 }}
{{- $isStopped := eq (include "quorate.runningNodes" .) "0" }}
{{- if and $leaving $isStopped }}
{{- fail (printf "the stopped cluster has %d nodes: start it with replicas=%d, and then scale it down" $previous $previous) }}
{{- else if $leaving }}
{{ include "quorate.job" (merge (dict "name" "drain" "hook" "pre-upgrade" "args" (append $resize (print "--drain=" (join "," $leaving)))) $job) }}
{{ include "quorate.job" (merge (dict "name" "retire" "hook" "post-upgrade" "args" (append $resize (print "--retire=" (join "," $leaving)))) $job) }}
{{- else }}
{{- /* Before the new pods start, so that they are ready only when they vote. */}}
{{ include "quorate.job" (merge (dict "name" "resize" "hook" (ternary "post-upgrade" "pre-upgrade" $isStopped) "args" $resize) $job) }}
{{- end }}
{{- end }}
