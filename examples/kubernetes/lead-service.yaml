# The same for a program that others talk to: the service sends them to the pod that leads.
apiVersion: v1
kind: Service
metadata:
  name: feed
spec:
  selector: {app: feed}
  ports: [{port: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: feed
spec:
  replicas: 2
  selector:
    matchLabels: {app: feed}
  strategy:
    rollingUpdate: {maxUnavailable: 100%} # who stands by is never ready here, and an update would wait for it for ever
  template:
    metadata:
      labels: {app: feed}
    spec:
      terminationGracePeriodSeconds: 20
      containers:
        - name: feed
          image: registry.example/feed:1
          command: [holdfast, lead, feed, --ttl, "25", --grace, "5", --ready-timeout, "60", --state, /tmp/lead, --, /usr/bin/feed]
          env:
            - {name: HOLDFAST_URL, value: "redis://locks"}
          readinessProbe: # it leads, and the program has said READY=1
            exec: {command: [holdfast, probe, /tmp/lead, --is, leading]}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            exec: {command: [holdfast, probe, /tmp/lead, --is, alive]}
            initialDelaySeconds: 10
            periodSeconds: 30
            timeoutSeconds: 10
