# A component for kustomizations that have a StreamingJob: names that kustomize generates, prefixes and images reach into its spec.
#
#   components: [https://github.com/tiderace/tiderace//deploy/kustomize?ref=v0.2.0]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configurations:
  - names.yaml
