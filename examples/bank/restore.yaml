# Restores the backup of backup.yaml into a new volume for bank-0, from which the other pods get the state. Apply this file only as a step of
# "Restore a StatefulSet" in src/reference/kubernetes.md. Do not delete it as a whole, because the claim then holds the data of bank-0.
apiVersion: v1
kind: PersistentVolumeClaim # The StatefulSet adopts it by its name. Keep it equal to `volumeClaimTemplates` in statefulset.yaml.
metadata:
  name: data-bank-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: bank-restore
spec:
  backoffLimit: 0 # A restore that fails changes nothing, and its log says why.
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: restore
          image: localhost/bank:0.1.0
          args: [restore, /backups/bank]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 250m, memory: 512Mi } # It decodes the whole state, as a pod does.
          envFrom:
            - configMapRef: { name: bank }
          env:
            - { name: BANK_ID, value: bank-0 }
            - { name: BANK_DATA_DIR, value: /data }
            - { name: BANK_PEERS_SECRET_FILE, value: /secrets/secret }
            - { name: NO_COLOR, value: "1" }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: backups, mountPath: /backups, readOnly: true }
            - { name: secret, mountPath: /secrets, readOnly: true }
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-bank-0 }
        - name: backups
          persistentVolumeClaim: { claimName: bank-backup }
        - name: secret
          secret: { secretName: bank-peers }
