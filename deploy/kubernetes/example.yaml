# A claim, and a pod that appends a line to a file on it at each start.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: hello
spec:
  storageClassName: cairn
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: v1
kind: Pod
metadata:
  name: hello
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: hello
      image: busybox:1.37
      command: [sh, -c, 'date >>/data/starts && sync /data/starts && cat /data/starts && exec sleep 86400']
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: hello}
