package server

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// timestamp renders a time of a row; "" for none.
func timestamp(at int64) string {
	if at == 0 {
		return ""
	}
	return time.Unix(0, at).UTC().Format(time.RFC3339Nano)
}

func faultPB(f cairn.Fault) *pb.Fault {
	if f.Healthy() {
		return nil
	}
	return &pb.Fault{Code: string(f.Code), Message: f.Message, At: timestamp(f.At)}
}

func locationsPB(locations []cairn.ExportLocation) []*pb.ExportLocation {
	var out []*pb.ExportLocation
	for _, l := range locations {
		out = append(out, &pb.ExportLocation{Url: l.URL, Preferred: l.Preferred, ReadOnly: l.ReadOnly})
	}
	return out
}

// sharePB renders a share with its newest task, which may be nil.
func sharePB(v *fsm.View, s *cairn.Share, task *cairn.Task) *pb.Share {
	return doorsOf(v).sharePB(v, s, task)
}

func (d doors) sharePB(v *fsm.View, s *cairn.Share, task *cairn.Task) *pb.Share {
	out := &pb.Share{
		Id: string(s.ID), Project: string(s.Project), Name: s.Name, Description: s.Description, Format: string(s.Format),
		Protocol: string(s.Protocol), Type: s.Type, Size: s.Size, Status: string(cairn.ShownStatus(s, task)), ManilaStatus: cairn.ManilaStatus(s, task),
		Fault: faultPB(s.Fault), Task: taskPB(task), Move: movePB(v, v.Move(s.ID)), Metadata: s.Metadata, SourceSnapshot: string(s.Source), SourceShare: string(s.CopyOf), Bootable: s.Bootable, Protected: s.Protected, CreatedAt: timestamp(s.CreatedAt),
	}
	if s.CopyOf != "" {
		out.SourceSnapshot = "" // one that nobody sees
	}
	out.Health, out.Conditions = healthPB(v.ShareConditions(s))
	out.OfferedUntil = timestamp(s.Offer.Until)
	if s.Bin.At != 0 {
		out.Status = map[bool]string{false: string(cairn.StatusDeleting), true: "deleted"}[s.Bin.Closed]
		out.ManilaStatus, out.DeletedAt, out.RestorableUntil = out.Status, timestamp(s.Bin.At), timestamp(s.Bin.Until)
	}
	if address := v.ServiceAddress(s.ID); address.IsValid() {
		out.ServiceAddress = address.String()
	}
	if g := v.Group(s.Group); g != nil {
		out.Group = g.Name
	}
	replicas := slices.SortedStableFunc(v.ReplicasOf(s.ID), func(a, b *cairn.Replica) int { return cmp.Compare(a.Role, b.Role) })
	for _, r := range replicas {
		out.Replicas = append(out.Replicas, replicaPB(v, r))
		if r.ID == s.Active {
			at := writtenAt(r)
			out.Locations = append(locationsPB(at), d.to(r.Node, s.Protocol, at)...)
		}
	}
	return out
}

// maxDoors is how many nodes besides the active replica's are listed: enough to survive the loss of some.
const maxDoors = 7

// doors are the nodes that answers name as leading to shares on other nodes. A list looks for them once.
type doors []*cairn.Node

func doorsOf(v *fsm.View) (d doors) {
	for node := range v.NodesByName() {
		if node.State == cairn.NodeUp && node.HTTPAddress != "" {
			d = append(d, node)
		}
		if len(d) > maxDoors { // one may be the share's own
			break
		}
	}
	return d
}

// to returns the other locations of what is served at node, for protocols that every node passes on. They stay as they
// are when the share moves; the node itself is the shortest way.
func (d doors) to(node cairn.NodeID, protocol cairn.Protocol, served []cairn.ExportLocation) (out []*pb.ExportLocation) {
	if !protocol.Traits().Relayed || len(served) == 0 {
		return nil
	}
	scheme, rest, _ := strings.Cut(served[0].URL, "://")
	_, path, ok := strings.Cut(rest, "/")
	if !ok {
		return nil // it is shown as it is, and nothing can be made of it
	}
	for _, other := range d {
		if other.ID == node || len(out) == maxDoors {
			continue
		}
		host := strings.ReplaceAll(other.HTTPAddress, "%", "%25") // the zone of an IPv6 address
		out = append(out, &pb.ExportLocation{Url: scheme + "://" + host + "/" + path, ReadOnly: served[0].ReadOnly})
	}
	return out
}

