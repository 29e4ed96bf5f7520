# Three instances of the state service and two notifiers, for an existing Kafka.
# Set the images and the settings below. Then, in the root of the repository:
#
#   scripts/new-logins.sh logins AGENT...
#   kubectl apply -f deploy/kubernetes/namespace.yaml
#   kubectl -n shared-state create secret generic shared-state-files --from-file=logins
#   kubectl apply -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: shared-state
resources: [namespace.yaml, state-service.yaml, notifier.yaml, command.yaml]
# Add https if the access file has [tls], and registry if you have no schema registry:
# components: [https, registry]

# Set the first newName to the IMAGE_REPOSITORY that scripts/publish.sh has pushed to. The others repeat it.
# For a scenario crate of your own, name its image as state-service, and add APPLICATION_ID=ITS-NAME to the settings.
images:
  - { name: notifier, newName: &repository registry.example.com/shared-state, newTag: 0.11.0-notifier }
  - { name: state-service, newName: *repository, newTag: 0.11.0-state-service }
  - { name: registry, newName: *repository, newTag: 0.11.0-registry }

# A change of these settings replaces the pods, one after another. Passwords belong into a Secret with the name
# shared-state, as variables such as KAFKA_SETTINGS, SMTP_PASSWORD and SMTP_CLIENT_SECRET. The files of the Secret
# shared-state-files are in /files; add your certificates and other secret files to it.
configMapGenerator:
  # Rules, mappings, tables and routes. Put them into this folder, and list them here. The pods have them in /config.
  - name: shared-state-config
    files: []
  - name: shared-state
    literals:
      - ACCESS_FILE=/files/access.toml
      - KAFKA_BOOTSTRAP=kafka.kafka:9092
      - SCHEMA_REGISTRY_URL=http://schema-registry.kafka:8081
      - SMTP_URL=smtp://mail.example.com
      - NOTIFIER_FROM=shared-state@example.com
      - NOTIFIER_TO=on-call@example.com
      # For links in mails, the address at which people reach the page:
      # - NOTIFIER_API_URL=https://states.example.com
      - FORGET_AFTER=30d
      - LOG_FORMAT=json
