{{- $name := include "quorate.name" . }}
{{- $backups := .Values.backups }}
{{- if and (hasPrefix "/" $backups.destination) (not $backups.claim) }}
{{- fail "a directory in backups.destination needs backups.claim" }}
{{- end }}
{{- $clone := .Values.clone | default dict }}
{{- if and $clone.from (eq (clean $clone.from) (clean $backups.destination)) }}
{{- fail "backups.destination is clone.from, so the clone would write to the backups of its original. Give it its own destination, or none" }}
{{- end }}
{{- $restores := and $backups.destination $backups.restore }}
{{- if and .Values.at (not (or $clone.from $restores)) }}
{{- fail "`at` needs clone.from, or backups.destination with backups.restore" }}
{{- end }}
{{- $nodes := include "quorate.nodes" . }}
{{- $peers := include "quorate.hosts" (list . (max (int $nodes) 1)) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    quorate/nodes: {{ $nodes | quote }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # The nodes found their cluster together, and need a majority to become ready.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.selector" . | nindent 8 }}
        {{- range $key, $value := .Values.podLabels }}
        {{ $key | quote }}: {{ $value | quote }}
        {{- end }}
      annotations:
        {{- $scrape := dict "prometheus.io/scrape" true "prometheus.io/scheme" "https" "prometheus.io/port" 8001 }}
        {{- range $key, $value := mergeOverwrite (ternary $scrape dict .Values.monitoring.enabled) (.Values.podAnnotations | default dict) }}
        {{ $key | quote }}: {{ $value | quote }}
        {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.safeToStopSeconds 45 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.requireZones }}
          labelSelector:
            matchLabels: {{- include "quorate.selector" . | nindent 14 }}
      {{- $affinity := .Values.affinity | default dict | deepCopy }}
      {{- if .Values.separateMachines }}
      {{- $apart := $affinity.podAntiAffinity | default dict }}
      {{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "quorate.selector" . | fromYaml)) }}
      {{- $rules := append ($apart.requiredDuringSchedulingIgnoredDuringExecution | default list) $rule }}
      {{- $_ := set $affinity "podAntiAffinity" (set $apart "requiredDuringSchedulingIgnoredDuringExecution" $rules) }}
      {{- end }}
      {{- with $affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - node
            - --secret-file=/etc/quorate/cluster.secret
            - --peers={{ $peers }}
            # A node stores its flags, so only 0 closes a port again.
            - --redis-port={{ ternary 6379 0 .Values.redis.enabled }}
            - --sentinel-port={{ ternary 26379 0 .Values.redis.enabled }}
            {{- if $restores }}
            - {{ print "--restore-from=" $backups.destination | quote }}
            {{- end }}
            {{- with $clone.from }}
            - {{ print "--clone-from=" . | quote }}
            {{- end }}
            {{- with .Values.at }}
            - {{ print "--at=" (kindIs "string" . | ternary . (int64 .)) | quote }}
            {{- end }}
            {{- with .Values.clusterName }}
            - {{ print "--cluster-name=" . | quote }}
            {{- end }}
            {{- if eq (.Values.confirmMove | default "") (print .Release.Namespace "/" .Release.Name) }}
            - --confirm-move={{ $peers }}
            {{- end }}
          env:
            {{- $service := printf "%s.%s" $name .Release.Namespace }}
            {{- $hosts := printf "%s,%s,%s.svc,%s.svc.%s" $name $service $service $service .Values.clusterDomain }}
            {{- $env := dict "QUORATE_METRICS_OPEN" .Values.monitoring.enabled }}
            {{- /* Without their flags, these remove the stored locations. */}}
            {{- $env = merge $env (dict "QUORATE_RESTORE_FROM" "none" "QUORATE_CLONE_FROM" "none") }}
            {{- /* A node stores the mode, so the default must be named too. */}}
            {{- $_ := set $env "QUORATE_RESTORE_MODE" (include "quorate.restoreMode" .) }}
            {{- $env = mergeOverwrite $env .Values.env }}
            {{- $hosts = list $hosts $env.QUORATE_ALLOW_HOST | compact | join "," }}
            {{- range $key, $value := set $env "QUORATE_ALLOW_HOST" $hosts }}
            - {name: {{ $key | quote }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
            {{- end }}
            {{- if not (hasKey $env "QUORATE_MEMORY") }}
            {{- /* Without a limit, Kubernetes passes what the machine leaves to pods. */}}
            - {name: QUORATE_MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory}}}
            {{- end }}
          {{- with $backups.credentials }}
          envFrom:
            - secretRef: {name: {{ . | quote }}}
          {{- end }}
          ports:
            - {name: https, containerPort: 8001}
            - {name: peers, containerPort: 9001}
            - {name: lfd, containerPort: 8201}
            {{- if .Values.redis.enabled }}
            - {name: redis, containerPort: 6379}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          # A node is alive while it waits for its peers, or replays its log. It restarts a server that
          # hangs for a minute, so this is only the last resort.
          livenessProbe: {{ include "quorate.probe" (list (dict "periodSeconds" 10 "timeoutSeconds" 8 "failureThreshold" 18) .Values.livenessProbe list) }}
          readinessProbe: {{ include "quorate.probe" (list (dict "periodSeconds" 3 "timeoutSeconds" 5) .Values.readinessProbe (list "--ready")) }}
          # A rolling update ignores the disruption budget, and stops a pod even if another one is down.
          lifecycle:
            preStop:
              exec:
                command: [quorate, cluster, safe-to-stop, --reserve, --wait={{ int .Values.safeToStopSeconds }}s, --linger=3s]
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: secret, mountPath: /etc/quorate, readOnly: true}
            {{- if $backups.claim }}
            - {name: backups, mountPath: /var/backups/quorate}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "quorate.secretVolume" . | nindent 8 }}
        {{- with $backups.claim }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ . | quote }}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size | quote }}