// storedShare renders the share as the view has it, or says that it is gone.
func storedShare(v *fsm.View, id string) (*pb.Share, error) {
	s := v.Share(cairn.ShareID(id))
	if s == nil || s.Bin.Closed {
		return nil, gone(cairn.KindShare, id)
	}
	return sharePB(v, s, v.Task(s.ID)), nil
}

func replicaPB(v *fsm.View, r *cairn.Replica) *pb.Replica {
	_, pool := r.Pool.Split()
	return &pb.Replica{
		Id: string(r.ID), Node: nodeName(v, r.Node), Pool: pool, State: string(r.State), Epoch: r.Epoch, Settled: r.Settled(), Fault: faultPB(r.Have.Fault),
		Locations: locationsPB(readAt(r)),
	}
}

// readAt is where a replica that is not active is read. What its node reported while it was active is not that.
func readAt(r *cairn.Replica) (locations []cairn.ExportLocation) {
	for _, l := range r.Have.Locations {
		if r.Role == cairn.RoleStandby && l.ReadOnly {
			locations = append(locations, l)
		}
	}
	return locations
}

// writtenAt is where the active replica is reached. What its node reported while it was not active is not that.
func writtenAt(r *cairn.Replica) []cairn.ExportLocation {
	return slices.DeleteFunc(slices.Clone(r.Have.Locations), func(l cairn.ExportLocation) bool { return l.ReadOnly })
}

// snapshotPB renders a snapshot of the share, which is nil only if both are gone.
func snapshotPB(v *fsm.View, s *cairn.Snapshot) *pb.Snapshot {
	out := &pb.Snapshot{
		Id: string(s.ID), Share: string(s.Share), Project: string(s.Project), Name: s.Name, Description: s.Description, Size: s.Size,
		Status: string(s.Status), Fault: faultPB(s.Fault), Metadata: s.Metadata, CreatedAt: timestamp(s.CreatedAt), Diverged: s.Diverged,
	}
	if of := v.GroupSnapshot(s.GroupSnapshot); of != nil {
		out.GroupSnapshot = v.GroupSnapshotRef(of).Name
	}
	if share := v.Share(s.Share); share != nil {
		out.ShareName = callName(share)
		for instance := range v.InstancesOf(s.ID) {
			if instance.Replica == share.Active || s.Diverged {
				out.Locations = locationsPB(instance.Locations)
				if holder := v.Replica(instance.Replica); holder != nil && len(out.Locations) > 0 {
					out.Locations[0].Preferred = true // read-only ones are not by themselves
					out.Locations = append(out.Locations, doorsOf(v).to(holder.Node, share.Protocol, instance.Locations)...)
				}
			}
		}
	}
	return out
}

func rulePB(r *cairn.AccessRule) *pb.AccessRule {
	rule := &pb.AccessRule{
		Id: string(r.ID), Kind: string(r.Kind), Who: r.Who, Level: string(r.Level), State: string(r.State), CreatedAt: timestamp(r.CreatedAt),
	}
	if r.Kind == cairn.AccessUser {
		rule.Login = r.Initiator
	}
	return rule
}

func rulesPB(v *fsm.View, share cairn.ShareID, snapshot cairn.SnapshotID) []*pb.AccessRule {
	var out []*pb.AccessRule
	for r := range v.RulesOf(share, snapshot) {
		out = append(out, rulePB(r))
	}
	return out
}

func poolPB(v *fsm.View, p *cairn.Pool, free int64, raft Status) *pb.Pool {
	fault := p.Fault
	if n := v.Node(p.Node); n != nil && raft.state(n) == cairn.NodeDown {
		fault = cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + n.Name + " is down"}
	}
	out := &pb.Pool{
		Name: poolName(v, p.ID), Node: nodeName(v, p.Node), Driver: p.Driver, Total: p.Total, Free: free, Provisioned: v.Provisioned(p.ID),
		Provisionable: p.Provisionable(), ReservedPercent: p.ReservedPercent, OverSubscriptionPercent: p.OverSubscriptionPercent,
		Frozen: p.Frozen, Fault: faultPB(fault), Capabilities: texts(p.Capabilities), Protocols: texts(p.Protocols),
		Notes: p.Notes,
	}
	out.Health, out.Conditions = healthPB(v.PoolConditions(p))
	out.Replicas = int64(v.CountIn(p.ID, cairn.RoleActive) + v.CountIn(p.ID, cairn.RoleStandby))
	return out
}

