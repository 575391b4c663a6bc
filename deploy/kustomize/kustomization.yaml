# A kustomize component that applies generated names, name prefixes and image overrides to a StreamingJob's spec.
#
#   components: [https://github.com/tiderace/tiderace//deploy/kustomize?ref=v0.4.0]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configurations:
  - names.yaml
