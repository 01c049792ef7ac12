package server

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// formatTimestamp formats Unix nanoseconds as RFC 3339. It returns "" for 0.
func formatTimestamp(at int64) string {
	if at == 0 {
		return ""
	}
	return time.Unix(0, at).UTC().Format(time.RFC3339Nano)
}

func faultPB(f cairn.Fault) *pb.Fault {
	if f.Healthy() {
		return nil
	}
	return &pb.Fault{Code: string(f.Code), Message: f.Message, At: formatTimestamp(f.At)}
}

func exportLocationPB(l cairn.ExportLocation) *pb.ExportLocation {
	return &pb.ExportLocation{Id: uuid.NewSHA1(uuid.NameSpaceURL, []byte(l.URL)).String(), Url: l.URL, Preferred: l.Preferred, ReadOnly: l.ReadOnly}
}

func exportLocationsPB(locations []cairn.ExportLocation) []*pb.ExportLocation {
	var out []*pb.ExportLocation
	for _, l := range locations {
		out = append(out, exportLocationPB(l))
	}
	return out
}

// sharePB converts a share and its newest task to an API message. The task may be nil.
func sharePB(v *fsm.View, s *cairn.Share, task *cairn.Task) *pb.Share {
	return findProxyNodes(v).sharePB(v, s, task)
}

func (d proxyNodes) sharePB(v *fsm.View, s *cairn.Share, task *cairn.Task) *pb.Share {
	out := &pb.Share{
		Id: string(s.ID), Project: string(s.Project), Name: s.Name, Description: s.Description, Format: string(s.Format),
		Protocol: string(s.Protocol), Type: s.Type, Size: s.Size, Status: string(cairn.DisplayStatus(s, task)), ManilaStatus: cairn.ManilaStatus(s, task),
		Fault: faultPB(s.Fault), Task: taskPB(task), Move: movePB(v, v.Move(s.ID)), Metadata: s.Metadata, SourceSnapshot: string(s.Source), SourceShare: string(s.CopyOf), Bootable: s.Bootable, Protected: s.Protected, CreatedAt: formatTimestamp(s.CreatedAt),
		DisplayName: s.DisplayName, Annotations: s.Annotations, Creator: s.Creator, Public: s.Public, GroupId: string(s.Group), AccessState: accessState(v, s.ID),
	}
	if s.CopyOf != "" || s.IsFromCachedImage {
		out.SourceSnapshot = "" // Users see neither the temporary snapshot of a copy nor the image cache.
	}
	out.Health, out.Conditions = healthPB(placement.ShareConditions(v, s))
	if t := v.Type(s.Type); t != nil {
		out.TypeId = string(t.ID())
	}
	out.OfferedUntil, out.MinCopies = formatTimestamp(s.Offer.Until), minCopiesOf(v, s.ID)
	out.Scrub, out.EncryptionKeyId, out.Plaintext = scrubPB(v, s.ID), string(s.Key), plaintextOf(v, s)
	out.BackupSchedule, out.BackupScheduleInheritedFrom = resolveBackupSchedule(v, s)
	for r := range v.ReplicasOf(s.ID) {
		if pool := v.Pool(r.Pool); pool != nil && pool.HasLinearHistory() {
			out.RevertDeletesSnapshots = true
		}
	}
	out.DesiredReplicas, out.AllowedZones, out.ApartFrom = int32(v.DesiredReplicas(s)), v.AllowedZones(s), toStrings(s.ApartFrom)
	if out.Durability = string(s.Durability()); s.WarnAt != nil {
		out.WarnAtPercent = new(int32(*s.WarnAt))
	}
	out.LockedUntil = formatTimestamp(v.LockedUntil(s.ID))
	if s.Bin.At != 0 {
		out.Status = map[bool]string{false: string(cairn.StatusDeleting), true: "deleted"}[s.Bin.Closed]
		out.ManilaStatus, out.DeletedAt, out.RestorableUntil = out.Status, formatTimestamp(s.Bin.At), formatTimestamp(s.Bin.Until)
	}
	if address := v.ServiceAddress(s.ID); address.IsValid() {
		out.ServiceAddress, out.ServiceAddressAssigned = address.String(), v.HasAssignedAddress(s.ID)
	}
	if s.IsVolume() {
		out.Attachments = rulesPB(v, s.ID, "")
		flags := v.MigratedVolume(s)
		out.ReadOnly, out.Incomplete, out.PinningHosts = flags.ReadOnly, string(flags.Incomplete.Task), v.PinningHosts(s)
		for _, d := range v.ReservationsOf(s.ID) {
			out.Reservations = append(out.Reservations, &pb.Reservation{Id: d.ID, Kind: d.Kind, Consumer: *d.ReservedFor})
		}
	}
	if g := v.Group(s.Group); g != nil {
		out.Group = g.Name
	}
	if n := v.ShareNetwork(s.Network); n != nil {
		out.Network, out.NetworkId = n.Name, string(n.ID)
	}
	if server := v.ShareServer(s.Server); server != nil {
		out.Server, out.ServerId = server.Name, string(server.ID)
	}
	replicas := slices.SortedStableFunc(v.ReplicasOf(s.ID), func(a, b *cairn.Replica) int { return cmp.Compare(a.Role, b.Role) })
	for _, r := range replicas {
		replica := replicaPB(v, r)
		out.Replicas = append(out.Replicas, replica)
		if r.ID == s.Active {
			out.Zone = replica.GetZone()
			at := activeExportLocations(r)
			out.Locations = append(exportLocationsPB(at), d.proxiedExportLocations(r.Node, s.Protocol, at)...)
		}
	}
	return out
}

