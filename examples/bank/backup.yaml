# Backs up the cluster of statefulset.yaml every hour, while it serves. Apply this file after that one. To take a backup at once:
#
#   kubectl create job --from=cronjob/bank-backup bank-backup-now
#
# Each backup replaces the previous one, so copy the file elsewhere, or snapshot its volume, to keep older states. Alert on failed jobs: the
# command also fails if the cluster has lost data that the file still has. restore.yaml restores the file.
apiVersion: v1
kind: PersistentVolumeClaim # Choose a storage class that does not fail together with the volumes of the pods.
metadata:
  name: bank-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi # The volume holds two backups while the file is replaced.
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: bank-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 1800 # A job that is stuck would block all later ones.
      template: # Without the label `app: bank`, which the Services and the disruption budget select.
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            fsGroup: 1000
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: localhost/bank:0.1.0
              command: [streamraft]
              args: [backup, /backups/bank]
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              resources:
                requests: { cpu: 100m, memory: 64Mi } # The command's memory does not grow with the state.
              envFrom:
                - configMapRef: { name: bank }
              env:
                - { name: BANK_PEERS_SECRET_FILE, value: /secrets/secret }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: secret, mountPath: /secrets, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: bank-backup }
            - name: secret
              secret: { secretName: bank-peers }
