package replica

import (
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// Want is the desired state of one replica, read from a single view.
type Want struct {
	Replica  *cairn.Replica
	Share    *cairn.Share
	Specs    map[string]string // Extra specs of the share type.
	Rate     cairn.Rate        // I/O rate limit that the share type sets.
	Readable bool              // Clients may read the replica while it is a standby.
	// Fenced is true if the share type has automatic failover, whatever the number of replicas.
	// Another node may then become the writer without this node's knowledge.
	Fenced bool
	// Address is the share's service IP address. It is the zero Prefix if the share has none.
	Address   netip.Prefix
	Squash    cairn.Squash       // User ID mapping of an NFS share.
	SMB       cairn.SMBOptions   // Options of an SMB share.
	Rules     []cairn.AccessRule // Access rules of the share, sorted by ID.
	Snapshots []WantSnapshot     // Snapshots of the replica, sorted by ID.
	// Unproven is the set of access rules that no exporter has accepted yet, because they are new
	// or were rejected before. It covers the share and its snapshots.
	Unproven map[cairn.RuleID]bool
	Copied   bool  // The replica has yet to be copied from a snapshot; see NeedsCopy.
	Uncut    error // Uncut is the reason why the snapshot from which the share is to be copied is not available yet.
	WantOthers
	// InFlight is true if some rules await confirmation that they are enforced. Refused is true if
	// some were rejected on the last try. Denying is true if some are being revoked. They omit the
	// rules that another replica enforces, because no report of this one would clear them.
	InFlight, Refused, Denying bool

	// exportName is the readable name of the share's export, or "".
	exportName string
	// server is the share's server if that is on the replica's node, and otherwise "".
	server cairn.ShareServerID
	// isMirrored is true for a synchronous volume, which is exported only through its primary.
	isMirrored bool
	primary    drivers.Primary
	// maxRPO is the most that an automatic failover may lose, or 0 for no limit.
	maxRPO time.Duration
	// harmlessLosses is MirrorSet.HarmlessLosses in the term of the primary.
	harmlessLosses uint64
	isIncomplete   bool // isIncomplete is true while a restore from a backup has not finished writing the data.
	isConverting   bool // isConverting is true during the last pass of a conversion.
	// mustDelayExtension is true for a standby until the active replica has grown.
	mustDelayExtension bool
}

// WantOthers describes the other replicas of the same share.
type WantOthers struct {
	Standbys   []*cairn.Replica // The share's standbys, if this replica is active.
	ActiveNode cairn.NodeID     // Node of the active replica, if this replica is a standby.
	ActiveDown bool             // The cluster has declared ActiveNode down.
	// Exchange is true if this standby's pool uses a different driver than the active replica's
	// pool.
	Exchange bool
	Interval time.Duration // Time between sync points.
}

// WantSnapshot is the desired state of a snapshot that the replica should have or remove.
type WantSnapshot struct {
	*cairn.SnapshotInstance
	Rules    []cairn.AccessRule // Access rules of the mounted snapshot.
	Diverged bool
	// Object is the snapshot's name outside of Cairn: its original name if it is adopted, or its
	// future name if it is being released. Otherwise it is "". Object and Together may be unset
	// while Want and Have are both Present.
	Object string
	// Version is the snapshot's creation time if clients see the snapshot as a previous version of
	// the share's files, and otherwise 0.
	Version int64
	// Together is true if the snapshot belongs to a group snapshot, which the barrier creates at
	// one point in time for all members.
	Together bool

	size         int64 // in bytes
	hasExactSize bool
}

// buildDesiredState reads the desired state of the replica from the view. It has no side effects.
func buildDesiredState(v *fsm.View, row *cairn.Replica) *Want {
	w := &Want{Replica: row, Share: v.Share(row.Share), Unproven: make(map[cairn.RuleID]bool)}
	if w.Share == nil { // Defensive: a share normally outlives its replicas.
		w.Share = &cairn.Share{ID: row.Share}
	}
	w.isIncomplete, w.isMirrored = v.IsRestoreIncomplete(row.Share), v.MirrorSet(row.Share) != nil
	w.mustDelayExtension, w.isConverting = v.MustDelayExtension(row), v.IsWithdrawnForConversion(row.Share)
	if server := v.ShareServer(w.Share.Server); server != nil && server.Node == row.Node {
		w.server = server.ID
	}
	if row.Role == cairn.RoleActive {
		w.exportName = exportName(v, w.Share)
	}
	versions := false
	if t := v.TypeOf(w.Share, row); t != nil {
		versions = t.MountSnapshots && w.Share.Protocol.Traits().Versions
		w.Specs, w.Fenced, w.Readable = t.Specs, t.Failover == cairn.FailoverAuto, t.Replication == cairn.ReplicationReadable
		if w.Fenced {
			w.maxRPO = time.Duration(t.MaxRPO)
		}
	}
	if w.Share.HasBlockReplicas() {
		w.Rate = cairn.RateOf(w.Specs, cairn.ConsumerBackEnd)
	}
	w.Address, w.Copied = v.ServiceAddress(row.Share), NeedsCopy(v, row)
	w.Uncut = checkCopySource(v, w.Share, row)
	if w.Share.Protocol.Traits().Squashes {
		w.Squash = squashFromMetadata(w.Share.Protocol, w.Share.Metadata)
	}
	w.SMB, _ = cairn.ParseSMBOptions(w.Share.Protocol, w.Share.Metadata) // Invalid keys predate the options.
	w.Rules = w.collectRules(v, "")
	w.Snapshots = w.collectSnapshots(v, versions)
	if w.Share.IsOnVolume {
		limitVersions(w.Snapshots)
	}
	w.Interval = syncInterval(w.Specs)
	for other := range v.ReplicasOf(row.Share) {
		switch {
		case other.ID == row.ID, other.Want.IsConversionTarget:
		case row.Role == cairn.RoleActive:
			w.Standbys = append(w.Standbys, other)
		case other.ID == w.Share.Active:
			w.ActiveNode, w.Exchange = other.Node, v.IsCrossDriver(other, row)
			node := v.Node(other.Node)
			w.ActiveDown = node == nil || node.State == cairn.NodeDown
		}
	}
	return w
}

// collectSnapshots returns the desired state of the replica's snapshots. It reads a snapshot's row
// and rules only where they matter, because a share may have thousands of snapshots.
func (w *Want) collectSnapshots(v *fsm.View, hasVersions bool) []WantSnapshot {
	instances := slices.Collect(v.InstancesOn(w.Replica.ID))
	if len(instances) == 0 {
		return nil
	}
	isSpecial := make(map[cairn.SnapshotID]bool)
	for rule := range v.AllRulesOf(w.Share.ID) {
		isSpecial[rule.Snapshot] = true
	}
	for snap := range v.DivergedSnapshotsOf(w.Share.ID) {
		isSpecial[snap.ID] = true
	}
	list := make([]WantSnapshot, len(instances))
	for i, instance := range instances {
		list[i].SnapshotInstance = instance
		if hasVersions || !list[i].isCreated() || isSpecial[instance.Snapshot] {
			list[i] = w.readSnapshot(v, instance, hasVersions)
		}
	}
	return list
}

func (w *Want) readSnapshot(v *fsm.View, instance *cairn.SnapshotInstance, hasVersions bool) WantSnapshot {
	snap := v.Snapshot(instance.Snapshot)
	s := WantSnapshot{
		SnapshotInstance: instance, Rules: w.collectRules(v, instance.Snapshot), Diverged: snap != nil && snap.Diverged,
		Object: v.SnapshotOrigin(instance.Snapshot), Together: v.IsInGroupSnapshot(instance.Snapshot),
	}
	if snap != nil {
		s.size, s.hasExactSize = snap.Size, hasExactSize(v, snap)
	}
	if hasVersions && snap != nil && !snap.Diverged && snap.Status == cairn.StatusAvailable {
		s.Version = snap.CreatedAt
	}
	if s.Want == cairn.Released && s.Object == "" && snap != nil {
		s.Object = snap.Name
	}
	return s
}

// squashFromMetadata parses the squash settings, which were validated when they were set. If they
// are invalid anyway, it squashes all users, so that no client gains root access.
func squashFromMetadata(protocol cairn.Protocol, metadata map[string]string) cairn.Squash {
	s, err := cairn.ParseSquash(protocol, metadata)
	if err != nil {
		return cairn.Squash{Mode: cairn.SquashAll, UID: cairn.Nobody, GID: cairn.Nobody}
	}
	return s
}

// collectRules returns the access rules to pass to the exporter, and records their states in w. It
// clears the fields that do not concern the exporter, so that a rule becoming active does not
// change the export. Rejected rules are included, so every pass retries them.
func (w *Want) collectRules(v *fsm.View, snapshot cairn.SnapshotID) []cairn.AccessRule {
	var rules []cairn.AccessRule
	for rule := range v.RulesOf(w.Share.ID, snapshot) {
		switch rule.State {
		case cairn.RuleApplying, cairn.RuleUpdating:
			w.InFlight, w.Unproven[rule.ID] = w.InFlight || v.EnforcesRule(w.Replica.ID, rule), true
		case cairn.RuleError:
			w.Refused, w.Unproven[rule.ID] = w.Refused || v.EnforcesRule(w.Replica.ID, rule), true
		case cairn.RuleActive, cairn.RuleQueuedToUpdate:
		case cairn.RuleDenying:
			w.Denying = w.Denying || v.EnforcesRule(w.Replica.ID, rule)
			continue
		default: // Queued rules are not passed to the exporter.
			continue
		}
		if rule.IsSuspended && rule.Initiator == "" { // Access lists need the name only of a login.
			continue
		}
		r := *rule
		r.State, r.CreatedAt, r.Project = "", 0, ""
		if r.Kind == cairn.AccessMember {
			r.Kind = cairn.AccessUser
		}
		if r.Account != "" {
			r.Groups = v.GroupsOfUser(w.Share.Project, r.Account)
		}
		rules = append(rules, r)
	}
	return rules
}

// acceptedRules returns the rules that an exporter has accepted before.
func (w *Want) acceptedRules(rules []cairn.AccessRule) []cairn.AccessRule {
	return slices.DeleteFunc(slices.Clone(rules), func(r cairn.AccessRule) bool { return w.Unproven[r.ID] })
}

// isCreated reports whether the snapshot is wanted and has been reported present. No step creates
// or removes such a snapshot.
func (s WantSnapshot) isCreated() bool { return s.Want == cairn.Present && s.Have == cairn.Present }

// isMounted reports whether clients may access the snapshot.
func (s WantSnapshot) isMounted() bool { return s.Want == cairn.Present && len(s.Rules) > 0 }

// shouldExport reports whether the replica itself should be exported. It is false while a revert is
// requested; planSteps explains why.
func (w *Want) shouldExport() bool {
	if (w.isMirrored || w.Share.IsEncrypted()) && w.primary == nil || w.isConverting {
		return false
	}
	return w.Share.Protocol != "" && !w.Share.Deleted() && !w.isIncomplete && !w.lacksServer() && w.isWritable() && w.Replica.Want.Revert == ""
}

// lacksServer reports whether the share needs a share server, and has none on this node. Nothing is
// exported then, because the node's own server would offer the data to other networks.
func (w *Want) lacksServer() bool { return w.Share.Network != "" && w.server == "" }

// isWritable reports whether clients may write to the replica.
func (w *Want) isWritable() bool {
	r := w.Replica
	return r.Role == cairn.RoleActive && r.Want.Presence == cairn.Present && !r.Want.Sealed && r.Want.Keep == (cairn.Divergence{})
}