// accessState summarises the access rules or attachments of a share.
func accessState(v *fsm.View, id cairn.ShareID) string {
	switch state := v.WorstRuleState(id); state {
	case "", cairn.RuleActive, cairn.RuleError:
		return string(state)
	}
	return "syncing"
}

// maxProxyNodes limits the number of proxy nodes in a share's export locations. The active
// replica's node does not count. Seven are enough to survive the loss of several nodes.
const maxProxyNodes = 7

// proxyNodes are nodes that can proxy client requests to a share's node. API responses list them as
// alternative endpoints. A list request computes them only once.
type proxyNodes []*cairn.Node

func findProxyNodes(v *fsm.View) (d proxyNodes) {
	for node := range v.NodesByName() {
		if node.State == cairn.NodeUp && node.HTTPAddress != "" {
			d = append(d, node)
		}
		// Stop at maxProxyNodes+1 nodes. The extra one is a spare, because proxiedExportLocations
		// omits the node that hosts the share.
		if len(d) > maxProxyNodes {
			break
		}
	}
	return d
}

// proxiedExportLocations returns the URLs at which other nodes proxy an export of the given node.
// It returns nil if the protocol does not support proxying. These URLs stay valid when the share
// moves, but the direct URL saves a hop.
func (d proxyNodes) proxiedExportLocations(node cairn.NodeID, protocol cairn.Protocol, served []cairn.ExportLocation) (out []*pb.ExportLocation) {
	if !protocol.Traits().Relayed || len(served) == 0 {
		return nil
	}
	scheme, rest, _ := strings.Cut(served[0].URL, "://")
	_, path, ok := strings.Cut(rest, "/")
	if !ok {
		return nil // The URL has no path, so no proxy URLs can be derived from it.
	}
	for _, other := range d {
		if other.ID == node || len(out) == maxProxyNodes {
			continue
		}
		host := strings.ReplaceAll(other.HTTPAddress, "%", "%25") // Escape the zone of an IPv6 address.
		out = append(out, exportLocationPB(cairn.ExportLocation{URL: scheme + "://" + host + "/" + path, ReadOnly: served[0].ReadOnly}))
	}
	return out
}

// lookUpSharePB finds a share by ID and returns its API message. It fails if the share no longer
// exists.
func lookUpSharePB(v *fsm.View, id string) (*pb.Share, error) {
	s := v.Share(cairn.ShareID(id))
	if s == nil || s.Bin.Closed {
		return nil, objectDeletedError(cairn.KindShare, id)
	}
	return sharePB(v, s, v.Task(s.ID)), nil
}

