# docs/kubernetes.md explains how to run the chart.
image: { repository: everstep, tag: "", pullPolicy: IfNotPresent }
imagePullSecrets: []

# Never change it.
clusterId: everstep
# Before you lower it, remove the nodes of the last pods with `everstep cluster remove`.
nodes: 3
# Pods are spread over zones where possible. With `zone` or `region` in this list, a pod waits rather than break that spread.
requireSpread: []
# The location of each pod, such as [eu.a, eu.b, eu.c]. Only needed before Kubernetes 1.35, which tells each pod its region and zone.
locations: []

storage: { size: 20Gi, className: "" }
resources: { requests: { cpu: "1", memory: 1Gi }, limits: { memory: 4Gi } }

tls:
  # Secret with tls.crt, tls.key and ca.crt. The certificate contains the names everstep-node and that of the service.
  secret: ""
  clientCertificates: true
  # true: only port 9233 has metrics, with TLS like the API. false: port 9234 has them too, without TLS, for the pods' annotations.
  metrics: false

# Do without `tls.secret`. Every pod that reaches this cluster may then use and administer it.
insecure: false

# Further settings, as TOML: keys such as data_shards, and tables such as [auth] and [backup].
config: ""

# As in a container and a pod: credentials of a bucket, files with secrets, a shared folder for backups.
env: []
envFrom: []
volumes: []
volumeMounts: []
serviceAccountName: ""
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []

# Listen on IPv6 addresses.
ipv6: false

# `helm install` runs a Job that creates the cluster. With `helm template` or Argo CD, set it to false once the cluster exists.
init: true
# That Job restores a backup instead. The values are the flags of `everstep backup restore`. With `standby`, the cluster
# goes on to follow the backup. The keys of an encrypted one come from `config`: backup.source_key_files or backup.key_files.
restore: { storage: "", to: "", cluster: "", frozen: false, standby: false, continueArchive: false }

# Longest time for which a terminating pod goes on serving, because a shard would lose its quorum without it.
quorumWaitSeconds: 86400
