# Keep the CRDs, and so every StreamingJob, when this chart is uninstalled.
keep: true
# Extra annotations and labels for the CRDs.
annotations: {}
labels: {}
