# The template of a Job that runs `export`, `import`, `repartition` or `reset` with the image and the settings of the
# service. docs/operate/deploy.md shows how. With `suspend: false`, it also writes nightly.jsonl each night.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: command
spec:
  suspend: true
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A command that has refused is not repeated. One whose pod was evicted continues in a new pod.
      backoffLimit: 0
      podFailurePolicy:
        rules:
          - action: Ignore
            onPodConditions: [{ type: DisruptionTarget, status: "True" }]
      template:
        metadata:
          # With the label of the instances, their Services would send requests to this pod.
          labels: { app.kubernetes.io/name: state-service-command }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: command
              image: state-service
              args: [sh, -c, exec $(COMMAND)]
              envFrom:
                - configMapRef: { name: shared-state }
                - secretRef: { name: shared-state, optional: true }
              env:
                # This must differ from the manual's commands, because `kubectl set env` prints no Job if nothing changes.
                - name: COMMAND
                  value: state-service export nightly.jsonl
                - name: MEMORY_MB
                  value: "576"
                # A partition that does not fit into memory goes through a temporary file, and /tmp is read-only.
                - name: TMPDIR
                  value: /var/lib/shared-state
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              resources:
                requests: { cpu: 250m, memory: 640Mi }
                limits: { memory: 640Mi }
              volumeMounts:
                - { name: exports, mountPath: /var/lib/shared-state }
                - { name: shared-state-files, mountPath: /files, readOnly: true }
                - { name: config, mountPath: /config, readOnly: true }
          volumes:
            - name: exports
              persistentVolumeClaim: { claimName: exports }
            - name: shared-state-files
              secret: { secretName: shared-state-files, defaultMode: 0440 }
            - name: config
              configMap: { name: shared-state-config }
---
# Backups, and the copy of the state that a command saves before it replaces the state. This must outlive the pod.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: exports
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 10Gi }
