package cairn

// Share is a file share or a block volume. Size is the granted size: it changes when a resize
// completes, not when the resize is requested. Fault is derived from the faults of the replicas.
type Share struct {
	ID          ShareID
	Project     ProjectID
	Name        string
	Description string
	Format      Format
	Protocol    Protocol
	Type        string
	Size        int64
	Status      Status
	Fault       Fault
	Metadata    map[string]string
	Source      SnapshotID // Snapshot from which the share was created, or "".
	Active      ReplicaID
	CreatedAt   int64
	// CopyOf is the ID of the share from which this share was copied. Source is then a hidden
	// snapshot that was taken only for the copy.
	CopyOf ShareID `since:"3"`
	// Bootable marks a volume from which a machine can boot. The flag is informational.
	Bootable bool `since:"3"`
	// Schedule is the share's snapshot schedule; the zero value inherits the schedule of the share
	// type. Scheduled is when the last scheduled snapshot was taken.
	Schedule  Schedule `since:"3"`
	Scheduled int64    `since:"3"`
	// Group is the ID of the group that the share belongs to, or "".
	Group GroupID `since:"3"`
	// Protected prevents deletion of the share until a user clears the flag.
	Protected bool `since:"3"`
	// Backups is the share's backup schedule. The zero value inherits; see BackupPlan.
	Backups BackupPlan `since:"3"`
	// Bin is set while the share is in the recycle bin. See IsCharged for its quota.
	Bin Bin `since:"3"`
	// Offer is set while the share is offered for transfer to another project.
	Offer Offer `since:"3"`
	// Pinned is true if the creator chose the share's placement, beyond Zones and ApartFrom. Cairn
	// then does not retry a failed creation in another pool.
	Pinned bool `since:"3"`
	// Restored is the time at which the cluster state was restored from a backup, or recovered after
	// a loss of quorum. It stays set until the cluster has determined which replica has the newest
	// data, and the share is not exported until then.
	Restored int64 `since:"3"`
	// SectorSize is the logical sector size of a volume in bytes, and never changes. If it is 0,
	// the exporter chooses: LIO uses the sector size of a backing block device, and otherwise the
	// size is 512.
	SectorSize int64 `since:"8"`
	// DisplayName is free text that need not be unique. If it is nil, clients show Name.
	DisplayName *string `json:",omitempty" since:"8"`
	// Annotations are key-value pairs that programs keep apart from the user's metadata.
	Annotations map[string]string `json:",omitempty" since:"8"`
	// Creator is the user who created the share or accepted its transfer. It is empty if the
	// cluster or an earlier version created it.
	Creator string `json:",omitempty" since:"8"`
	// Public lets users of every project read this record. It grants no access to the data.
	Public bool `json:",omitempty" since:"8"`
	// Network is the share network in which the share is served, or "" for the nodes' own
	// addresses.
	Network ShareNetworkID `json:",omitempty" since:"8"`
	// Server is the share server of a share with a network. It is "" only while no server can be
	// created on the node of the active replica.
	Server ShareServerID `json:",omitempty" since:"8"`
	// NamedAt is when an SMB share last got its name by a rename, a restore or a transfer, or 0.
	NamedAt int64 `json:",omitempty" since:"8"`
	// Recovery is zero unless Restored is set.
	Recovery Recovery `json:",omitzero" since:"9"`
	// ReadOnly lets hosts attach a volume only for reading.
	ReadOnly bool `json:",omitempty" since:"9"`
	// Incomplete is set until the volume's data is replaced, or a user accepts it.
	Incomplete Incomplete `json:",omitzero" since:"9"`
	// IsCachedImage marks an entry of the image cache.
	IsCachedImage bool `json:",omitempty" since:"9"`
	// IsFromCachedImage is set if Source is the snapshot of a cached image, which users do not see.
	IsFromCachedImage bool `json:",omitempty" since:"9"`
	// DesiredReplicas is the number of replicas that the cluster maintains, and that quotas charge.
	// It is 0 until every node is upgraded.
	DesiredReplicas int64 `json:",omitempty" since:"9"`
	// Zones restricts the replicas that the cluster places on its own. Empty allows any zone.
	Zones []string `json:",omitempty" since:"9"`
	// ApartFrom lists the shares whose nodes those replicas avoid. Some may no longer exist.
	ApartFrom []ShareID `json:",omitempty" since:"9"`
	// LacksReplicasSince is when the share fell below DesiredReplicas, or 0 if it has enough.
	LacksReplicasSince int64 `json:",omitempty" since:"9"`
	// MissingAsyncStandbys is how many of the missing replicas were asynchronous standbys of a
	// synchronous volume.
	MissingAsyncStandbys int64 `json:",omitempty" since:"9"`
	// MissingOffSiteZones has the zone of each missing replica that was an off-site standby.
	MissingOffSiteZones []string `json:",omitempty" since:"9"`
	// Orphans were found after a recovery of the cluster, and could not become replicas again.
	Orphans []ShareOrphan `json:",omitempty" since:"9"`
	// IsOnVolume is set for a file share whose replicas are synchronous volumes with a file system.
	IsOnVolume bool `json:",omitempty" since:"9"`
	// RolledBackAt is when such a share last lost acknowledged writes, as in a revert.
	RolledBackAt int64 `json:",omitempty" since:"9"`
	// FormattedSize is the size for which the file system of such a share was laid out or adopted.
	FormattedSize int64 `json:",omitempty" since:"9"`
	// FencedHosts has the fenced attachments of a volume, oldest first, and at most one for each host.
	FencedHosts []FencedHost `json:",omitempty" since:"10"`
	// RoleFailures has the last role failures, oldest first.
	RoleFailures []RoleFailure `json:",omitempty" since:"10"`
	// ReducedAt is when the removal of a replica lowered DesiredReplicas. It is 0 again once a user
	// has set or raised that number.
	ReducedAt int64 `json:",omitempty" since:"10"`
	// ResumingSince is when the node of the active replica restarted or came up again. It is 0 once the
	// active replica has reported since.
	ResumingSince int64 `json:",omitempty" since:"10"`
	// AutoFailoverSince is when a retype gave the share automatic failover, or 0. Until then, clients
	// could write without a quorum.
	AutoFailoverSince int64 `json:",omitempty" since:"10"`
	// IsDisplaced is set if a fault, a drain or a clean stop has moved the role of a synchronous volume,
	// or of a mirrored share with manual failover. Any other promotion clears it.
	IsDisplaced bool `json:",omitempty" since:"11"`
	// DefersSyncs is set for DurableOnFlush.
	DefersSyncs bool `json:",omitempty" since:"11"`
	// WarnAt replaces DefaultWarnAt.
	WarnAt *int64 `json:",omitempty" since:"11"`
	// Key encrypts the share's data, or is "". A clone has the key of its source.
	Key VolumeKeyID `json:",omitempty" since:"11"`
}

