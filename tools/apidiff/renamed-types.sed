# Types that were renamed after a release. Each old name is an alias in its package's deprecated.go,
# which apidiff checks when it compares that package.
s|/cairn\.Keep\b|/cairn.Divergence|g
s|/drivers\.Cut\b|/drivers.SnapshotRequest|g
s|/drivers\.Holding\b|/drivers.ReplicaUsage|g
s|/iscsi\.Door\b|/iscsi.TargetConfig|g
# actors/replica and barrier
s|(\*Visit,|(*ExclusiveSession,|g
s|(Place,|(Session,|g
# Internal packages that have moved. Other modules cannot name their types.
s|/internal/mirror\.|/internal/block/mirror.|g
s|/internal/sandbox\.|/internal/fileserver/sandbox.|g
