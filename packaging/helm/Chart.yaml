apiVersion: v2
name: larder
description: A Redis-compatible cache with failover, one endpoint, and resizing without a restart
type: application
version: 0.9.0
appVersion: 0.9.0
# The image has no shell, so the pods need the `sleep` action of lifecycle hooks.
kubeVersion: ">=1.30.0-0"
