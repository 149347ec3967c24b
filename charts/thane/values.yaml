# See docs/operations/kubernetes.md.

# `false` installs nothing. Unset by default, so that a parent chart's tags and other conditions apply.
# enabled: true

# Resources and voters are named after the release. Set these two only before you install, because the volumes have the same name.
# Sets the label app.kubernetes.io/name, and changes the name to RELEASE-NAME unless the release's name contains it.
nameOverride: ""
# Replaces the name.
fullnameOverride: ""

image:
  # Required: the repository that you pushed the image to.
  repository: ""
  # Defaults to the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The Secret with the hosts' files from `thane init`. Defaults to the name of the StatefulSet.
secretName: ""

# A Secret of type kubernetes.io/tls. If it is set, port 8500 serves HTTPS instead of HTTP.
tlsSecretName: ""

# Lets tokens cross the network in clear text. It is required without tlsSecretName, and for expose.rpc.
allowPlaintextTokens: false

# Additional settings for all pods, with the keys of a configuration file. They are stored in a ConfigMap, so omit secrets.
config: {}

# These listen only on the pod's loopback interface by default, because the RPC has no TLS and DNS has no authentication.
expose:
  rpc: false
  dns: false

# The Service through which clients reach the voters. Empty fields have Kubernetes' defaults.
service:
  # ClusterIP, NodePort or LoadBalancer. The last two also publish the ports in `expose`.
  type: ""
  # The HTTP port, and its port on the nodes.
  port: 8500
  nodePort: 0
  clusterIP: ""
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  labels: {}
  annotations: {}

serviceAccount:
  create: false
  # Defaults to the name of the StatefulSet with `create`, and otherwise to the namespace's default account.
  name: ""
  annotations: {}
  # Thane itself does not use the Kubernetes API.
  automountServiceAccountToken: false

# Restricts incoming traffic. Gossip and Raft are open to the chart's pods, and to pods labeled NAME-member=true.
networkPolicy:
  enabled: false
  # If false, the client ports are open only to the chart's pods, and to pods labeled NAME-client=true.
  allowExternal: true
  # The peers that may read the metrics, as in a rule's `from`. Defaults to any peer.
  metricsFrom: []
  # Additional ingress rules, such as for other namespaces or cells.
  extraIngress: []

metrics:
  # Create a PodMonitor for the Prometheus Operator. Pods always have `prometheus.io` annotations.
  podMonitor: false
  podMonitorLabels: {}
  # Create a PrometheusRule with Thane's alerts.
  prometheusRule:
    enabled: false
    labels: {}
    # PromQL label matchers for this installation's targets, such as 'job="thane"'. Defaults to the PodMonitor's job.
    selector: ""
  # Create a ConfigMap with Thane's dashboard, and the labels by which Grafana's sidecar finds it.
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"

voters:
  replicas: 3
  # The voters that you have removed with `thane voters remove`. The chart refuses to scale down any others.
  removed: []
  # `required` never puts two voters on one node. Use `preferred` in a cluster with fewer nodes than voters.
  antiAffinity: required
  storage:
    size: 2Gi
    # Defaults to the cluster's default storage class.
    className: ""
  updateStrategy: {type: RollingUpdate}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # Overrides the top-level `config`.
  config: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  # A `podAntiAffinity` here replaces the rules of `antiAffinity`.
  affinity: {}
  # A constraint without a `labelSelector` selects the voters.
  topologySpreadConstraints: []
  # Merged into the chart's restricted contexts. To remove fields, list them in `omit`: {omit: [runAsUser, runAsGroup, fsGroup]}.
  podSecurityContext: {}
  containerSecurityContext: {}
  # Entries for the container's `env`, the pod's `volumes` and the container's `volumeMounts`.
  extraEnvVars: []
  extraVolumes: []
  extraVolumeMounts: []

# One non-voting agent on each node. Values without a comment work as they do for voters.
agents:
  enabled: false
  # The agents' file in the Secret.
  file: member.toml
  # A directory on the node that UID 7946 can write to. Without it, a replaced pod loses its registered services.
  hostPath: ""
  updateStrategy: {type: RollingUpdate}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  config: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  affinity: {}
  podSecurityContext: {}
  containerSecurityContext: {}
  extraEnvVars: []
  extraVolumes: []
  extraVolumeMounts: []