func replicaPB(v *fsm.View, r *cairn.Replica) *pb.Replica {
	_, pool := r.Pool.Split()
	out := &pb.Replica{
		Id: string(r.ID), Node: nodeName(v, r.Node), Pool: pool, State: string(r.DisplayState()), Async: r.IsAsync, Epoch: r.Epoch, Settled: r.Settled(), Fault: faultPB(r.Have.Fault),
		Locations: exportLocationsPB(standbyExportLocations(r)), Annotations: r.Annotations, CreatedAt: formatTimestamp(r.CreatedAt), Status: string(replicaStatus(v, r)),
	}
	if node := v.Node(r.Node); node != nil {
		out.Zone = node.Zone
	}
	if isMirror(v, r) {
		out.Mirror = mirrorPB(r, nil)
	}
	describeWritableReplica(v, r, out)
	return out
}

// replicaStatus reports a replica as creating until its pool has it, and as deleting from the request
// for its removal on.
func replicaStatus(v *fsm.View, r *cairn.Replica) cairn.Status {
	switch {
	case r.Want.Presence == cairn.Absent || r.Want.Presence == cairn.Released || v.HasPostponedRemoval(r):
		return cairn.StatusDeleting
	case r.Have.Presence != cairn.Present:
		return cairn.StatusCreating
	}
	return cairn.StatusAvailable
}

// standbyExportLocations returns the read-only export locations of a standby. It ignores locations
// that the node reported while the replica was active.
func standbyExportLocations(r *cairn.Replica) (locations []cairn.ExportLocation) {
	for _, l := range r.Have.Locations {
		if r.Role == cairn.RoleStandby && l.ReadOnly {
			locations = append(locations, l)
		}
	}
	return locations
}

// activeExportLocations returns the writable export locations of an active replica. It ignores
// locations that the node reported while the replica was a standby.
func activeExportLocations(r *cairn.Replica) []cairn.ExportLocation {
	return slices.DeleteFunc(slices.Clone(r.Have.Locations), func(l cairn.ExportLocation) bool { return l.ReadOnly })
}

// snapshotPB converts a snapshot to an API message, including its share's name and its export
// locations.
func snapshotPB(v *fsm.View, s *cairn.Snapshot) *pb.Snapshot {
	out := &pb.Snapshot{
		Id: string(s.ID), Share: string(s.Share), Project: string(s.Project), Name: s.Name, Description: s.Description, Size: s.Size,
		Status: string(s.Status), Fault: faultPB(s.Fault), Metadata: s.Metadata, CreatedAt: formatTimestamp(s.CreatedAt), Diverged: s.Diverged,
		DisplayName: s.DisplayName, Annotations: s.Annotations, Creator: s.Creator,
	}
	out.Origin, out.EncryptionKeyId = v.SnapshotOrigin(s.ID), string(s.Key)
	out.LockedUntil = formatTimestamp(s.LockedUntil)
	if groupSnap := v.GroupSnapshot(s.GroupSnapshot); groupSnap != nil {
		out.GroupSnapshot, out.GroupSnapshotId = v.GroupSnapshotRef(groupSnap).Name, string(groupSnap.ID)
	}
	if share := v.Share(s.Share); share != nil {
		out.ShareName, out.Protocol = qualifiedShareName(share), string(share.Protocol)
		for instance := range v.InstancesOf(s.ID) {
			if instance.Replica == share.Active || s.Diverged {
				out.Locations = exportLocationsPB(instance.Locations)
				if holder := v.Replica(instance.Replica); holder != nil && len(out.Locations) > 0 {
					// Mark the direct URL as preferred, because the node does not do that for
					// read-only exports.
					out.Locations[0].Preferred = true
					out.Locations = append(out.Locations, findProxyNodes(v).proxiedExportLocations(holder.Node, share.Protocol, instance.Locations)...)
				}
			}
		}
	}
	return out
}

