# The same without any other server: the lock is kept in the cluster's own API server, as an object of the kind Lease.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: scheduler
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update, watch, delete, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-scheduler
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast}
subjects:
  - {kind: ServiceAccount, name: scheduler}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 2
  selector:
    matchLabels: {app: scheduler}
  template:
    metadata:
      labels: {app: scheduler}
    spec:
      serviceAccountName: scheduler
      terminationGracePeriodSeconds: 20 # above --grace, so that the next one leads at once
      containers:
        - name: scheduler
          image: registry.example/scheduler:1 # with the program, holdfast and its extra cli
          command: [holdfast, lead, scheduler, --engine, "kubernetes://", --ttl, "25", --grace, "5", --state, /tmp/lead, --, /usr/bin/scheduler]
          readinessProbe:
            exec: {command: [holdfast, probe, /tmp/lead]}
            periodSeconds: 10
            timeoutSeconds: 5
          livenessProbe:
            exec: {command: [holdfast, probe, /tmp/lead, --is, alive]}
            initialDelaySeconds: 10
            periodSeconds: 30
            timeoutSeconds: 10
