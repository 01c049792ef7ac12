package placement

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Creation describes a new share: an empty one, a clone, or an existing object to manage.
type Creation struct {
	// Share holds the new share's requested fields, except those that depend on the cluster's
	// state.
	Share    cairn.Share
	Protocol string // name of the access protocol; "" selects the default for the share's format
	Replicas int    // 0 selects the default of the share's type
	IsFilled bool   // a restore or an import writes the share's first data
	Address  string // service address of the share, or ""
	AnyType  bool   // allows a type that is private to other projects

	Group     cairn.GroupID // the group that the share joins, or ""
	Zone      string
	Near, Far []string // affinity and anti-affinity: IDs or names of shares

	Source string           // ID of the snapshot to clone, or ""
	CopyOf string           // ID or name of the share to clone, or ""
	Cut    cairn.SnapshotID // ID to give the snapshot that is taken to clone the share named in CopyOf
	// BackupOptions are the SMB options of the backup that fills the share.
	BackupOptions map[string]string

	Adoption
	Decision
}

// Adoption names an existing storage object, such as a dataset, that becomes the new share.
type Adoption struct {
	Pool  string // the object's pool, as "node/pool"; without Adopt, the pool to create it in, or ""
	Adopt string // name of the storage object to adopt; "" creates a new object
	// Found is the observed state of the storage object, if it is an orphan (on disk but unknown to
	// the cluster).
	Found fsm.Found
	Task  cairn.TaskID
}

// Decision holds the results of the last Planner.Create call.
type Decision struct {
	Exists bool // the name is in use, so the share was not placed
	// From is the replica that streams the source snapshot to the clone's pool. It is "" if the
	// clone is in the same pool.
	From cairn.ReplicaID
	// fenced is true if a failover of the share must also fence the formerly active node at the
	// network level.
	fenced bool
}

// Resolver resolves the names in a Creation. It hides resources that the caller may not see.
type Resolver interface {
	FindShare(v *fsm.View, text string) (*cairn.Share, error)
	FindSnapshot(v *fsm.View, id string) (*cairn.Snapshot, error)
	FindPool(v *fsm.View, text string) (*cairn.Pool, error)
	FindProtocol(v *fsm.View, text string, format cairn.Format) (cairn.Protocol, error)
}

// IsClone reports whether the new share starts with the data of a snapshot or another share.
func (c *Creation) IsClone() bool { return c.Source != "" || c.CopyOf != "" }

// ReplayCommand returns the create command without choosing pools. That suffices for a retried
// request, whose result is looked up by its idempotency token.
func (c *Creation) ReplayCommand() fsm.Command {
	share := c.Share
	share.Format = cmp.Or(share.Format, cairn.FormatFiles)
	return c.buildCommand(share, make([]cairn.PoolID, max(1, c.Replicas)))
}

func (c *Creation) buildCommand(share cairn.Share, pools []cairn.PoolID) fsm.Command {
	cmd := &fsm.CreateShare{Share: share, Adopt: c.Adopt, Task: c.Task, Found: c.Found, Group: c.Group, AnyType: c.AnyType}
	for _, pool := range pools {
		id := uuid.Must(uuid.NewV7()).String()
		if c.Found.Epoch > 0 {
			id = c.Adopt
		}
		cmd.Replicas = append(cmd.Replicas, fsm.Placement{ID: cairn.ReplicaID(id), Pool: pool})
	}
	fenced := fsm.CreateFencedShare{Create: *cmd, Address: c.Address}
	switch {
	case c.IsClone():
		// Use this command type for every clone, wherever it is placed. A retry with the same
		// idempotency token must produce the same command type.
		return &fsm.CreateFromSnapshot{Create: fenced, From: c.From}
	case c.fenced:
		return &fenced
	}
	return cmd
}

