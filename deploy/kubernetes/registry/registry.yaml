# One pod is enough, because the programs cache the schemas. While it is down, they keep running, but cannot start.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: registry
spec:
  replicas: 1
  serviceName: registry
  selector:
    matchLabels: { app.kubernetes.io/name: registry }
  template:
    metadata:
      labels: { app.kubernetes.io/name: registry }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: registry
          image: registry
          ports: [{ name: http, containerPort: 8080 }]
          env:
            - name: APICURIO_STORAGE_KIND
              value: sql
            - name: APICURIO_DATASOURCE_URL
              value: jdbc:h2:file:/var/lib/shared-state/schemas;WRITE_DELAY=0
            - name: JAVA_TOOL_OPTIONS
              value: -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          readinessProbe:
            httpGet: { path: /apis/ccompat/v7/subjects, port: http }
            timeoutSeconds: 3
          resources:
            requests: { cpu: 50m, memory: 512Mi }
            limits: { memory: 512Mi }
          volumeMounts:
            - { name: schemas, mountPath: /var/lib/shared-state }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: tmp
          emptyDir: { sizeLimit: 64Mi }
  volumeClaimTemplates:
    - metadata: { name: schemas }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
---
apiVersion: v1
kind: Service
metadata:
  name: registry
spec:
  selector: { app.kubernetes.io/name: registry }
  ports: [{ name: http, port: 8080, targetPort: http }]
---
# The registry has no login, so only the pods of this namespace may reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: registry
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: registry }
  ingress:
    - from: [{ podSelector: {} }]
