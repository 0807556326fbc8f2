# A scheduler that runs in one pod of two. The other stands by, and takes over when that one stops, dies or is cut off.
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
      terminationGracePeriodSeconds: 20 # above --grace, so that the next one leads at once
      volumes:
        - {name: liveness, emptyDir: {}} # it outlasts a restart of the container
      containers:
        - name: scheduler
          image: registry.example/scheduler:1 # with the program, holdfast and its extras cli and redis
          command: [holdfast, lead, scheduler, --ttl, "25", --grace, "5", --state, /tmp/lead, --, /usr/bin/scheduler]
          env:
            - {name: HOLDFAST_URL, value: "redis://locks"}
            - {name: HOLDFAST_LIVENESS_DIR, value: /tmp/liveness} # a restarted container frees the lease of the killed one
          volumeMounts:
            - {name: liveness, mountPath: /tmp/liveness}
          readinessProbe: # it stands by, or it leads and its program is ready: an update waits for this, pod by pod
            exec: {command: [holdfast, probe, /tmp/lead]}
            periodSeconds: 10
            timeoutSeconds: 5
          livenessProbe: # an outage of the engine is no reason to start anew, a lead that hangs is
            exec: {command: [holdfast, probe, /tmp/lead, --is, alive]}
            initialDelaySeconds: 10
            periodSeconds: 30
            timeoutSeconds: 10
