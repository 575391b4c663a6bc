# A kustomize base with the cluster-wide operator, as `kubectl apply -f deploy/tiderace.yaml` installs it.
#
#   resources: [https://github.com/tiderace/tiderace//deploy?ref=v0.4.0]
#   images:
#     - {name: ghcr.io/tiderace/tiderace-operator, newTag: 0.4.0}
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - tiderace.yaml
