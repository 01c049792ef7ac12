# Generated from the chart by deploy/kubernetes/manifests/generate. Do not edit.
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: cairn-csi-controller, namespace: kube-system}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: cairn-csi-node, namespace: kube-system}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "cairn"
provisioner: csi.cairn-storage.github.io
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
mountOptions: ["discard"]
parameters:
  type: "mirrored"
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "cairn-shared"
provisioner: csi.cairn-storage.github.io
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
mountOptions: []
parameters:
  protocol: "nfs"
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "cairn-shared-mirrored"
provisioner: csi.cairn-storage.github.io
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
mountOptions: []
parameters:
  protocol: "nfs"
  type: "mirrored-share"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cairn-csi-controller}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cairn-csi-node}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cairn-csi-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-csi-controller}
subjects: [{kind: ServiceAccount, name: cairn-csi-controller, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cairn-csi-node}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-csi-node}
subjects: [{kind: ServiceAccount, name: cairn-csi-node, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: cairn-csi-controller, namespace: kube-system}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: cairn-csi-controller, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-csi-controller}
subjects: [{kind: ServiceAccount, name: cairn-csi-controller, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cairn-csi-node, namespace: kube-system}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: cairn-csi-node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cairn-csi-node}
    spec:
      serviceAccountName: cairn-csi-node
      priorityClassName: system-node-critical
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: [{"operator":"Exists"}]
      # Mounts and relays use the host's network and processes, so that they outlive this pod.
      hostNetwork: true
      hostPID: true
      # With SELinux, the registrar can reach the privileged plugin's socket only with this type.
      securityContext: {seLinuxOptions: {type: spc_t}}
      containers:
        - name: cairn
          image: "localhost/cairn:latest"
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - node
            - --endpoint=/var/lib/kubelet/plugins/csi.cairn-storage.github.io/csi.sock
            - --config=/etc/cairn/config.toml
            - --node-id=$(NODE_NAME)
            - --state-dir=/var/lib/kubelet/plugins/csi.cairn-storage.github.io/state
            - --in-pod
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {}
          volumeMounts:
            - {name: kubelet, mountPath: "/var/lib/kubelet", mountPropagation: Bidirectional}
            - {name: relays, mountPath: /run/cairn, mountPropagation: HostToContainer}
            - {name: dev, mountPath: /dev}
            - {name: sys, mountPath: /sys}
            - {name: config, mountPath: /etc/cairn, readOnly: true}
        - name: csi-node-driver-registrar
          image: "localhost/cairn:latest"
          imagePullPolicy: IfNotPresent
          command: [/csi-node-driver-registrar, --csi-address=/csi/csi.sock]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          args: ["--kubelet-registration-path=/var/lib/kubelet/plugins/csi.cairn-storage.github.io/csi.sock"]
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: kubelet, hostPath: {path: "/var/lib/kubelet", type: Directory}}
        - {name: socket, hostPath: {path: "/var/lib/kubelet/plugins/csi.cairn-storage.github.io", type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: "/var/lib/kubelet/plugins_registry", type: Directory}}
        - {name: relays, hostPath: {path: /run/cairn, type: DirectoryOrCreate}}
        - {name: dev, hostPath: {path: /dev, type: Directory}}
        - {name: sys, hostPath: {path: /sys, type: Directory}}
        - {name: config, secret: {secretName: "cairn-csi"}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cairn-csi-controller, namespace: kube-system}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: cairn-csi-controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cairn-csi-controller}
    spec:
      serviceAccountName: cairn-csi-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      securityContext: {runAsUser: 65534, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      # A controller on another node detaches the volumes of a node that has died.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app.kubernetes.io/name: cairn-csi-controller}
      containers:
        - name: cairn
          image: "localhost/cairn:latest"
          imagePullPolicy: IfNotPresent
          args: [csi, controller, --endpoint=/csi/csi.sock, --config=/etc/cairn/config.toml]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: config, mountPath: /etc/cairn, readOnly: true}
        - name: csi-provisioner
          image: "localhost/cairn:latest"
          imagePullPolicy: IfNotPresent
          command: [/csi-provisioner, --csi-address=/csi/csi.sock]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
          args:
            - --leader-election
            - --timeout=60s
            - --retry-interval-max=30s
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --extra-create-metadata
        - name: csi-attacher
          image: "localhost/cairn:latest"
          imagePullPolicy: IfNotPresent
          command: [/csi-attacher, --csi-address=/csi/csi.sock]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
          args:
            - --leader-election
            - --timeout=60s
            - --retry-interval-max=30s
            - --kube-api-qps=50
            - --kube-api-burst=100
        - name: csi-resizer
          image: "localhost/cairn:latest"
          imagePullPolicy: IfNotPresent
          command: [/csi-resizer, --csi-address=/csi/csi.sock]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
          args:
            - --leader-election
            - --timeout=60s
            - --retry-interval-max=30s
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --handle-volume-inuse-error=false
        - name: csi-snapshotter
          image: "localhost/cairn:latest"
          imagePullPolicy: IfNotPresent
          command: [/csi-snapshotter, --csi-address=/csi/csi.sock]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
          args:
            - --leader-election
            - --timeout=60s
            - --retry-interval-max=30s
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --feature-gates=CSIVolumeGroupSnapshot=true
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: config, secret: {secretName: "cairn-csi"}}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.cairn-storage.github.io
spec:
  attachRequired: true
  fsGroupPolicy: File
  storageCapacity: false
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: cairn
  annotations: {groupsnapshot.storage.kubernetes.io/is-default-class: "true"}
driver: csi.cairn-storage.github.io
deletionPolicy: Delete
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: cairn
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"} # for this driver's volumes
driver: csi.cairn-storage.github.io
deletionPolicy: Delete
