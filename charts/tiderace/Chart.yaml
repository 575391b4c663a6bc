apiVersion: v2
name: tiderace
description: The operator for Tiderace, streaming SQL on Kubernetes
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.30.0-0"
keywords: [streaming, sql, operator]
home: https://tiderace.dev
