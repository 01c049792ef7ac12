package fsm

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
)

// Placement says which pool gets a replica, and under which ID.
type Placement struct {
	ID   cairn.ReplicaID
	Pool cairn.PoolID
}

// CreateShare makes a share with its replicas; the first one is active. Status, Fault, Active and CreatedAt of Share are set here. If a share of that
// name exists with the same specification, also while it is being created, its ID is the answer.
//
// With Adopt it manages an existing object of the pool by that name, under the given Task.
type CreateShare struct {
	Share    cairn.Share
	Replicas []Placement
	Adopt    string
	Task     cairn.TaskID
	// Found is set if that object is an orphan. Adopt is its identifier then, and the replica gets the same.
	Found Found `since:"3"`
}

// UpdateShare renames a share and changes its description and metadata. nil leaves a field as it is.
type UpdateShare struct {
	ID             cairn.ShareID
	Name           *string
	Description    *string
	SetMetadata    map[string]string
	RemoveMetadata []string
	Bootable       *bool `since:"3"` // of a volume
	Protected      *bool `since:"3"`
}

func (*CreateShare) op() Op { return OpCreateShare }
func (c *CreateShare) target() string {
	return string(c.Share.Format) + "/" + string(c.Share.Project) + "/" + c.Share.Name
}

func (*UpdateShare) op() Op           { return OpUpdateShare }
func (c *UpdateShare) target() string { return "share/" + string(c.ID) }

func (c *CreateShare) apply(tx *Tx) (string, error) { return c.create(tx, grants{}) }

// grants is what a command allows beyond the CreateShare that it carries.
type grants struct {
	// fenced: every node that may be asked to take a replica over NFS says whether it can be fenced.
	fenced bool
	// from is the replica whose copy of the source snapshot is sent to another pool; "": it is cloned where it is.
	from cairn.ReplicaID
}

// create makes the share.
func (c *CreateShare) create(tx *Tx, may grants) (string, error) {
	if err := c.check(tx); err != nil {
		return "", err
	}
	if old := tx.ShareByName(c.Share.Project, c.Share.Format, c.Share.Name); old != nil {
		return string(old.ID), c.matches(tx, old)
	}
	if tx.Share(c.Share.ID) != nil {
		return "", cause(cairn.ErrExists, "share %s: that identifier is taken", c.Share.ID)
	}
	if err := c.checkType(tx, may.fenced); err != nil {
		return "", err
	}
	if err := tx.charge(&c.Share, cairn.Limits{Shares: 1}); err != nil {
		return "", err
	}
	row := c.Share
	row.Status, row.Fault, row.Active, row.CreatedAt = "", cairn.Fault{}, c.Replicas[0].ID, tx.meta.At
	if err := c.fixSectorSize(tx, &row); err != nil {
		return "", err
	}
	if err := become(row.Ref(), &row.Status, cairn.StatusCreating); err != nil {
		return "", err
	}
	put(tx, tx.shares, &row)
	for i, where := range c.Replicas {
		role := cairn.RoleStandby
		if i == 0 {
			role = cairn.RoleActive
		}
		if err := c.place(tx, &row, where, role, may.from); err != nil {
			return "", err
		}
	}
	if err := c.Found.list(tx, &row); err != nil {
		return "", err
	}
	pool := tx.Pool(c.Replicas[0].Pool)
	if c.Adopt != "" {
		tx.startTask(&row, &cairn.Task{ID: c.Task, Kind: cairn.TaskManage})
		tx.event("share.managing", row.Project, row.Ref(), row.Name, row.Size, c.Adopt, tx.poolLabel(pool))
	} else {
		tx.event("share.creating", row.Project, row.Ref(), row.Name, row.Size, tx.poolLabel(pool))
	}
	return string(row.ID), nil
}

