# The capabilities that the suite tests.
StorageClass: {FromExistingClassName: suite}
SnapshotClass: {FromExistingClassName: cairn}
VolumeAttributesClass: {FromExistingClassName: two-replicas}
DriverInfo:
  Name: csi.cairn-storage.github.io
  SupportedSizeRange: {Min: 512Mi}
  SupportedFsType: {ext4: {}, xfs: {}}
  SupportedMountOption: {noatime: {}}
  TopologyKeys: [topology.kubernetes.io/zone, csi.cairn-storage.github.io/node]
  Capabilities:
    persistence: true
    block: true
    fsGroup: true
    exec: true
    multipods: true
    snapshotDataSource: true
    pvcDataSource: true
    controllerExpansion: true
    nodeExpansion: true
    offlineExpansion: true
    onlineExpansion: true
    topology: true
    capacity: true
    readWriteOncePod: true
    multiplePVsSameID: true
    capReadOnlyMany: true