func nodePB(v *fsm.View, n *cairn.Node, raft Status) *pb.Node {
	out := &pb.Node{
		Id: string(n.ID), Name: n.Name, Address: n.Address, HttpAddress: n.HTTPAddress, Zone: n.Zone, Labels: n.Labels, State: string(raft.state(n)),
		Draining: n.Draining, RaftRole: raft.role(n.ID), CommandVersion: n.CommandVersion, JoinedAt: timestamp(n.JoinedAt), Lost: n.Lost,
	}
	out.Health, out.Conditions = healthPB(v.NodeConditions(raft.current(n)))
	out.Replicas = int64(v.CountOn(n.ID, cairn.RoleActive) + v.CountOn(n.ID, cairn.RoleStandby))
	for _, m := range raft.Members {
		if m.Node == n.ID {
			out.Version = m.Version
		}
	}
	return out
}

// state says whether a node is up. The leader decides that; without one its last decision may be old, and a node that does not answer
// counts as down.
func (s Status) state(n *cairn.Node) cairn.NodeState {
	silent := func(m Member) bool { return m.Node == n.ID && !m.Answers }
	if s.Leader == "" && slices.ContainsFunc(s.Members, silent) {
		return cairn.NodeDown
	}
	return n.State
}

// current returns the node's row with the state that state returns.
func (s Status) current(n *cairn.Node) *cairn.Node {
	row := *n
	row.State = s.state(n)
	return &row
}

// role is the node's part in Raft, "" if it has none.
func (s Status) role(id cairn.NodeID) string {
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

func amountsPB(l cairn.Limits) *pb.Amounts {
	return &pb.Amounts{Shares: l.Shares, Bytes: l.Bytes, Snapshots: l.Snapshots, SnapshotBytes: l.SnapshotBytes}
}

func quotaPB(v *fsm.View, q cairn.Quota) *pb.Quota {
	usage, own := v.Usage(q.Project), q.Volumes
	return &pb.Quota{
		Project: string(q.Project), Limits: amountsPB(q.Limits), Usage: amountsPB(fsm.Counted(usage, q)), VolumeUsage: amountsPB(usage.Volumes),
		VolumeLimits: &pb.VolumeLimits{
			Volumes: ownPB(own.Volumes), Bytes: ownPB(own.Bytes), Snapshots: ownPB(own.Snapshots), SnapshotBytes: ownPB(own.SnapshotBytes),
		},
		FootprintLimits: footprintPB(fsm.MaxFootprint(q)), Footprint: footprintPB(v.Footprint(q.Project)),
	}
}

func footprintPB(f fsm.Footprint) *pb.Footprint {
	return &pb.Footprint{Records: f.Records, MetadataBytes: f.MetadataBytes}
}

func ownPB(l cairn.OwnLimit) *int64 {
	if n, own := l.Get(); own {
		return &n
	}
	return nil
}

func userPB(u *cairn.User) *pb.User {
	return &pb.User{Name: u.Name, Role: string(u.Role), Project: string(u.Project), ExpiresAt: timestamp(u.ExpiresAt)}
}

// EventPB is an event for who may know everything.
func EventPB(e *cairn.Event) *pb.Event {
	return &pb.Event{
		Seq: e.Seq, Index: e.Index, At: timestamp(e.At), Kind: e.Kind, Project: string(e.Project), Resource: e.Ref.String(), Id: e.Ref.ID, Message: e.Message(),
		User: e.User, Address: e.Address, Via: e.Via,
	}
}

// eventPB leaves out the addresses of others if the caller knows one project only: they may be those of administrators.
func (c *caller) eventPB(e *cairn.Event) *pb.Event {
	out := EventPB(e)
	if c.bound() != "" && c.user.Name != e.User {
		out.Address = ""
	}
	return out
}

// nodeName is the node's name, or its ID once it is removed.
func nodeName(v *fsm.View, id cairn.NodeID) string {
	if n := v.Node(id); n != nil {
		return n.Name
	}
	return string(id)
}

// poolName is "node/pool" with names.
func poolName(v *fsm.View, id cairn.PoolID) string {
	node, pool := id.Split()
	return nodeName(v, node) + "/" + pool
}

func texts[T ~string](values []T) []string {
	out := make([]string, len(values))
	for i, v := range values {
		out[i] = string(v)
	}
	return out
}