// check refuses what is wrong whatever shares and pools there are.
func (c *CreateShare) check(tx *Tx) error {
	s := &c.Share
	if err := checkID(cairn.KindShare, s.ID); err != nil {
		return err
	}
	if err := cairn.CheckName("project", string(s.Project)); err != nil {
		return err
	}
	if err := cairn.CheckName("share", s.Name); err != nil {
		return err
	}
	if err := checkText("description", s.Description, maxDescription, true); err != nil {
		return err
	}
	if err := checkMetadata(s.Metadata); err != nil {
		return err
	}
	if err := cairn.CheckSize(s.Size); err != nil {
		return fmt.Errorf("share %s: %w", s.Name, err)
	}
	switch {
	case s.Format != cairn.FormatFiles && s.Format != cairn.FormatBlock:
		return cause(cairn.ErrInvalid, "share %s: format %q: want files or block", s.Name, s.Format)
	case tx.knows(volumesVersion) && s.Protocol.Traits().Format != s.Format:
		return cause(cairn.ErrInvalid, "share %s: protocol %q: is not for format %s", s.Name, s.Protocol, s.Format)
	case !tx.knows(volumesVersion) && (s.Format == cairn.FormatFiles) != (s.Protocol != ""):
		return cause(cairn.ErrInvalid, "share %s: protocol %q: a file share has one and a block share has none", s.Name, s.Protocol)
	case s.Protocol.Traits().Logins && !tx.knows(loginsVersion):
		return cause(cairn.ErrNotSupported, "share %s: protocol %s can be used when every node is upgraded", s.Name, s.Protocol)
	case len(c.Replicas) < 1 || len(c.Replicas) > MaxReplicas:
		return cause(cairn.ErrInvalid, "share %s: %d replicas: want 1 to %d", s.Name, len(c.Replicas), MaxReplicas)
	case c.Adopt != "" && len(c.Replicas) > 1:
		return cause(cairn.ErrNotSupported, "share %s: managing an existing object needs a single replica; add others afterwards", s.Name)
	case s.CopyOf != "" && s.Source == "":
		return cause(cairn.ErrInvalid, "share %s: has no name for the snapshot that it is copied from", s.Name)
	case c.Adopt != "" && s.Source != "":
		return cause(cairn.ErrInvalid, "share %s: cannot come from an existing object and from a snapshot", s.Name)
	}
	if c.Adopt != "" {
		if err := checkID(cairn.KindTask, c.Task); err != nil {
			return err
		}
		if err := checkObjectName(c.Adopt); err != nil {
			return err
		}
	}
	for _, where := range c.Replicas {
		if err := checkID(cairn.KindReplica, where.ID); err != nil {
			return err
		}
	}
	return c.checkFound()
}

// matches accepts a share of the same name if it is what was asked for, so that a repeated create finds its share.
func (c *CreateShare) matches(tx *Tx, old *cairn.Share) error {
	differs := func(field string, has, asked any) error {
		return cause(cairn.ErrExists, "%s: exists with another %s: %v, not %v", old.Ref(), field, has, asked)
	}
	active, copies := tx.Replica(old.Active), 0
	for r := range tx.ReplicasOf(old.ID) {
		if tx.charged(r) { // of what moves, one
			copies++
		}
	}
	switch s := &c.Share; {
	case old.Deleted():
		return cause(cairn.ErrExists, "%s: is being deleted; its name is free afterwards", old.Ref())
	case tx.isFilling(old.ID):
		return cause(cairn.ErrExists, "%s: is %s", old.Ref(), cairn.ShownStatus(old, tx.Task(old.ID)))
	case old.Type != s.Type:
		return differs("type", old.Type, s.Type)
	case old.Size != s.Size:
		return differs("size", cairn.FormatSize(old.Size), cairn.FormatSize(s.Size))
	case old.Protocol != s.Protocol:
		return differs("protocol", old.Protocol, s.Protocol)
	case old.CopyOf != s.CopyOf:
		return differs("source", quoted(old.CopyOf), quoted(s.CopyOf))
	case old.Source != s.Source && s.CopyOf == "":
		return differs("source snapshot", quoted(old.Source), quoted(s.Source))
	case copies != len(c.Replicas):
		return differs("number of replicas", copies, len(c.Replicas))
	case active.Want.Adopt != c.Adopt:
		return differs("managed object", quoted(active.Want.Adopt), quoted(c.Adopt))
	case !maps.Equal(old.Metadata, s.Metadata):
		return cause(cairn.ErrExists, "%s: exists with other metadata", old.Ref())
	}
	return nil
}

func quoted[S ~string](s S) string { return strconv.Quote(string(s)) }

