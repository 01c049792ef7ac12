# The image that `make image` builds.
image: localhost/cairn:latest
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The client configuration of a project's member: --set-file config=kubernetes.toml. If it is empty,
# the Secret secretName must have it under the key config.toml.
config: ""
secretName: cairn-csi

# The kubelet's --root-dir. It must not be a symbolic link.
kubeletDir: /var/lib/kubelet

# Publishes the free space of each class, for the scheduler. A pod whose class has a wrong parameter
# and volumeBindingMode WaitForFirstConsumer then stays pending for lack of space, which misleads.
storageCapacity: false

# If Kubernetes cannot reach a node for this many seconds, the controller revokes the node's access
# and deletes its pods that have only Cairn's volumes, so that they start elsewhere. It may then
# list and delete pods in all namespaces. 0 turns this off; 30 is a reasonable value.
fenceAfterSeconds: 0

# Each entry becomes a StorageClass. null removes one. To change the parameters of an existing class,
# delete it with kubectl first; its volumes are not affected.
storageClasses:
  cairn:
    isDefault: false
    parameters: {type: mirrored}
    mountOptions: [discard]
  cairn-shared:
    parameters: {protocol: nfs}
  cairn-shared-mirrored:
    parameters: {protocol: nfs, type: mirrored-share}

controller:
  replicas: 2
  nodeSelector: {}
  tolerations: []
  resources: {}

node:
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  resources: {}
  # More flags for `cairn csi node`. $(NODE_IP) is the node's address.
  args: []

sidecars:
  # If set, the sidecars come from their own images in this repository, and not from `image`.
  repository: ""
  versions:
    csi-provisioner: v6.4.1
    csi-attacher: v4.13.1
    csi-resizer: v2.3.1
    csi-snapshotter: v8.7.1
    csi-node-driver-registrar: v2.15.0

servers:
  # Names of the Kubernetes nodes that run Cairn's servers. The first creates the cluster. If the
  # list is empty, the cluster runs elsewhere.
  nodes: []
  # Directory of each of those nodes for the server's state and its pool.
  dir: /var/lib/cairn
  # More server configuration, in TOML.
  config: ""
  resources: {}
