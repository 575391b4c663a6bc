apiVersion: v2
name: tiderace-crds
description: The CustomResourceDefinitions of Tiderace, including StreamingJob
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.30.0-0"
keywords: [streaming, sql]
home: https://tiderace.dev