func rulePB(r *cairn.AccessRule) *pb.AccessRule {
	rule := &pb.AccessRule{
		Id: string(r.ID), Kind: string(r.Kind), Who: r.Who, Level: string(r.Level), State: string(r.State), CreatedAt: formatTimestamp(r.CreatedAt),
		Metadata: r.Metadata, Annotations: r.Annotations,
	}
	if r.Kind == cairn.AccessUser {
		rule.Login, rule.Account, rule.Suspended = r.Initiator, r.Account, r.IsSuspended
	}
	if level := r.FullLevel(); level != r.Level {
		rule.Role = string(level)
	}
	return rule
}

func rulesPB(v *fsm.View, share cairn.ShareID, snapshot cairn.SnapshotID) []*pb.AccessRule {
	var out []*pb.AccessRule
	for r := range v.RulesOf(share, snapshot) {
		if r.Kind != cairn.AccessMember {
			out = append(out, rulePB(r))
		}
	}
	return out
}

func poolPB(v *fsm.View, p *cairn.Pool, free int64, raft Status) *pb.Pool {
	fault := p.Fault
	if n := v.Node(p.Node); n != nil && raft.nodeState(n) == cairn.NodeDown {
		fault = cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + n.Name + " is down"}
	}
	out := &pb.Pool{
		Name: poolName(v, p.ID), Node: nodeName(v, p.Node), Driver: p.Driver, Total: p.Total, Free: free, Provisioned: v.Provisioned(p.ID),
		Provisionable: p.Provisionable(), ReservedPercent: p.ReservedPercent, OverSubscriptionPercent: p.OverSubscriptionPercent,
		Frozen: p.Frozen, Retiring: p.IsRetiring, RepairedBytes: p.RepairedBytes, Fault: faultPB(fault), Capabilities: toStrings(p.Capabilities), Protocols: toStrings(p.Protocols),
		Notes: p.Notes, Location: p.Storage.Location, Added: p.Storage.IsAdded, MaxSize: p.Storage.MaxSize, Filesystem: p.Storage.FileSystem,
	}
	out.Health, out.Conditions = healthPB(v.PoolConditions(p))
	out.Replicas = int64(v.CountIn(p.ID, cairn.RoleActive) + v.CountIn(p.ID, cairn.RoleStandby))
	return out
}

func nodePB(v *fsm.View, n *cairn.Node, raft Status) *pb.Node {
	out := &pb.Node{
		Id: string(n.ID), Name: n.Name, Address: n.Address, HttpAddress: n.HTTPAddress, Zone: n.Zone, Labels: n.Labels, State: string(raft.nodeState(n)),
		Draining: n.Draining, Retiring: n.IsRetiring, RaftRole: raft.raftRole(n.ID), CommandVersion: n.CommandVersion, JoinedAt: formatTimestamp(n.JoinedAt), Lost: n.Lost,
	}
	out.Health, out.Conditions = healthPB(v.NodeConditions(raft.nodeWithCurrentLiveness(n)))
	out.MaintenanceUntil, out.Witness = formatTimestamp(n.MaintenanceUntil), n.IsWitness
	out.Replicas = int64(v.CountOn(n.ID, cairn.RoleActive) + v.CountOn(n.ID, cairn.RoleStandby))
	for _, physical := range n.ShareServers.Networks {
		out.PhysicalNetworks = append(out.PhysicalNetworks, &pb.PhysicalNetwork{Name: physical.Name, Kinds: toStrings(physical.Kinds)})
	}
	for _, m := range raft.Members {
		if m.Node == n.ID {
			out.Version = m.Version
		}
	}
	return out
}

// nodeState returns whether a node is up or down. Normally it returns the state that the leader
// stored. Without a leader, the stored state may be stale, so an unresponsive node counts as down.
func (s Status) nodeState(n *cairn.Node) cairn.NodeState {
	isUnresponsive := func(m Member) bool { return m.Node == n.ID && !m.Answers }
	if s.Leader == "" && slices.ContainsFunc(s.Members, isUnresponsive) {
		return cairn.NodeDown
	}
	return n.State
}

// nodeWithCurrentLiveness returns a copy of n with State set to up or down, as nodeState determines
// it.
func (s Status) nodeWithCurrentLiveness(n *cairn.Node) *cairn.Node {
	row := *n
	row.State = s.nodeState(n)
	return &row
}