func (c *CreateShare) checkType(tx *Tx, fenced bool) error {
	s, t := &c.Share, tx.OfferedType(c.Share.Type)
	switch {
	case t == nil:
		return missing(cairn.KindType, s.Type)
	case t.Format != s.Format:
		return cause(cairn.ErrInvalid, "share %s: type %s is for format %s, not %s", s.Name, t.Name, t.Format, s.Format)
	case len(c.Replicas) > 1 && !tx.OffersReplicas(t):
		return cause(cairn.ErrNotSupported, "share %s: type %s does not offer replicas", s.Name, t.Name)
	case t.NeedsGate(s.Protocol) && !fenced:
		// The NFS server of a kernel serves on when every process of ours is stopped. See CreateFencedShare.
		return cause(cairn.ErrNotSupported, "share %s: type %s has automatic failover, which is not safe for nfs shares; use a type with failover = manual", s.Name, t.Name)
	case s.Volume() && unpaced(s.Protocol, t):
		return cause(cairn.ErrNotSupported, "share %s: type %s limits operations or bytes per second, which %s cannot enforce; use nbd, or a type with consumer=front-end, which leaves it to the hosts", s.Name, t.Name, s.Protocol)
	case s.Source != "" && !t.Clone:
		return cause(cairn.ErrNotSupported, "share %s: type %s does not offer shares from snapshots", s.Name, t.Name)
	}
	if s.Source == "" {
		return nil
	}
	if s.CopyOf != "" {
		return tx.copyable(s)
	}
	snap := tx.Snapshot(s.Source)
	switch {
	case snap == nil || tx.Share(snap.Share).Bin.At != 0:
		return missing(cairn.KindSnapshot, s.Source)
	case snap.Project != s.Project:
		return cause(cairn.ErrInvalid, "share %s: %s belongs to another project", s.Name, snap.Ref())
	case tx.Share(snap.Share).Format != s.Format:
		return cause(cairn.ErrInvalid, "share %s: %s has another format", s.Name, snap.Ref())
	case snap.Status != cairn.StatusAvailable:
		return cause(cairn.ErrPrecondition, "share %s: %s is %s", s.Name, snap.Ref(), snap.Status)
	case s.Size < snap.Size:
		return cause(cairn.ErrInvalid, "share %s: %s is smaller than %s, which has %s", s.Name, cairn.FormatSize(s.Size), snap.Ref(), cairn.FormatSize(snap.Size))
	}
	return nil
}

// place puts a replica where the command says. Only the active one comes from a snapshot or an existing object; the others
// are fed by it.
func (c *CreateShare) place(tx *Tx, s *cairn.Share, where Placement, role cairn.Role, from cairn.ReplicaID) error {
	want := cairn.ReplicaWant{Presence: cairn.Present, Size: s.Size}
	if role == cairn.RoleStandby {
		return tx.placeReplica(s, where, &cairn.Replica{Role: role, State: cairn.ReplicaOutOfSync, Epoch: 1, Want: want}, nil)
	}
	want.Source, want.Adopt = s.Source, c.Adopt
	switch {
	case s.CopyOf != "":
		var err error
		if want.SourceReplica, err = tx.cutFor(s, where.Pool); err != nil {
			return err
		}
	case s.Source != "":
		if from == "" {
			origin := tx.instanceIn(s.Source, where.Pool)
			if origin == nil {
				return cause(cairn.ErrPrecondition, "share %s: snapshot %s is not in pool %s", s.Name, s.Source, where.Pool)
			}
			from = origin.Replica
		} else if err := tx.sends(s, from, where.Pool); err != nil {
			return err
		}
		want.SourceReplica = from
	}
	row := &cairn.Replica{Role: role, State: cairn.ReplicaActive, Epoch: 1 + c.Found.Epoch, Want: want}
	if c.found() {
		// Its node then treats the object as one from an older image, of when the replica may have been a standby: see actors/replica/lead.go.
		row.Have.Epoch = row.Epoch
	}
	return tx.placeReplica(s, where, row, nil)
}

// placeReplica makes the row of a new replica after checking that it may go where the placement says, and takes capacity and
// quota for it. One that is to be there instead of another one may be on its node, and takes no quota of its own.
func (tx *Tx) placeReplica(s *cairn.Share, where Placement, row, instead *cairn.Replica) error {
	pool := tx.Pool(where.Pool)
	if pool == nil {
		return missing(cairn.KindPool, where.Pool)
	}
	if err := tx.fits(s, row, pool); err != nil {
		return err
	}
	if tx.Replica(where.ID) != nil {
		return cause(cairn.ErrExists, "replica %s: that identifier is taken", where.ID)
	}
	for other := range tx.ReplicasOf(s.ID) {
		if other.Node == pool.Node && (instead == nil || other.ID != instead.ID) {
			return cause(cairn.ErrPrecondition, "share %s: already has a replica on node %s; a second one there adds no protection", s.Name, tx.Node(pool.Node).Name)
		}
	}
	if instead == nil {
		if err := tx.charge(s, cairn.Limits{Bytes: row.Want.Size}); err != nil {
			return err
		}
	}
	if err := tx.promise(pool, row.Want.Size); err != nil {
		return err
	}
	row.ID, row.Share, row.Node, row.Pool, row.Generation, row.CreatedAt = where.ID, s.ID, pool.Node, pool.ID, 1, tx.meta.At
	row.Have.Presence = cairn.Absent
	put(tx, tx.replicas, row)
	return nil
}

