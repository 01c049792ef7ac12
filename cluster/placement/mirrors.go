package placement

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// requiredDriver returns the driver that a replica needs to replicate with one in the given pool. It
// returns "" for synchronous replication, which uses no driver's streams.
func requiredDriver(t *cairn.ShareType, other *cairn.Pool) string {
	if t.Replication == cairn.ReplicationSync {
		return ""
	}
	return other.Driver
}

// DefaultReplicas returns the number of replicas of a new share whose request names none. A
// synchronous type that specifies none gets fewer in a small cluster, if that leaves one to spare.
func DefaultReplicas(v *fsm.View, t *cairn.ShareType, protocol cairn.Protocol) int {
	replicas := t.DefaultReplicas()
	minCopies, _ := t.MinCopies() // A stored type is valid.
	if t.Specs[cairn.SpecDefaultReplicas] != "" || replicas <= minCopies+1 {
		return replicas
	}
	return min(replicas, max(len(v.NodesForNewReplicas(t, protocol)), minCopies+1))
}

// checkNodesForMirrors rejects a synchronous volume that has more replicas than there are nodes to
// serve it. The request may name no number, so the error explains where it comes from.
func checkNodesForMirrors(v *fsm.View, share *cairn.Share, t *cairn.ShareType, replicas int) error {
	if t.Replication != cairn.ReplicationSync {
		return nil
	}
	nodes := nodesServing(v, t, share.Protocol)
	minCopies, _ := t.MinCopies() // A stored type is valid.
	needed, advice := max(replicas, minCopies), "add nodes"
	switch {
	case len(nodes) >= needed:
		return nil
	case len(nodes) == 0:
		what := fmt.Sprintf("%s: no node serves type %s over %s", share.Ref(), t.Name, share.Protocol)
		return notServedError(v, share.Protocol, t.PutsFilesOnVolume(), what, cairn.ErrPrecondition)
	case t.IsEncrypted() && len(nodes) <= minCopies: // No built-in type is encrypted.
		advice += ", or use an encrypted type with fewer replicas"
	case len(nodes) == 2 && minCopies > 1: // With fewer replicas, the failure of either node would stop it.
		advice += ", or use " + NamePairType(v, share) + ", which continues when either of two nodes fails"
	case len(nodes) == 1 && minCopies == 1: // A restore or an import cannot request a number.
		advice += ", or until then use a type with one replica, such as " + localTypeName(share.Format)
	case len(nodes) > minCopies:
		advice += ", or request fewer replicas"
	default:
		advice += ", or use another type"
	}
	return fmt.Errorf("%s: %d replicas of type %s need %[2]d nodes with a pool that serves %[4]s, and the cluster has %d; %s: %w",
		share.Ref(), needed, t.Name, share.Protocol, len(nodes), advice, cairn.ErrPrecondition)
}

func localTypeName(format cairn.Format) string {
	if format == cairn.FormatFiles {
		return cairn.LocalShareType
	}
	return cairn.LocalType
}

// NamePairType returns the type to recommend for two storage nodes. An operator's type can have the
// name of the built-in one, and a cluster with an earlier release has none.
func NamePairType(v *fsm.View, share *cairn.Share) string {
	name := cairn.PairType
	if share.Format == cairn.FormatFiles {
		name = cairn.PairShareType
	}
	if t := v.FindTypeForCreation(name); t != nil && t.Format == share.Format && t.Failover == cairn.FailoverAuto && t.IsOfferedTo(share.Project) && t.Specs[cairn.SpecMinCopies] == "1" {
		return "type " + name
	}
	return "a type with " + cairn.SpecMinCopies + "=1"
}

// ProtectingType returns the public built-in type with the most protection for which enough nodes
// serve the protocol, or nil if none with several replicas qualifies.
func ProtectingType(v *fsm.View, protocol cairn.Protocol) *cairn.ShareType {
	for _, name := range []string{cairn.MirroredShareType, cairn.MirroredType, cairn.PairShareType, cairn.PairType, cairn.ReplicatedType, cairn.ReplicatedVolumeType} {
		t := v.FindTypeForCreation(name)
		if t == nil || t.Private || t.Format != protocol.Traits().Format || t.DefaultReplicas() < 2 || fsm.CheckProtocolServesType(&cairn.Share{Protocol: protocol}, t) != nil {
			continue
		}
		if len(nodesServing(v, t, protocol)) >= t.DefaultReplicas() {
			return t
		}
	}
	return nil
}

func nodesServing(v *fsm.View, t *cairn.ShareType, protocol cairn.Protocol) map[cairn.NodeID]bool {
	nodes := make(map[cairn.NodeID]bool)
	for pool := range v.Pools() {
		if fsm.CanServe(pool, t, protocol) {
			nodes[pool.Node] = true
		}
	}
	return nodes
}

// findCloneSources returns the pools that can clone a snapshot of a synchronous volume or, if the ID
// is empty, its current data.
func (s replicaSet) findCloneSources(origin *cairn.Share, snapshot cairn.SnapshotID) (sources []Candidate) {
	if s.view.MirrorSet(origin.ID) == nil {
		return nil
	}
	for r := range s.view.ReplicasOf(origin.ID) {
		hasData := snapshot == "" && r.State != cairn.ReplicaOutOfSync || s.hasSnapshot(r, snapshot)
		i := slices.IndexFunc(s.candidates, func(c Candidate) bool { return c.Pool.ID == r.Pool })
		// An asynchronous standby may be too far away for a mirror.
		if i >= 0 && hasData && !r.IsAsync && slices.Contains(s.candidates[i].Pool.Capabilities, cairn.CapClone) {
			sources = append(sources, s.candidates[i])
		}
	}
	return sources
}

