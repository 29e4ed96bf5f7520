# One notifier is active, and the other one stands by. The state service asks each by its name.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: notifier
spec:
  replicas: 2
  serviceName: notifier-pods
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: notifier }
  template:
    metadata:
      labels: { app.kubernetes.io/name: notifier }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: notifier }
      containers:
        - name: notifier
          image: notifier
          ports: [{ name: http, containerPort: 8090 }]
          envFrom:
            - configMapRef: { name: shared-state }
            - secretRef: { name: shared-state, optional: true }
          env:
            # The notifier reports an outage if the service does not respond here.
            - name: NOTIFIER_SERVICE_URL
              value: http://state-service:8080
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          # A rollout stops at a pod that has never reached Kafka or the mail server, but not at a later outage.
          readinessProbe:
            httpGet: { path: "/readyz?once=true", port: http }
          resources:
            requests: { cpu: 50m, memory: 256Mi }
            limits: { memory: 512Mi }
          volumeMounts:
            # A command for tokens may keep a cache in its home.
            - { name: home, mountPath: /var/lib/shared-state }
            - { name: shared-state-files, mountPath: /files, readOnly: true }
            - { name: config, mountPath: /config, readOnly: true }
      volumes:
        - name: home
          emptyDir: { sizeLimit: 64Mi }
        - name: shared-state-files
          secret: { secretName: shared-state-files, defaultMode: 0440 }
        - name: config
          configMap: { name: shared-state-config }
---
# A name for each pod, also for those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: notifier-pods
  labels: { app.kubernetes.io/name: notifier, shared-state/metrics: "true" }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: notifier }
  ports: [{ name: http, port: 8090, targetPort: http }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: notifier
spec:
  maxUnavailable: 1
  # While Kafka is down, pods are not ready. That must not hold up the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: notifier }