// fits checks what the pool and its node must be, apart from space.
func (tx *Tx) fits(s *cairn.Share, row *cairn.Replica, pool *cairn.Pool) error {
	t, standby := tx.Type(s.Type), row.Role == cairn.RoleStandby
	fit := Fit{Type: t, Protocol: s.Protocol, Replicated: standby}
	if row.Want.Adopt != "" {
		fit.Needs = []cairn.Capability{cairn.CapAdopt}
	}
	if standby {
		active := tx.Pool(tx.Replica(s.Active).Pool)
		if move := tx.Move(s.ID); !move.Running() || move.Target != pool.ID { // which has been judged
			fit.Driver = active.Driver
		}
		if t.Replication == cairn.ReplicationNone && !slices.Contains(active.Capabilities, cairn.CapReplicate) { // the type does not make sure of it
			return cause(cairn.ErrNotSupported, "pool %s: has the active replica, and does not support %s", tx.poolLabel(active), cairn.CapReplicate)
		}
	}
	misfit := fit.check(tx.Node(pool.Node), pool, tx.knows)
	switch {
	case misfit == nil:
		return nil
	case misfit.Never:
		return cause(cairn.ErrNotSupported, "pool %s: %s", tx.poolLabel(pool), misfit.Reason)
	}
	return cause(cairn.ErrPrecondition, "pool %s: %s", tx.poolLabel(pool), misfit.Reason)
}

// instanceIn returns the copy of a snapshot that lies in the pool, or nil.
func (tx *Tx) instanceIn(snapshot cairn.SnapshotID, pool cairn.PoolID) *cairn.SnapshotInstance {
	for i := range tx.InstancesOf(snapshot) {
		if tx.Replica(i.Replica).Pool == pool && i.Have == cairn.Present {
			return i
		}
	}
	return nil
}

func (c *UpdateShare) apply(tx *Tx) (string, error) {
	old := tx.Share(c.ID)
	switch {
	case old == nil:
		return "", missing(cairn.KindShare, c.ID)
	case old.Deleted():
		return "", cause(cairn.ErrPrecondition, "%s: is being deleted", old.Ref())
	case tx.isFilling(old.ID):
		return "", tx.busy(old, tx.Task(old.ID))
	}
	row := *old
	if c.Name != nil && *c.Name != old.Name {
		if err := cairn.CheckName("share", *c.Name); err != nil {
			return "", err
		}
		if other := tx.ShareByName(old.Project, old.Format, *c.Name); other != nil {
			return "", cause(cairn.ErrExists, "%s: cannot be renamed: %s exists in project %s", old.Ref(), other.Ref(), old.Project)
		}
		row.Name = *c.Name
		tx.event("share.renamed", row.Project, row.Ref(), old.Name, row.Name)
	}
	if c.Description != nil {
		if err := checkText("description", *c.Description, maxDescription, true); err != nil {
			return "", err
		}
		row.Description = *c.Description
	}
	if c.Bootable != nil {
		if !row.Volume() {
			return "", cause(cairn.ErrInvalid, "%s: bootable is only for volumes", old.Ref())
		}
		row.Bootable = *c.Bootable
	}
	if c.Protected != nil {
		row.Protected = *c.Protected
	}
	if len(c.SetMetadata)+len(c.RemoveMetadata) > 0 {
		row.Metadata = changedMetadata(old.Metadata, c.SetMetadata, c.RemoveMetadata)
		if err := checkMetadata(row.Metadata); err != nil {
			return "", err
		}
	}
	put(tx, tx.shares, &row)
	if row.Protocol.Traits().Squashes && !maps.Equal(row.Metadata, old.Metadata) {
		tx.wake(row.ID)
	}
	return string(c.ID), nil
}
