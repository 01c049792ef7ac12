package drivers

// Deprecated: Use [SnapshotRequest].
type Cut = SnapshotRequest

// Deprecated: Use [ReplicaUsage].
type Holding = ReplicaUsage
