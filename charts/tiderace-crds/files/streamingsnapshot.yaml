# Generated from crds/src/streaming_snapshot.rs; run `make update` to regenerate it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: streamingsnapshots.tiderace.dev
spec:
  group: tiderace.dev
  names:
    categories:
    - all
    - streaming
    kind: StreamingSnapshot
    plural: streamingsnapshots
    shortNames:
    - ssnap
    singular: streamingsnapshot
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.jobRef.name
      name: Job
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].status
      name: Complete
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A snapshot of a streaming job's state. Snapshots are not yet supported, which
          each object reports in its conditions.
        properties:
          spec:
            description: The job to take a snapshot of. Cannot be changed.
            properties:
              jobRef:
                description: The StreamingJob, in the same namespace.
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - name
                type: object
            required:
            - jobRef
            type: object
            x-kubernetes-validations:
            - message: "spec can't change: take another snapshot"
              rule: self == oldSelf
          status:
            default:
              observedGeneration: -1
            description: The observed state of the snapshot.
            nullable: true
            properties:
              conditions:
                description: Complete, and Stalled while the snapshot cannot be taken.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              observedGeneration:
                description: The generation that this status describes.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: StreamingSnapshot
        type: object
    selectableFields:
    - jsonPath: .spec.jobRef.name
    served: true
    storage: true
    subresources:
      status: {}
