apiVersion: v2
name: lockstep
description: A cluster of Lockstep, a key-value store with etcd's API
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
keywords: [etcd, key-value, raft]
