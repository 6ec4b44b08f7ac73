# Three pods of the example `bank`, which clients reach at http://bank-http:8080. Run these commands once, by hand. The date permits the pods
# to found an empty cluster, and expires, so that missing volumes are not mistaken for a new service later.
#
#   kubectl create secret generic bank-peers --from-literal=secret=$(openssl rand -hex 32)
#   kubectl create configmap bank-founding --from-literal=BANK_NEW_CLUSTER=$(date +%F)
#   kubectl apply -f statefulset.yaml
#
# To start with one pod, set `replicas: 1` and list only bank-0. Before you change the number of pods of a running cluster, read
# "Operate a StatefulSet" in src/reference/kubernetes.md, because the order of the steps matters.
apiVersion: v1
kind: ConfigMap # An edit of the list must not start a rolling update, which would wait for a pod that is not a member.
metadata:
  name: bank
data:
  BANK_PEERS: bank-0.bank:7000,bank-1.bank:7000,bank-2.bank:7000
---
apiVersion: v1
kind: Service # for the peers
metadata:
  name: bank
spec:
  clusterIP: None # Every pod gets its own DNS name, such as bank-0.bank.
  publishNotReadyAddresses: true # The pods must find each other before they can become ready.
  selector:
    app: bank
  ports:
    - { name: peers, port: 7000 }
---
apiVersion: v1
kind: Service # for clients, which reach only the ready pods
metadata:
  name: bank-http
spec:
  selector:
    app: bank
  ports:
    - { name: http, port: 8080 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget # A node drain evicts one pod at a time.
metadata:
  name: bank
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: bank
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: bank
spec:
  serviceName: bank
  replicas: 3
  podManagementPolicy: Parallel # No pod of a new cluster becomes ready until all of them are running.
  selector:
    matchLabels:
      app: bank
  template:
    metadata:
      labels:
        app: bank
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # Otherwise, Kubernetes adds its own environment variables that start with BANK_.
      securityContext:
        runAsNonRoot: true
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints: # With three machines or more, use DoNotSchedule, so that no machine ever holds a majority.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: bank
      terminationGracePeriodSeconds: 40 # The sleep below, BANK_DRAIN_TIMEOUT (20 s by default), and 15 s for the last requests and digest.
      containers:
        - name: bank
          image: localhost/bank:0.1.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests:
              cpu: 250m # Without a request, other pods can starve the leader of CPU.
              memory: 512Mi # Memory peaks during a snapshot. "Large states" in the guide has measurements.
          envFrom:
            - configMapRef: { name: bank }
            - configMapRef: { name: bank-founding, optional: true }
          env:
            - { name: BANK_DATA_DIR, value: /data }
            - { name: BANK_PEERS_SECRET_FILE, value: /secrets/secret }
            - { name: HTTP, value: "0.0.0.0:8080" } # With IPv6, use "[::]:8080".
            - { name: NO_COLOR, value: "1" }
          ports:
            - { name: peers, containerPort: 7000 }
            - { name: http, containerPort: 8080 }
          startupProbe: # A pod reads its whole log before it answers.
            httpGet: { path: /live, port: http }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe: # Never use /ready here: an outage of the majority would restart the healthy pods too.
            httpGet: { path: /live, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /ready, port: http }
            # A replaced pod has a new address, but DNS can answer with the old one for 30 s. Two restarts within that time could leave
            # no majority connected. Updates and evictions both wait for readiness, whereas `minReadySeconds` delays neither reliably.
            # A single pod needs no delay.
            initialDelaySeconds: 35
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop: # The pod keeps serving until the Service has stopped sending it requests. This needs Kubernetes 1.30.
              sleep: { seconds: 5 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secrets, readOnly: true }
      volumes:
        - name: secret
          secret: { secretName: bank-peers }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce] # Use a block device or a local disk, not NFS.
        resources:
          requests:
            storage: 1Gi # The log needs five times the state, plus 400 MB. This volume and the memory above fit a state of 10 MB.
