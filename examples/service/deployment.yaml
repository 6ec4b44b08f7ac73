# The example `service` as a plain Deployment: any number of replicas, without names and without disks. One of them does the job.
# `kubectl get lease orders` shows which one. `kustomization.yaml` changes the name, the labels and the image.
#
# The very first leader comes after 30s, because nobody can know that there is none. There is no Lease in this file on purpose: a blank one
# counts as deleted, so it would not shorten that wait.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: orders
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: orders
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [orders]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: orders
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: orders
subjects:
  - kind: ServiceAccount
    name: orders
---
apiVersion: policy/v1
kind: PodDisruptionBudget # or else a drain ends all replicas together if they share a machine
metadata:
  name: orders
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: orders
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 3
  minReadySeconds: 1 # so that a new replica is ready to take over before an old one ends
  strategy:
    rollingUpdate: { maxUnavailable: 0 } # or else the leader may hand over to an old replica, which ends next
  selector:
    matchLabels:
      app: orders
  template:
    metadata:
      labels:
        app: orders
    spec:
      serviceAccountName: orders
      topologySpreadConstraints: # on different machines, so that the loss of one leaves others
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash] # in an update, the old replicas do not count
          labelSelector:
            matchLabels:
              app: orders
      terminationGracePeriodSeconds: 30 # more than ORDERS_DRAIN_TIMEOUT, which is 20s by default
      containers:
        - name: orders
          image: localhost/orders:0.1.0 # from the Containerfile; without a tag, Kubernetes ignores an image that is already on the machine
          resources:
            requests: { cpu: 50m, memory: 32Mi } # without a CPU request, a busy neighbour can cost the leadership
          env:
            - name: ORDERS_REGISTER
              value: kubernetes:orders
            # With a NetworkPolicy, let the replicas reach each other on a fixed port: ORDERS_LISTEN=7000.
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: POD_NAME # names the leader in `kubectl get lease` and in the log
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ORDERS_SERVICE
              value: http://$(POD_IP):8080 # the program puts an IPv6 address in brackets
          ports:
            - containerPort: 8080
          livenessProbe:
            httpGet: { path: /healthz, port: 8080 }
          readinessProbe:
            httpGet: { path: /readyz, port: 8080 }
