apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: shared-state
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: { shared-state/metrics: "true" }
  endpoints:
    - port: http
      interval: 15s
      authorization:
        credentials: { name: shared-state-files, key: metrics.token }