// Create fills in the defaults, places the share and returns the command that creates it. If the
// name is in use, it skips placement, and package fsm decides whether the request matches the
// existing share.
func (p *Planner) Create(v *fsm.View, c *Creation, names Resolver) (fsm.Command, error) {
	share := c.Share
	// A retry in another pool can respect only the constraints that recordConstraints stores.
	isUnrecorded := len(c.Near) > 0 || c.Pool != "" && c.Adopt == "" || (c.zone(v) != "" || len(c.Far) > 0) && v.CommandVersion() < fsm.HealingVersion
	share.Pinned = isUnrecorded && v.CommandVersion() >= fsm.Version(&fsm.PlaceElsewhere{})
	c.From = ""
	origin, err := c.inheritFromSource(v, &share, names)
	if err != nil {
		return nil, err
	}
	kind, err := c.resolveShareType(v, &share)
	if err != nil {
		return nil, err
	}
	requested := kind
	if v.CommandVersion() >= fsm.ShareLayoutVersion {
		share.IsOnVolume = c.Found.IsOnVolume || origin != nil && origin.IsOnVolume
	}
	kind = v.EffectiveType(&share, c.replaceDefaultType(v, &share, kind))
	share.Type, share.Format, c.Share.Format = kind.Name, kind.Format, kind.Format
	old := v.ShareByName(share.Project, share.Format, share.Name)
	switch {
	case c.Protocol == "" && share.Protocol == "" && old != nil:
		// Use the existing share's protocol, because the default may have changed since its
		// creation.
		share.Protocol = old.Protocol
	case c.Protocol == "" && share.Protocol == "" && v.FileServerIn(share.Network) != nil:
		share.Protocol = cairn.ProtocolSMB
	case c.Protocol == "" && share.Protocol == "" && DefaultSynchronousProtocol(v, kind) != "":
		share.Protocol = DefaultSynchronousProtocol(v, kind)
	case c.Protocol == "" && share.Protocol == "" && share.Network != "":
		share.Protocol = cairn.ProtocolNFS
	case c.Protocol != "" || share.Protocol == "":
		if share.Protocol, err = names.FindProtocol(v, c.Protocol, share.Format); err != nil {
			return nil, err
		}
	}
	if err := fsm.CheckProtocolServesType(&share, kind); err != nil {
		return nil, err
	}
	c.useFileServer(v, &share, old)
	share.Metadata = v.InheritSMBOptions(share.Protocol, share.Metadata, c.inheritedMetadata(origin, old))
	desired := cmp.Or(c.Replicas, DefaultReplicas(v, kind, share.Protocol))
	count := c.replicaCount(kind, desired)
	if v.CommandVersion() >= fsm.HealingVersion {
		share.DesiredReplicas = int64(desired)
	}
	if _, err := cairn.ParseSquash(share.Protocol, share.Metadata); err != nil {
		return nil, err
	}
	if err := v.CheckSMBOptions(share.Protocol, share.Metadata); err != nil {
		return nil, err
	}
	c.fenced = kind.NeedsNetworkFence(share.Protocol) || c.Address != ""
	if traits := share.Protocol.Traits(); c.Address != "" && traits.Multipath {
		return nil, fmt.Errorf("service address %.60q: is not needed, because hosts of %s connect to each node: %w", c.Address, traits.Title, cairn.ErrNotSupported)
	}
	if c.Address != "" && !kind.OffersServiceAddress(share.Protocol) {
		return nil, fmt.Errorf("service address %.60q: needs a type with failover=auto, and nfs, iscsi or synchronous replication: %w", c.Address, cairn.ErrNotSupported)
	}
	if c.Exists = old != nil; c.Exists {
		return c.buildCommand(share, make([]cairn.PoolID, count)), nil
	}
	if err := fsm.CheckVolumeShare(&share, kind); err != nil && kind.Name != requested.Name {
		return nil, notServedError(v, share.Protocol, false, fmt.Sprintf("type %s replaces type %s, which no pool serves over %s", kind.Name, requested.Name, share.Protocol), err)
	} else if err != nil {
		return nil, err
	}
	if _, err := v.CheckInheritedEncryption(&share, kind, c.Found); err != nil {
		return nil, err
	}
	if origin != nil {
		if err := fsm.CheckCloneLayout(origin, kind); err != nil {
			return nil, err
		}
	}
	if err := c.recordConstraints(v, &share, c.zone(v), names); err != nil {
		return nil, err
	}
	place := func(t *cairn.ShareType, candidates []Candidate) ([]cairn.PoolID, error) {
		return c.choosePools(&share, origin, t, replicaSet{candidates: candidates, count: count, view: v}, names)
	}
	var pools []cairn.PoolID
	if candidates := Candidates(v, p.Free); origin == nil && c.Adopt == "" {
		pools, err = chooseLayout(v, &share, kind, candidates, place)
	} else {
		pools, err = place(kind, candidates)
	}
	if err != nil {
		return nil, err
	}
	return c.buildCommand(share, pools), nil
}

// inheritedMetadata returns the metadata whose options a new share gets. A repeated request must
// match the existing clone, even if its origin has changed since.
func (c *Creation) inheritedMetadata(origin, existing *cairn.Share) map[string]string {
	if origin == nil {
		return c.BackupOptions
	}
	return cmp.Or(existing, origin).Metadata
}

