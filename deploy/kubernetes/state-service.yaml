apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: state-service
spec:
  replicas: 3
  serviceName: state-service-pods
  podManagementPolicy: Parallel
  # An upgrade gives the standbys of each new pod time to catch up.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: state-service }
  template:
    metadata:
      labels: { app.kubernetes.io/name: state-service }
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
            matchLabels: { app.kubernetes.io/name: state-service }
      containers:
        - name: state-service
          image: state-service
          ports: [{ name: http, containerPort: 8080 }]
          envFrom:
            - configMapRef: { name: shared-state }
            - secretRef: { name: shared-state, optional: true }
          env:
            - name: INSTANCE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Standbys are put on other nodes.
            - name: RACK
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: NOTIFIER_URL
              value: notifier-0.notifier-pods:8090,notifier-1.notifier-pods:8090
            - name: MEMORY_MB
              value: "576"
            # Commands such as `export` write large temporary files, and /tmp is read-only.
            - name: TMPDIR
              value: /var/lib/shared-state
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          # Plain /readyz fails on all pods while reports wait for the registry, although each pod would store new ones.
          readinessProbe:
            httpGet: { path: "/readyz?serving=true", port: http }
            periodSeconds: 5
            timeoutSeconds: 3
          # The Service sends new connections to a pod for some seconds after its deletion has begun.
          lifecycle:
            preStop:
              exec: { command: [sleep, "5"] }
          resources:
            requests: { cpu: 250m, memory: 640Mi }
            limits: { memory: 640Mi }
          volumeMounts:
            - { name: state, mountPath: /var/lib/shared-state }
            - { name: shared-state-files, mountPath: /files, readOnly: true }
            - { name: config, mountPath: /config, readOnly: true }
      volumes:
        - name: shared-state-files
          secret: { secretName: shared-state-files, defaultMode: 0440 }
        - name: config
          configMap: { name: shared-state-config }
  volumeClaimTemplates:
    - metadata: { name: state }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
# The API and the page.
apiVersion: v1
kind: Service
metadata:
  name: state-service
spec:
  selector: { app.kubernetes.io/name: state-service }
  ports: [{ name: http, port: 8080, targetPort: http }]
---
# A name for each pod, also for those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: state-service-pods
  labels: { app.kubernetes.io/name: state-service, shared-state/metrics: "true" }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: state-service }
  ports: [{ name: http, port: 8080, targetPort: http }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: state-service
spec:
  maxUnavailable: 1
  # While Kafka is down, pods are not ready. That must not hold up the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: state-service }
