# Three replicas of the operator. `../service/deployment.yaml` says why each line matters.
apiVersion: v1
kind: ServiceAccount
metadata: { name: operator }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: operator }
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [operator]
    verbs: [get, update]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [list, watch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: operator }
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: operator
subjects:
  - kind: ServiceAccount
    name: operator
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: operator }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: operator } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: operator }
spec:
  replicas: 3
  minReadySeconds: 1
  strategy:
    rollingUpdate: { maxUnavailable: 0 }
  selector: { matchLabels: { app: operator } }
  template:
    metadata:
      labels:
        app: operator
    spec:
      serviceAccountName: operator
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector: { matchLabels: { app: operator } }
      terminationGracePeriodSeconds: 30
      containers:
        - name: operator
          image: localhost/operator:0.1.0
          resources:
            requests: { cpu: 50m, memory: 32Mi }
          env:
            - name: ORDERS_REGISTER
              value: kubernetes:operator
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          ports:
            - containerPort: 9000 # metrics