// zone returns the zone that the request or its group requires, or "".
func (c *Creation) zone(v *fsm.View) string {
	if group := v.Group(c.Group); group != nil {
		return cmp.Or(c.Zone, group.Zone)
	}
	return c.Zone
}

// choosePools places the replicas of a new share. origin is the share that it is cloned from, or nil.
func (c *Creation) choosePools(share, origin *cairn.Share, kind *cairn.ShareType, set replicaSet, names Resolver) (pools []cairn.PoolID, err error) {
	v, count := set.view, set.count
	if err := checkNodesForMirrors(v, share, kind, count); err != nil {
		return nil, err
	}
	req := Request{Fit: fsm.Fit{Protocol: share.Protocol, Type: kind, Replicated: count > 1}, Size: share.Size, Zone: c.zone(v)}
	if share.Network != "" {
		if req.Network = v.ShareNetwork(share.Network); req.Network == nil {
			return nil, fmt.Errorf("share network %s: %w", share.Network, cairn.ErrNotFound)
		}
		if err := fsm.CheckNetworkProtocol(share.Protocol); err != nil {
			return nil, err
		}
		if server := v.FileServerIn(share.Network); server != nil {
			req.followFileServer(v, server)
		} else {
			req.Preferred = v.NodesWithServerFor(req.Fit, req.Size)
		}
	}
	if c.Adopt != "" {
		req.Needs = []cairn.Capability{cairn.CapAdopt}
	}
	if c.Pool != "" {
		pool, err := names.FindPool(v, c.Pool)
		if err != nil {
			return nil, err
		}
		req.Pool = pool.ID
	}
	if err := req.AddNeighbours(v, c.Near, c.Far, names.FindShare); err != nil {
		return nil, err
	}
	if c.Adopt != "" { // The other pools would only bury the reason in an error.
		set.candidates = slices.DeleteFunc(set.candidates, func(other Candidate) bool { return other.Pool.ID != req.Pool })
	}
	if origin != nil && kind.Replication == cairn.ReplicationSync {
		set.sources = set.findCloneSources(origin, cairn.SnapshotID(c.Source))
	}
	switch group := v.Group(c.Group); {
	case c.CopyOf != "":
		pools, err = set.placeShareClone(req, v.Pool(v.Replica(origin.Active).Pool))
	case c.Source != "":
		pools, c.From, err = set.placeClone(req, v, cairn.SnapshotID(c.Source))
	case group != nil:
		pools, err = set.placeMember(req, v, group)
	default:
		pools, err = set.placeAllReplicas(req)
	}
	if err != nil {
		return nil, explainMissingNodes(v, share, kind, count, err)
	}
	return pools, nil
}

// replicaCount returns the number of replicas to create. Asynchronous standbys cannot start before
// the active replica has its data, so the type's default does not apply to data from outside.
func (c *Creation) replicaCount(t *cairn.ShareType, desired int) int {
	if (c.IsFilled || c.Adopt != "") && t.Replication != cairn.ReplicationSync {
		return cmp.Or(c.Replicas, 1)
	}
	return desired
}

// explainMissingNodes adds to a placement error that too few nodes serve the share's protocol,
// which the reasons of single pools do not show.
func explainMissingNodes(v *fsm.View, share *cairn.Share, t *cairn.ShareType, replicas int, err error) error {
	nodes := len(nodesServing(v, t, share.Protocol))
	switch cause, _ := cairn.CauseOf(err); {
	case cause != cairn.CauseNoPoolFits, nodes >= replicas, share.Network != "":
		return err
	case nodes > 0:
		return fmt.Errorf("%d replicas of type %s need %[1]d nodes that serve %[3]s, and the cluster has %d (add nodes, or request fewer replicas): %w",
			replicas, share.Type, share.Protocol, nodes, err)
	case share.Protocol == cairn.ProtocolWebDAV: // No section enables it.
		return err
	}
	reason, obstacle := explainUnserved(v, share.Protocol, false)
	if len(nodesServing(v, cairn.BuiltInType(cairn.LocalShareType), share.Protocol)) > 0 {
		reason += fmt.Sprintf("; the types %s and %s work on any pool", cairn.LocalShareType, cairn.MirroredShareType)
	}
	err = fmt.Errorf("no pool serves type %s over %s (%s): %w", t.Name, share.Protocol, reason, err)
	return cairn.CauseNoPoolFits.Wrap(err, share.Size, t.Name, share.Protocol, obstacle, "")
}

