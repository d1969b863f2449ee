# The image from packaging/Containerfile, in a registry that the nodes reach. It must be set.
image: ""
# As in a pod: [{name: SECRET}]
imagePullSecrets: []
# 3 or 5.
replicas: 3
# Part of the certificates' names. Do not change it later.
datacenter: dc1
# Further flags of "holdfastd agent" for the servers, such as [--set, dns.ttl=5s].
extraArgs: []

# A server plans with its memory limit, and stores data up to 3/8 of it.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}
nodeSelector: {}
tolerations: []

# Each server has one volume for its data and one for its backups. Kubernetes lets none of these three values change.
storage:
  # Empty for the cluster's default.
  className: ""
  data: 10Gi
  backups: 10Gi

backup:
  every: 24h
  keep: 7

# An existing Secret with a UUID in each of the keys admin and dns.
tokensSecret: ""

tls:
  # Existing Secrets with the keys ca.crt, tls.crt and tls.key. The servers' certificate must be for
  # server.DATACENTER.consul, localhost and RELEASE.NAMESPACE.svc, and the agents' for localhost, but never for the first
  # of these names. Both need the uses serverAuth and clientAuth.
  serverSecret: ""
  agentSecret: ""
  # Further host names of the servers' certificate.
  extraNames: []
  # Any new value renews the certificates that the chart has made. They last for a year.
  renewal: ""

# An agent on each node, behind the Service RELEASE-agent.
agent:
  enabled: false
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 256Mi}
