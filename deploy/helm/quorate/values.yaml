# See the chapter "Kubernetes" of the Quorate book.

# The number of nodes. An upgrade that changes it also changes the voters. 0 only stops the nodes.
replicas: 3
# Only for tools that use `helm template`, such as Argo CD: the old value, while you change `replicas`.
previousReplicas: 0
# If true, each sync of Argo CD fits the voters to `replicas`, also after a reverted commit.
argocd: false

# For the condition of a parent chart. This chart ignores it.
enabled: true
# They replace "quorate" in names and labels, and the whole name of the objects. Never change them later.
nameOverride: ""
fullnameOverride: ""
# A name for a cluster that has none yet, such as staging.
clusterName: ""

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
# It adds to the rule of separateMachines.
affinity: {}
nodeSelector: {}
tolerations: []
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# An existing account, for example one whose role may use the bucket of the backups.
serviceAccountName: ""
clusterDomain: cluster.local

# For the pods that scale the cluster and schedule its backups.
jobs:
  # The default is 250m of CPU and 256Mi of memory, as both requests and limits.
  resources: {}
  podAnnotations: {}
  podLabels: {}

# If true, the pods name no user or group, because OpenShift assigns them.
openshift: false
# They override single fields of the defaults, which meet the Pod Security Standard `restricted`.
podSecurityContext: {}
securityContext: {}

# They override single fields of the probes, such as timeoutSeconds.
livenessProbe: {}
readinessProbe: {}

extraVolumes: []
extraVolumeMounts: []

# The Service for clients. Add any outside name to env.QUORATE_ALLOW_HOST.
service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # If true, only the nodes reach the internal ports, and only `clients` the others.
  enabled: false
  # The entries of an ingress rule's `from`. Empty: all pods of this namespace.
  clients: []

# How long a pod that must stop waits while the cluster needs it for its majority.
safeToStopSeconds: 3600

# For example: --set backups.destination=s3://BUCKET/PATH,backups.credentials=s3
backups:
  # s3://BUCKET/PATH, or /var/backups/quorate with `claim`. Empty: no backups.
  destination: ""
  every: 1h
  keep: 24h,7d
  # If all volumes are lost, the nodes restore the cluster from the backup location.
  restore: true
  # ask: they first wait until a person declares the cluster lost.
  # auto: they replace a cluster that does not answer there, even a healthy one.
  restoreMode: ask
  # Leave this. --reuse-values from chart 0.6.0 lacks it, and brings that chart's default, auto, which is then ignored.
  asksByDefault: true
  # A Secret with the AWS_* variables.
  credentials: ""
  # A PersistentVolumeClaim with ReadWriteMany, which all pods mount at /var/backups/quorate.
  claim: ""

clone:
  # If all volumes are empty, the nodes create a separate cluster from these backups. It needs its own secret.
  from: ""
# Clones or restores as of this revision or time.
at: ""
# This release's NAMESPACE/NAME confirms that its volumes came from another release, which will never run
# again. A copy of these values confirms nothing elsewhere.
confirmMove: ""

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
