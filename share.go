package cairn

// Share is what a user asked for. Size is what has been granted: it changes when a resize has happened, not when it was
// asked for. Fault is derived from the replicas.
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
	Source      SnapshotID // the snapshot it was created from, or ""
	Active      ReplicaID
	CreatedAt   int64
	// CopyOf is the share whose data it was created with. Source is then a snapshot that was cut for this alone, and that nobody sees.
	CopyOf ShareID `since:"3"`
	// Bootable: a volume has a system that a machine can start from. Nothing here depends on it.
	Bootable bool `since:"3"`
	// Schedule is for snapshots of this share; the zero value leaves that to its type. Scheduled is when it has cut the last one.
	Schedule  Schedule `since:"3"`
	Scheduled int64    `since:"3"`
	// Group is the one that it is a member of, or "".
	Group GroupID `since:"3"`
	// Protected: it is not deleted until somebody takes that back.
	Protected bool `since:"3"`
	// Backups are made by this plan; the zero value is none.
	Backups BackupPlan `since:"3"`
	// Bin is set while the share is deleted and can be restored. No quota counts it then.
	Bin Bin `since:"3"`
	// Offer is set while the share can be taken over into another project.
	Offer Offer `since:"3"`
	// Pinned: whoever created it has said where, so it is not made in another pool if that fails.
	Pinned bool `since:"3"`
	// Restored is when the cluster was restored from a backup, until it is known which replica has the newest data. Nobody is served before that.
	Restored int64 `since:"3"`
	// SectorSize is the logical sector size of a volume in bytes, and never changes. 0 leaves it to
	// the server: LIO shows that of a block device, and otherwise it is 512.
	SectorSize int64 `since:"8"`
}

// Offer lets whoever has the key take a share over until that time, in Unix nanoseconds. The zero value offers nothing.
type Offer struct {
	Secret Secret // of the key
	Until  int64
}

// Schedule says when snapshots are cut, and which of those stay. Package schedule reads the texts.
type Schedule struct {
	When string // an interval, a line of cron, or Never
	Keep string
}

// BackupPlan says when a share is backed up, and which of these backups stay, as a Schedule does, and in which repository.
type BackupPlan struct {
	When       string
	Keep       string
	Repository string
}

// Restoring ends the name of a share that a backup is restored into, until it is whole.
const Restoring = ".restore"

// Never is what a share says that is to get no snapshots by the schedule of its type.
const Never = "never"

// Ref points to the share.
func (s *Share) Ref() Ref {
	if s.Volume() {
		return Ref{Kind: KindVolume, ID: string(s.ID), Name: s.Name}
	}
	return Ref{Kind: KindShare, ID: string(s.ID), Name: s.Name}
}

// Deleted reports whether users have no such share any more, though it may still be in the recycle bin or on its way out.
func (s *Share) Deleted() bool { return s.Status == StatusDeleting || s.Bin.At != 0 }

// Volume reports whether hosts attach the share as a disk. Shares of format block that the first release made have no protocol, and
// are directories that nobody reaches.
func (s *Share) Volume() bool { return s.Protocol.Traits().Format == FormatBlock }

// Replica is one copy of a share on one pool.
//
// One writer per field: Want, Role, Epoch and Generation are written by commands of the API and of the leader; Have by
// reports of the node that hosts the replica. A report carries the generation and epoch it acted on, and a stale one is
// refused.
type Replica struct {
	ID         ReplicaID
	Share      ShareID
	Node       NodeID
	Pool       PoolID
	Role       Role
	State      ReplicaState
	Epoch      uint64 // raised on every change of role; fences
	Generation uint64 // raised on every change of what is wanted: Want, rules, snapshots
	Want       ReplicaWant
	Have       ReplicaHave
	CreatedAt  int64
	// OutOfSyncAt is when the replica last became out of sync; 0 if it has been since its creation.
	OutOfSyncAt int64 `since:"8"`
	// Corrupt is what a drill found wrong with a standby. It stays until the data is discarded, or
	// the replica is promoted by force.
	Corrupt Fault `since:"8"`
}

// Settled reports whether the node has answered the newest generation without a fault.
func (r *Replica) Settled() bool { return r.Have.Generation == r.Generation && r.Have.Fault.Healthy() }

// Ref points to the replica.
func (r *Replica) Ref() Ref { return Ref{Kind: KindReplica, ID: string(r.ID)} }

// ReplicaWant is the wanted state of a replica.
type ReplicaWant struct {
	Presence Presence
	Size     int64
	// Source is the snapshot that the replica is made from: cloned, if SourceReplica is on the same pool, else received from it.
	Source        SnapshotID
	SourceReplica ReplicaID
	// Adopt names an existing object of the pool that becomes the replica (manage).
	Adopt string
	// Revert is the snapshot to go back to. While it is set the share is not exported, so a revert that is repeated after
	// a crash can destroy no acknowledged write.
	Revert SnapshotID
	// Release is the name that the object gets when Presence is Released (unmanage).
	Release string
	// Sealed: nobody writes any more, and a last sync point is cut. It is the first step of a planned promotion.
	Sealed bool
	// SyncTo is the sync point that a standby must have before it can be promoted.
	SyncTo SnapshotID
	// Keep says what must be put aside before anything of the replica's data is taken back.
	Keep Keep
	// Back is for when it has taken over: before it is served, what is newer than Back.Base is kept as Back.Snapshot, and taken back.
	Back Keep `since:"3"`
	// CheckOnly holds Revert back: the node withdraws the share and checks that the revert can
	// succeed, but changes no data.
	CheckOnly bool `since:"8"`
	// Discard makes a corrupt standby delete its data, so that it receives a full copy.
	Discard bool `since:"8"`
}

