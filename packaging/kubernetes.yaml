# Adds four temporary nodes with one GPU each to a mesh. This file has not been run.
#
# Push the image of packaging/Dockerfile to your registry, and name it below. Then store the ticket:
#   kubectl create secret generic gpuvine --from-file=ticket
apiVersion: batch/v1
kind: Job
metadata:
  name: gpuvine
spec:
  parallelism: 4
  ttlSecondsAfterFinished: 600
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 120
      # Jobs could read this token.
      automountServiceAccountToken: false
      containers:
        - name: gpuvine
          image: registry.example.org/lab/gpuvine
          args: ["--stay", "4h", "--idle", "10m"]
          env:
            - name: GPUVINE_JOIN
              valueFrom:
                secretKeyRef: {name: gpuvine, key: ticket}
          resources:
            limits: {nvidia.com/gpu: 1, memory: 64Gi}
          volumeMounts:
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - name: shm
          emptyDir: {medium: Memory}
