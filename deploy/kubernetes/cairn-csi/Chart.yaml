apiVersion: v2
name: cairn-csi
description: Volumes and shares of a Cairn cluster for Kubernetes
type: application
version: 0.1.0
kubeVersion: ">=1.34.0-0"