func (s replicaSet) hasSnapshot(r *cairn.Replica, snapshot cairn.SnapshotID) bool {
	i := s.view.Instance(snapshot, r.ID)
	return i != nil && i.Have == cairn.Present && i.Want == cairn.Present && i.Fault.Healthy() && r.Corrupt.Healthy() && r.Have.Fault.Healthy()
}

// rankInstances returns the instances of a snapshot. Those of faulty mirrors come last, because the
// snapshot may share its blocks with a damaged file.
func (s replicaSet) rankInstances(snapshot cairn.SnapshotID) []*cairn.SnapshotInstance {
	var healthy, faulty []*cairn.SnapshotInstance
	for i := range s.view.InstancesOf(snapshot) {
		if r := s.view.Replica(i.Replica); r != nil && s.view.MirrorSet(r.Share) != nil && !s.hasSnapshot(r, snapshot) {
			faulty = append(faulty, i)
		} else {
			healthy = append(healthy, i)
		}
	}
	return append(healthy, faulty...)
}

// placeReplica prefers the pools that have a clone's data, unless another pool spreads the clone
// over more zones.
func (s replicaSet) placeReplica(req Request) (*cairn.Pool, error) {
	best, err := Place(req, s.candidates)
	if err != nil || len(s.sources) == 0 {
		return best, err
	}
	count := func(p *cairn.Pool) int { return req.countInZone(s.view.Node(p.Node).Zone) }
	if source, err := Place(req, s.sources); err == nil && count(source) <= count(best) {
		return source, nil
	}
	return best, nil
}

// placeCloneOfMirrors returns the best pools for a clone of a synchronous volume's snapshot, or nil.
// If several replicas clone it, any can be the primary, which spreads the clones of one image. A
// single one belongs with the source's primary, which can replace damaged blocks.
func (s replicaSet) placeCloneOfMirrors(req Request, snap *cairn.Snapshot) []cairn.PoolID {
	if snap == nil || s.view.MirrorSet(snap.Share) == nil {
		return nil
	}
	isSource := func(id cairn.PoolID) bool {
		return slices.ContainsFunc(s.sources, func(c Candidate) bool { return c.Pool.ID == id })
	}
	if pools, err := s.placeAllReplicas(req); err == nil && isSource(pools[0]) && slices.ContainsFunc(pools[1:], isSource) {
		return pools
	}
	primary := s.view.Replica(s.view.Share(snap.Share).Active)
	if !s.hasSnapshot(primary, snap.ID) {
		return nil
	}
	pools, _ := s.placeCloneInSourcePool(req, primary.Pool) // The caller tries all pools, and explains a failure.
	return pools
}

// DefaultSynchronousProtocol returns the first protocol that a pool serves for the type, or "". It
// ignores a preference for a protocol whose hosts follow a failover only with a service address.
func DefaultSynchronousProtocol(v *fsm.View, t *cairn.ShareType) cairn.Protocol {
	switch {
	case t.Replication != cairn.ReplicationSync:
	case t.Format == cairn.FormatBlock:
		for _, protocol := range cairn.Protocols(t.Format) {
			if !protocol.Traits().Pins && len(nodesServing(v, t, protocol)) > 0 {
				return protocol
			}
		}
	case t.Format == cairn.FormatFiles && len(nodesServing(v, t, cairn.ProtocolNFS)) == 0 && len(nodesServing(v, t, cairn.ProtocolSMB)) > 0:
		return cairn.ProtocolSMB
	case t.Format == cairn.FormatFiles:
		return cairn.ProtocolNFS
	}
	return ""
}

// replaceDefaultType returns cairn.LocalShareType for a new share of the default type whose
// protocol the pools serve only on volumes, until every node is upgraded. Otherwise it returns t.
func (c *Creation) replaceDefaultType(v *fsm.View, share *cairn.Share, t *cairn.ShareType) *cairn.ShareType {
	protocol := cairn.Protocol(c.Protocol)
	if t.Name != cairn.DefaultType || c.IsClone() || c.Adopt != "" || protocol.VolumeCapability() == "" {
		return t
	}
	local := v.FindTypeForCreation(cairn.LocalShareType)
	if local == nil || !local.PutsFilesOnVolume() || !local.IsOfferedTo(share.Project) {
		return t
	}
	// A repeated request must match the share that it has created.
	if old := v.ShareByName(share.Project, t.Format, share.Name); old != nil && old.Type == local.Name ||
		old == nil && LocalShareFallback(v, t, protocol) != nil {
		return local
	}
	return t
}

// LocalShareFallback returns cairn.LocalShareType if t is the default type, and the pools serve the
// protocol only on volumes. Otherwise it returns nil. From fsm.ShareLayoutVersion it always does,
// because such a share keeps its type; see TypeForPlacement.
func LocalShareFallback(v *fsm.View, t *cairn.ShareType, protocol cairn.Protocol) *cairn.ShareType {
	if v.CommandVersion() >= fsm.ShareLayoutVersion {
		return nil
	}
	local := v.FindTypeForCreation(cairn.LocalShareType)
	if t.Name != cairn.DefaultType || local == nil || len(nodesServing(v, t, protocol)) > 0 || len(nodesServing(v, local, protocol)) == 0 {
		return nil
	}
	return local
}
