# For an access file with [tls]. The programs check each other's certificate, so it must be valid for these names, and
# for those of further replicas:
#
#   DNS:state-service
#   DNS:state-service-0.state-service-pods
#   DNS:state-service-1.state-service-pods
#   DNS:state-service-2.state-service-pods
#   DNS:notifier-0.notifier-pods
#   DNS:notifier-1.notifier-pods
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  # Kubernetes does not check the certificate in probes.
  - target: { kind: StatefulSet, name: state-service|notifier }
    patch: |-
      - { op: add, path: /spec/template/spec/containers/0/livenessProbe/httpGet/scheme, value: HTTPS }
      - { op: add, path: /spec/template/spec/containers/0/readinessProbe/httpGet/scheme, value: HTTPS }
  # By default, an instance advertises the IP address of its pod, which no certificate can name in advance. A variable
  # can refer only to those before it, so this one is appended.
  - target: { kind: StatefulSet, name: state-service }
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: ADVERTISE, value: "$(INSTANCE_ID).state-service-pods:8080" }
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: { name: notifier }
      spec:
        template:
          spec:
            containers:
              - name: notifier
                env: [{ name: NOTIFIER_SERVICE_URL, value: "https://state-service:8080" }]
