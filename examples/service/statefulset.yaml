# Three replicas of the example `service`. To change their number, change `replicas` and the list in ORDERS_PEERS, and apply this file
# again. When you remove replicas, change the list first, and `replicas` when the rollout is over.
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  clusterIP: None # every pod gets a name of its own: orders-0.orders
  publishNotReadyAddresses: true # the pods must find each other before they are ready
  selector:
    app: orders
  ports:
    - { name: peers, port: 7000 }
    - { name: http, port: 8080 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget # machines are drained one after the other
metadata:
  name: orders
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: orders
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orders
spec:
  serviceName: orders
  replicas: 3
  podManagementPolicy: Parallel # the first start needs all replicas
  selector:
    matchLabels:
      app: orders
  template:
    metadata:
      labels:
        app: orders
    spec:
      securityContext:
        fsGroup: 1000
      topologySpreadConstraints: # on different machines, so that the loss of one leaves two replicas
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: orders
      terminationGracePeriodSeconds: 30 # more than ORDERS_DRAIN_TIMEOUT, which is 20s by default
      containers:
        - name: orders
          image: localhost/orders:0.1.0
          resources:
            requests: { cpu: 50m, memory: 32Mi } # without a CPU request, a busy neighbour can cost the leadership
          env:
            - name: ORDERS_PEERS
              value: orders-0.orders:7000,orders-1.orders:7000,orders-2.orders:7000
            # Keeps other pods out. Create the secret first:
            #   kubectl create secret generic orders-peers --from-literal=secret=$(openssl rand -hex 32)
            # For a cluster that runs without a secret, first roll out the value SECRET,none.
            - name: ORDERS_PEERS_SECRET
              valueFrom: { secretKeyRef: { name: orders-peers, key: secret } }
            - name: ORDERS_DATA_DIR
              value: /data
            - name: POD_IP # tells the web server whether to listen on IPv6
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ORDERS_SERVICE
              value: http://$(POD_NAME).orders:8080
          ports:
            - containerPort: 7000
            - containerPort: 8080
          livenessProbe:
            httpGet: { path: /healthz, port: 8080 }
          readinessProbe:
            httpGet: { path: /readyz, port: 8080 }
            # A replaced pod has a new address, but DNS can answer with the old one for 30 s. Two restarts within that time could leave
            # no majority connected. Updates and evictions both wait for readiness, whereas `minReadySeconds` delays neither reliably.
            initialDelaySeconds: 35
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Mi
