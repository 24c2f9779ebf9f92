{{- /* The schedule is a setting of the cluster, so a job sets it after each install, upgrade and rollback. */}}
{{- $replicas := int .Values.replicas }}
{{- with .Values.backups }}
{{- if and .destination $replicas }}
{{- $args := list "backup" "schedule" "--continuous" (print "--to=" .destination) (print "--every=" .every) (print "--keep=" .keep) "--timeout=2m" }}
{{ include "quorate.job" (dict "root" $ "name" "schedule" "hook" "post-install,post-upgrade,post-rollback" "args" $args "servers" $replicas "retries" 6) }}
{{- end }}
{{- end }}
