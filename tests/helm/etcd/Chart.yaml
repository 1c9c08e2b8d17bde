apiVersion: v2
name: etcd
description: A real etcd with the names, labels, paths and user ID that Bitnami's chart has, but without its scripts
version: 1.0.0