// defaultTypeName returns the type of a new share whose request names none.
func (c *Creation) defaultTypeName(v *fsm.View, share *cairn.Share) string {
	format := cmp.Or(share.Format, cairn.FormatFiles)
	// An adopted object keeps its layout, which a type with mirrors would not match.
	if chosen := v.ChosenDefaultType(share.Project, format); chosen != nil && c.Adopt == "" {
		// A repeated request must match its share, which may be older than the choice.
		if old := v.ShareByName(share.Project, format, share.Name); old != nil {
			return old.Type
		}
		return chosen.Name
	}
	if format == cairn.FormatBlock {
		return cairn.VolumeType
	}
	return cairn.DefaultType
}

// resolveShareType returns the type that a new share names, or the default type of its format.
func (c *Creation) resolveShareType(v *fsm.View, share *cairn.Share) (*cairn.ShareType, error) {
	name := share.Type
	if name == "" {
		name = c.defaultTypeName(v, share)
	}
	kind, builtIn := v.FindTypeForCreation(name), cairn.BuiltInType(name)
	switch {
	case kind == nil && builtIn != nil && v.CommandVersion() < fsm.VersionOfBuiltInType(builtIn):
		return nil, fmt.Errorf("type %s: can be used when every node is upgraded: %w", name, cairn.ErrNotSupported)
	case kind == nil && (name == cairn.VolumeType || builtIn != nil && builtIn.Format == cairn.FormatBlock && v.FindType(cairn.VolumeType) == nil):
		all := cairn.Protocols(cairn.FormatBlock)
		protocol := cmp.Or(cairn.Protocol(c.Protocol), all[0])
		if !slices.Contains(all, protocol) {
			return nil, fmt.Errorf("protocol %.40q: want %s: %w", protocol, cairn.JoinProtocols(all), cairn.ErrInvalid)
		}
		return nil, notServedError(v, protocol, false, "volume "+share.Name+": no node serves volumes yet", cairn.ErrNotSupported)
	case kind == nil || !c.AnyType && !kind.IsOfferedTo(share.Project):
		return nil, fmt.Errorf("type %.60q: %w", name, cairn.ErrNotFound)
	case share.Format != "" && share.Format != kind.Format:
		return nil, wrongFormatError(kind)
	}
	return kind, nil
}

func wrongFormatError(t *cairn.ShareType) error {
	if t.Format == cairn.FormatBlock {
		return fmt.Errorf("type %s: is for volumes, not file shares; create a volume, or use a type such as %s, which fails over: %w", t.Name, cairn.ReplicatedType, cairn.ErrInvalid)
	}
	return fmt.Errorf("type %s: is for file shares, not volumes; create a share, or use a type such as %s, which fails over: %w", t.Name, cairn.MirroredType, cairn.ErrInvalid)
}

// inheritFromSource fills a clone's unset fields from the share that it is cloned from, and returns
// that share. It returns nil if the new share is not a clone.
func (c *Creation) inheritFromSource(v *fsm.View, share *cairn.Share, names Resolver) (origin *cairn.Share, err error) {
	var size int64
	var from string
	switch {
	case c.Source != "":
		snap, err := names.FindSnapshot(v, c.Source)
		if err != nil {
			return nil, err
		}
		origin, size, from, share.Source = v.Share(snap.Share), snap.Size, "snapshot "+snap.Name, snap.ID
	case c.CopyOf != "":
		if origin, err = names.FindShare(v, c.CopyOf); err != nil {
			return nil, err
		}
		size, from, share.CopyOf, share.Source = origin.Size, origin.Name, origin.ID, c.Cut
		if origin.IsVolume() {
			from = origin.Ref().String()
		}
	default:
		return nil, nil
	}
	if share.Size = cmp.Or(share.Size, size); share.Size < size {
		return nil, fmt.Errorf("size %s: is smaller than %s, which has %s: %w", cairn.FormatSize(share.Size), from, cairn.FormatSize(size), cairn.ErrInvalid)
	}
	share.Type, share.Bootable, share.Protocol = cmp.Or(share.Type, origin.Type), origin.Bootable, origin.Protocol
	share.Network = cmp.Or(share.Network, origin.Network)
	return origin, nil
}

