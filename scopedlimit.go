package cairn

import "strings"

// QuotaScope selects what a limit counts: all of a project, what one user created in it, or its
// shares of one type. Without a project, it holds the defaults of all projects.
type QuotaScope struct {
	Project ProjectID
	User    string
	Type    TypeID
}

// ScopedLimit is the maximum of one resource in a scope.
type ScopedLimit struct {
	Scope    QuotaScope
	Resource QuotaResource
	Max      int64 // 0 or more, or Unlimited
}

// UnsetLimit is the value that removes a limit, so that its default applies.
const UnsetLimit int64 = -2

// QuotaResource names an amount that a ScopedLimit bounds.
type QuotaResource string

// The resources. Those of file shares never count volumes. Nothing in the recycle bin counts.
const (
	QuotaShares       QuotaResource = "shares"
	QuotaSize         QuotaResource = "size"         // every replica of a share counts
	QuotaLogicalSize  QuotaResource = "logical-size" // each share counts once
	QuotaMaxShareSize QuotaResource = "max-share-size"
	QuotaSnapshots    QuotaResource = "snapshots"
	QuotaSnapshotSize QuotaResource = "snapshot-size"
	// QuotaReplicas and QuotaReplicaSize count all replicas, including the active one, of the
	// shares that have a standby or a type with replication.
	QuotaReplicas       QuotaResource = "replicas"
	QuotaReplicaSize    QuotaResource = "replica-size"
	QuotaGroups         QuotaResource = "groups"
	QuotaGroupSnapshots QuotaResource = "group-snapshots"
	QuotaShareNetworks  QuotaResource = "share-networks"
	// QuotaServiceAddresses counts the addresses that the cluster has assigned to shares and volumes.
	QuotaServiceAddresses QuotaResource = "service-addresses"
	// QuotaUnencrypted counts the shares and volumes whose type is not encrypted. A limit of 0
	// requires encryption.
	QuotaUnencrypted QuotaResource = "unencrypted"

	QuotaVolumes            QuotaResource = "volumes"
	QuotaVolumeSize         QuotaResource = "volume-size"       // every replica of a volume counts
	QuotaVolumeTotalSize    QuotaResource = "volume-total-size" // each volume and each snapshot counts once
	QuotaMaxVolumeSize      QuotaResource = "max-volume-size"
	QuotaVolumeSnapshots    QuotaResource = "volume-snapshots"
	QuotaVolumeSnapshotSize QuotaResource = "volume-snapshot-size"
	// groups with a group type for volumes; QuotaGroups counts the others
	QuotaVolumeGroups QuotaResource = "volume-groups"

	// QuotaDocuments and QuotaDocumentSize are followed by a kind of document. The size is the one
	// that the documents declare.
	QuotaDocuments    QuotaResource = "documents:"
	QuotaDocumentSize QuotaResource = "document-size:"
)

// IsSize reports whether the resource is measured in bytes.
func (r QuotaResource) IsSize() bool {
	name, _, _ := strings.Cut(string(r), ":")
	return strings.HasSuffix(name, "size")
}