// raftRole returns "leader", "voter" or "non-voter", or "" if the node is not a Raft member.
func (s Status) raftRole(id cairn.NodeID) string {
	for _, m := range s.Members {
		switch {
		case m.Node != id:
		case id == s.Leader:
			return "leader"
		case m.Voter:
			return "voter"
		default:
			return "non-voter"
		}
	}
	return ""
}

func quotaAmountsPB(l cairn.Limits) *pb.Amounts {
	return &pb.Amounts{Shares: l.Shares, Bytes: l.Bytes, Snapshots: l.Snapshots, SnapshotBytes: l.SnapshotBytes}
}

func quotaPB(v *fsm.View, q cairn.Quota) *pb.Quota {
	usage, own := v.Usage(q.Project), q.Volumes
	return &pb.Quota{
		Project: string(q.Project), Limits: quotaAmountsPB(q.Limits), Usage: quotaAmountsPB(fsm.ShareQuotaUsage(usage, q)), VolumeUsage: quotaAmountsPB(usage.Volumes),
		VolumeLimits: &pb.VolumeLimits{
			Volumes: optionalLimitPB(own.Volumes), Bytes: optionalLimitPB(own.Bytes), Snapshots: optionalLimitPB(own.Snapshots), SnapshotBytes: optionalLimitPB(own.SnapshotBytes),
		},
		FootprintLimits: metadataUsagePB(fsm.MaxFootprint(q)), Footprint: metadataUsagePB(v.Footprint(q.Project)),
		ScopedLimits: limitsPB(v, v.ScopedLimits(q.Project)),
	}
}

func metadataUsagePB(f fsm.Footprint) *pb.Footprint {
	return &pb.Footprint{Records: f.Records, MetadataBytes: f.MetadataBytes}
}

func optionalLimitPB(l cairn.OwnLimit) *int64 {
	if n, own := l.Get(); own {
		return &n
	}
	return nil
}

func userPB(u *cairn.User) *pb.User {
	return &pb.User{Name: u.Name, Role: string(u.Role), Project: string(u.Project), ExpiresAt: formatTimestamp(u.ExpiresAt)}
}

// EventPB converts an event to an API message, without redacting it.
func EventPB(e *cairn.Event) *pb.Event {
	return &pb.Event{
		Seq: e.Seq, Index: e.Index, At: formatTimestamp(e.At), Kind: e.Kind, Project: string(e.Project), Resource: e.Ref.String(), Id: e.Ref.ID, Message: e.Message(),
		User: e.User, Address: e.Address, Via: e.Via,
	}
}

// EventPBInView is like EventPB, but also chooses between "share" and "volume" in the events of
// snapshots and replicas. The event does not record that, so their owner must still be in v.
func EventPBInView(v *fsm.View, e *cairn.Event) *pb.Event {
	out := EventPB(e)
	if owner := v.Share(e.Share); owner != nil && owner.HasBlockReplicas() {
		ofOwner := *e
		ofOwner.Ref = owner.Ref()
		out.Message = ofOwner.Message()
	}
	return out
}

// redactedEventPB converts an event to an API message. If the caller is restricted to certain
// projects, it omits the IP addresses of other users, who may be administrators.
func (c *caller) redactedEventPB(v *fsm.View, e *cairn.Event) *pb.Event {
	out := EventPBInView(v, e)
	if c.boundProject() != "" && c.claim.person() != e.User {
		out.Address = ""
	}
	return out
}

// nodeName returns the node's name, or its ID if the node has been removed.
func nodeName(v *fsm.View, id cairn.NodeID) string {
	if n := v.Node(id); n != nil {
		return n.Name
	}
	return string(id)
}

// poolName returns a pool's display name, "node/pool".
func poolName(v *fsm.View, id cairn.PoolID) string {
	node, pool := id.Split()
	return nodeName(v, node) + "/" + pool
}

func toStrings[T ~string](values []T) []string {
	out := make([]string, len(values))
	for i, v := range values {
		out[i] = string(v)
	}
	return out
}