// AddNeighbours adds affinity rules to the request. For each share in the near list, the new
// replica must be on the node of that share's active replica. For each share in the far list, it
// must avoid all nodes with a replica of that share.
func (r *Request) AddNeighbours(v *fsm.View, near, far []string, find func(*fsm.View, string) (*cairn.Share, error)) error {
	for i, text := range slices.Concat(near, far) {
		share, err := find(v, text)
		if err != nil {
			return err
		}
		if name := share.Ref().String(); i < len(near) {
			r.Near = append(r.Near, Neighbour{name, []cairn.NodeID{v.Replica(share.Active).Node}})
		} else {
			r.Far = append(r.Far, Neighbour{name, NodesOf(v, share)})
		}
	}
	return nil
}

// NodesOf returns the nodes that have a replica of the share.
func NodesOf(v *fsm.View, share *cairn.Share) (nodes []cairn.NodeID) {
	for r := range v.ReplicasOf(share.ID) {
		nodes = append(nodes, r.Node)
	}
	return nodes
}

// replicaSet chooses the pools for all replicas of one new share.
type replicaSet struct {
	candidates []Candidate
	count      int
	view       *fsm.View
	sources    []Candidate // the pools in which a replica of a synchronous clone needs no transfer
	activeZone string      // the zone that only the active replica must be in, or ""
}

// placeAllReplicas places the active replica, and then each standby on a different node. The source
// pool and affinity constraints apply only to the active replica. It leaves out the standbys for
// which only nodes or pools that are out of service have room.
func (s replicaSet) placeAllReplicas(req Request) (pools []cairn.PoolID, err error) {
	zone := req.Zone
	req.Zone = cmp.Or(zone, s.activeZone)
	for range s.count {
		pool, err := s.placeReplica(req)
		if err != nil && s.canCompleteLater(req, len(pools)) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("replica %d of %d: %w", len(pools)+1, s.count, err)
		}
		if pools = append(pools, pool.ID); len(pools) == 1 {
			s.constrainStandbys(&req, pool.Node)
		}
		req.Pool, req.Zone, req.Needs, req.Driver, req.Near = "", zone, nil, requiredDriver(req.Type, pool), nil
		req.addReplica(s.view.Node(pool.Node))
	}
	return pools, nil
}

// placeCloneInSourcePool places a clone in the pool of its source, so that no data is copied.
func (s replicaSet) placeCloneInSourcePool(req Request, pool cairn.PoolID) ([]cairn.PoolID, error) {
	req.Pool, req.Needs = pool, []cairn.Capability{cairn.CapClone}
	return s.placeAllReplicas(req)
}

// placeStreamedClone chooses the pools for a clone whose data is streamed from the source pool. The
// destination must use the same driver.
func (s replicaSet) placeStreamedClone(req Request, source *cairn.Pool) ([]cairn.PoolID, error) {
	req.Driver, req.Needs = source.Driver, []cairn.Capability{cairn.CapReplicate}
	return s.placeAllReplicas(req)
}

// placeClone places a clone of a snapshot, preferably in a pool that has the snapshot. If it
// chooses another pool, it also returns the replica that sends the snapshot there.
func (s replicaSet) placeClone(req Request, v *fsm.View, snapshot cairn.SnapshotID) ([]cairn.PoolID, cairn.ReplicaID, error) {
	var rejection error
	var sender *cairn.Replica
	if pools := s.placeCloneOfMirrors(req, v.Snapshot(snapshot)); pools != nil {
		return pools, "", nil
	}
	for _, instance := range s.rankInstances(snapshot) {
		replica := v.Replica(instance.Replica)
		if replica == nil || !replica.Corrupt.Healthy() || instance.Have != cairn.Present || instance.Want != cairn.Present {
			continue
		}
		pools, err := s.placeCloneInSourcePool(req, replica.Pool)
		if err == nil {
			return pools, "", nil
		}
		rejection = cmp.Or(rejection, err)
		if node := v.Node(replica.Node); sender == nil && node != nil && node.State == cairn.NodeUp {
			sender = replica
		}
	}
	if sender == nil {
		return nil, "", cmp.Or(rejection, fmt.Errorf("snapshot %s: is not on any pool yet: %w", snapshot, cairn.ErrPrecondition))
	}
	pools, err := s.placeStreamedClone(req, v.Pool(sender.Pool))
	if err != nil {
		return nil, "", err
	}
	return pools, sender.ID, nil
}

// placeShareClone chooses the pools for a clone of a share. The source parameter is the pool of the
// original share's active replica.
func (s replicaSet) placeShareClone(req Request, source *cairn.Pool) ([]cairn.PoolID, error) {
	pools, err := s.placeCloneInSourcePool(req, source.ID)
	if err == nil || !slices.Contains(source.Capabilities, cairn.CapReplicate) {
		return pools, err
	}
	return s.placeStreamedClone(req, source)
}
