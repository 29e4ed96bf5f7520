# A schema registry, for a Kafka that has none. In the settings, write
#
#   SCHEMA_REGISTRY_URL=http://registry:8080/apis/ccompat/v7
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [registry.yaml]