// IsEncrypted reports whether the share has a key of the cluster. It ignores encryption by a pool.
func (s *Share) IsEncrypted() bool { return s.Key != "" }

// DefaultWarnAt is the usage, in percent of its size, from which a file share is degraded.
const DefaultWarnAt = 80

// WarningPercent returns the usage from which the share is degraded, or 0 if it never is.
func (s *Share) WarningPercent() int64 {
	switch {
	case s.IsVolume():
		return 0
	case s.WarnAt != nil:
		return *s.WarnAt
	}
	return DefaultWarnAt
}

// Incomplete describes a task that has failed to overwrite a volume.
type Incomplete struct {
	Task  TaskKind
	Since int64
	// Snapshot has the data from before the task, or is "". A user may have deleted it since.
	Snapshot SnapshotID `json:",omitempty" since:"11"`
}

// IsIncomplete reports whether a volume may have a mix of old and new data.
func (s *Share) IsIncomplete() bool { return s.Incomplete.Task != "" }

// Recovery describes a running comparison of a share's replicas.
type Recovery struct {
	// IsAfterQuorumLoss is set if the state is that of a surviving node, and not that of a backup.
	IsAfterQuorumLoss bool
	// HasLostReplicas is set once a replica has been removed, which may have been the newest.
	HasLostReplicas bool
	// HasFoundReplicas is set once a pool has reported a replica that the state lacked.
	HasFoundReplicas bool `json:",omitempty"`
	// Epoch is that of the replicas before the recovery raised it.
	Epoch uint64 `json:",omitempty"`
}

// ShareOrphan is a former replica that may have writes that its share lacks.
type ShareOrphan struct {
	Replica ReplicaID
	Pool    PoolID
}

// Ref returns a reference to the share.
func (s *Share) Ref() Ref {
	if s.IsVolume() {
		return Ref{Kind: KindVolume, ID: string(s.ID), Name: s.Name}
	}
	return Ref{Kind: KindShare, ID: string(s.ID), Name: s.Name}
}

// Deleted reports whether a user has deleted the share. The share may still be in the recycle bin,
// or its data may still be being removed.
func (s *Share) Deleted() bool { return s.Status == StatusDeleting || s.Bin.At != 0 }

// IsPublished reports whether other projects can read the share's record now.
func (s *Share) IsPublished() bool { return s.Public && s.Bin.At == 0 }

// IsVolume reports whether hosts attach the share as a block device. It returns false for
// block-format shares that the first release created: those have no protocol and are directories
// that are never exported.
func (s *Share) IsVolume() bool { return s.Protocol.Traits().Format == FormatBlock }

// Offer is a pending transfer of a share to another project. Any caller with the transfer key can
// accept it before Until (Unix nanoseconds). The zero value means no offer.
type Offer struct {
	Secret Secret // Salted hash of the transfer key.
	Until  int64
}

// ExportLocation is a URL at which clients access a share or a mounted snapshot, such as
// https://10.0.0.1:7452/shares/<id>/.
type ExportLocation struct {
	URL       string
	Preferred bool
	ReadOnly  bool
}

// ServiceAddress is a floating IP address that follows a share's active replica, so that NFS
// clients reach the share at the same address on any node.
type ServiceAddress struct {
	Share ShareID
	// Address is the IP address with its prefix length in canonical form, such as 10.0.0.9/24.
	Address string
	// IsAssigned is set if the cluster took the address from an AddressRange.
	IsAssigned bool `json:",omitempty" since:"9"`
}
