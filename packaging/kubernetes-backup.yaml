# A daily backup of the cluster in kubernetes.yaml to an S3 bucket. docs/operate/backups.md lists the variables.
# It needs a Secret named larder-backup with the store's variables, and a ConfigMap named larder-backup-ca with the key ca.crt.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: larder-backup
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs must not keep the next one from starting.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            # With the nodes' label, the Service would send clients to this pod.
            app.kubernetes.io/name: larder-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            runAsGroup: 999
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              # Replace this with the name under which you have pushed the image.
              image: larder
              imagePullPolicy: IfNotPresent
              command: [/usr/bin/larder, cluster, backup, "larder:6379", $(BACKUP_TO), --keep, "7", --yes]
              envFrom:
                - secretRef:
                    name: larder-backup
              env:
                - name: LARDER_PASSWORD
                  valueFrom:
                    secretKeyRef:
                      name: larder
                      key: password
                # The store may have a private CA, which the image lacks.
                - name: AWS_CA_BUNDLE
                  value: /ca/ca.crt
              resources:
                requests:
                  cpu: 500m
                  memory: 256Mi
                # Verifying a snapshot holds one key at a time, so raise this for keys of hundreds of megabytes.
                limits:
                  memory: 1Gi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - name: ca
                  mountPath: /ca
                  readOnly: true
          volumes:
            - name: ca
              configMap:
                name: larder-backup-ca
                # A store without TLS needs none.
                optional: true