// Keep is what a replica may hold that no other one has: it was active, and another one was promoted from Base without it.
// What was written since Base is kept as Snapshot. The zero value asks for nothing.
type Keep struct {
	Snapshot SnapshotID
	Base     SnapshotID
}

// ReplicaHave is what the node found and did.
type ReplicaHave struct {
	Generation uint64 // the generation that this answers; 0: never reported
	Presence   Presence
	Size       int64
	Locations  []ExportLocation
	Fault      Fault
	// Sealed is the last sync point, cut when nobody could write any more; "" while somebody can.
	Sealed SnapshotID
	// Synced is the newest sync point that a standby had when it reported. It is not reported anew for every sync.
	Synced SnapshotID
	// InSync: the standby has everything that the active had at most a few sync intervals ago.
	InSync bool
	// Kept is Want.Keep.Snapshot once that wish is fulfilled. Diverged: there was something to keep.
	Kept     SnapshotID
	Diverged bool
	// Epoch is the newest one in which the replica was active and its object carried that epoch. An object that comes back with a lower one is
	// from an older image of the disk.
	Epoch uint64 `since:"3"`
	// Led: it seems to have become active with Epoch. That is reported only while replicas are compared, after a restore of the cluster, and not all pools can tell.
	Led bool `since:"3"`
}

// ExportLocation is where clients reach a share or a mounted snapshot, such as https://10.0.0.1:7452/shares/<id>/.
type ExportLocation struct {
	URL       string
	Preferred bool
	ReadOnly  bool
}

// ServiceAddress is where clients reach a share over NFS, whichever node has the active replica.
type ServiceAddress struct {
	Share ShareID
	// Address with the length of its network, in canonical form, such as 10.0.0.9/24.
	Address string
}

// Snapshot is a point in time of a share.
type Snapshot struct {
	ID          SnapshotID
	Share       ShareID
	Project     ProjectID
	Name        string
	Description string
	Size        int64 // of the share when the snapshot was cut
	Status      Status
	Fault       Fault
	Metadata    map[string]string
	// CreatedAt is when the data was cut; until it is, when that was asked for.
	CreatedAt int64
	// Order numbers the snapshots of a share in the order in which they were asked for; the newest has the highest.
	Order uint64
	// Diverged: it holds what an earlier active wrote and no other replica has; it lies on that replica alone.
	Diverged bool
	// Scheduled: a schedule has cut it, and deletes it when it is not to be kept any more.
	Scheduled bool `since:"3"`
	// GroupSnapshot is the one that it belongs to, or "".
	GroupSnapshot GroupSnapshotID `since:"3"`
}

// Ref points to the snapshot.
func (s *Snapshot) Ref() Ref { return Ref{Kind: KindSnapshot, ID: string(s.ID), Name: s.Name} }

// SnapshotOrigin is where a snapshot comes from that came under management: the name that it had on its pool before.
type SnapshotOrigin struct {
	Snapshot SnapshotID
	Object   string
}

// SnapshotInstance is the copy of a snapshot on one replica. A snapshot that was cut for a copy of the share has this and no other row.
type SnapshotInstance struct {
	Snapshot SnapshotID
	Replica  ReplicaID
	Want     Presence
	Have     Presence // Absent until the node reported it
	Fault    Fault
	// Locations is set while the snapshot has access rules (mountable snapshot).
	Locations []ExportLocation
}

// AccessKind says how an access rule recognises a client.
type AccessKind string

// Kinds of access rule.
const (
	AccessIP   AccessKind = "ip"   // Who is an address or CIDR, IPv4 or IPv6, in canonical form
	AccessUser AccessKind = "user" // Who is a user name; the secret is made by Cairn and shown once
	AccessCert AccessKind = "cert" // Who is a common name of a client certificate of the cluster's CA
	AccessHost AccessKind = "host" // Who is a host that has a volume attached; the secret derives from the rule's ID
)

// HasSecret reports whether clients of such a rule prove themselves by a secret that Cairn has made.
func (k AccessKind) HasSecret() bool { return k == AccessUser || k == AccessHost }

// AccessLevel is what a rule grants.
type AccessLevel string

// Levels of access.
const (
	AccessRW AccessLevel = "rw"
	AccessRO AccessLevel = "ro"
)

// AccessRule is who may reach a share, or a mounted snapshot if Snapshot is set.
type AccessRule struct {
	ID        RuleID
	Share     ShareID
	Snapshot  SnapshotID
	Kind      AccessKind
	Who       string
	Level     AccessLevel
	State     RuleState
	Secret    Secret
	CreatedAt int64
	// Initiator is what the client calls itself to the server: the iSCSI name of a host, or the login of a user where protocols have logins.
	Initiator string `json:",omitempty" since:"3"`
	// UID is the user ID of the login if it does not derive from Initiator, else 0.
	UID uint32 `json:",omitempty" since:"8"`
	// Project is the share's project, whose limits count the rule. Rules from before command version 8 have none.
	Project ProjectID `json:",omitempty" since:"8"`
}

// Secret is the salted SHA-256 of a password that Cairn made. The password has 160 random bits, so a slow hash would
// add nothing but load: there is no dictionary to try.
type Secret struct {
	Salt []byte
	Hash []byte
}
