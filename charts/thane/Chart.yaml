apiVersion: v2
name: thane
description: Cluster membership, service discovery, locks and a key-value store
type: application
version: 0.1.4
appVersion: 0.1.4
# The `sleep` lifecycle hook is enabled by default from Kubernetes 1.30.
kubeVersion: ">=1.30.0-0"
keywords: [serf, gossip, raft, service-discovery]
