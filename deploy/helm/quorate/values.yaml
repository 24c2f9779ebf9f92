# See the chapter "Kubernetes" of the Quorate book.

# The number of nodes. If you later raise it above 3, also raise the cluster's target-size.
replicas: 3

image:
  # No public registry has the image, so push it to your own.
  repository: quorate
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The output of `quorate node secret`. Set one of the two.
secret:
  # A Secret that has it under the key `cluster.secret`.
  existing: ""
  # The secret itself: --set-file secret.value=cluster.secret
  value: ""

storage:
  size: 10Gi
  # The default is the cluster's default class. Use fast disks that are not shared.
  className: ""

resources:
  requests:
    cpu: 250m
    memory: 256Mi

# If true, two nodes never share a machine. Turn it off only for a trial.
separateMachines: true
# If true, a pod stays pending rather than upset the balance between zones.
requireZones: false
nodeSelector: {}
tolerations: []
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# An existing account, for example one whose role may use the bucket of the backups.
serviceAccountName: ""
clusterDomain: cluster.local

# How long a pod that must stop waits while the cluster needs it for its majority.
safeToStopSeconds: 3600

backups:
  # s3://BUCKET/PATH, or /var/backups/quorate with `claim`. Empty: no backups.
  destination: ""
  every: 1h
  keep: 24h,7d
  # If all volumes are lost, the nodes restore the cluster from the destination.
  restore: true
  # A Secret with the AWS_* variables.
  credentials: ""
  # A PersistentVolumeClaim with ReadWriteMany, which all pods mount at /var/backups/quorate.
  claim: ""

redis:
  # Opens the port 6379, and a Sentinel at 26379. Both need TLS and a token.
  enabled: false

monitoring:
  # Serves /metrics without a token, and annotates the pods for Prometheus.
  enabled: false
  # Also creates a PodMonitor. That needs the Prometheus Operator.
  podMonitor: false

# Further settings, such as QUORATE_DISK_RESERVE: 1GB
env: {}
