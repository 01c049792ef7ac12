package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
)

func createOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskCreate,
		Runner:    RunByReplicas,
		Steps:     []string{"creating"},
		Activity:  "creating",
		Outcome:   "available",
		requests:  []Command{&CreateShare{}, &CreateFencedShare{}, &CreateShares{}},
		succeeds:  "the share is available",
		noReturn:  "none",
		effect:    ignoresLocks,
		lock:      &lock{allows: changesRules | deletesShare | replacesData | changesSettings, check: (*View).checkNotCreating},
		progress:  (*View).creationProgress,
		describe:  (*View).describeCreation,
		waitsFor:  (*View).waitsForServingReplicas,
		permanent: permanentFaults{faultsThatNeedUser(), "is blocked"},
		abort:     (*Tx).endTask,
		cancel:    cancelByRequest("yes; the share is deleted", (*View).undoCreation),
		failover:  failoverReaction{text: "continues on a mirror or in another pool, or is blocked if the request allows no other node"},
	}
}

func (v *View) creationProgress(_ *cairn.Task, s *cairn.Share) derivedTaskState {
	return v.shareProgress(s).succeedIf(s.Status == cairn.StatusAvailable)
}

func (v *View) describeCreation(t *cairn.Task) {
	s := v.Share(t.Share)
	t.Blocked = s.Status == cairn.StatusCreating && OperationOf(t.Kind).IsPermanent(s.Fault.Code)
	if node, why := v.findDownNodeOfCreation(s); node != "" {
		v.blockOnNode(t, node, why)
	}
}

// Placement specifies the ID and pool of a new replica.
type Placement struct {
	ID   cairn.ReplicaID
	Pool cairn.PoolID
}

// CreateShare creates a share with its replicas, of which the first is active. It sets Status,
// Fault, Active and CreatedAt of Share. If a share with the same name and specification exists or
// is being created, the command returns its ID.
//
// With Adopt, it instead manages the pool's existing object of that name, and Task is the ID of the
// manage task.
type CreateShare struct {
	Share    cairn.Share
	Replicas []Placement
	Adopt    string
	Task     cairn.TaskID
	// Found is set if the adopted object is an orphan. Adopt is then the orphan's identifier, which
	// the replica keeps.
	Found Found `since:"3"`
	// Group is the group that the share joins, or "".
	Group cairn.GroupID `since:"8"`
	// AnyType allows a type that is private to other projects.
	AnyType bool `since:"8"`
	// Reimage, if set, starts a reimage of the new volume, which is then never available and empty.
	Reimage Lease `since:"9"`
	// Key is a new key. It is used if the type is encrypted and the share starts without data.
	Key *cairn.VolumeKey `json:",omitempty" since:"11"`
}

func (*CreateShare) opCode() Op { return OpCreateShare }
func (c *CreateShare) idempotencyTarget() string {
	return string(c.Share.Format) + "/" + string(c.Share.Project) + "/" + c.Share.Name
}

func (c *CreateShare) apply(tx *Tx) (string, error) { return c.createShare(tx, createOptions{}) }

// createOptions holds the options of a command that wraps a CreateShare.
type createOptions struct {
	// fenced is set for CreateFencedShare, which requires nodes that report whether they can fence
	// NFS clients.
	fenced bool
	// from is the replica that sends the source snapshot to another pool. If it is "", the snapshot
	// is cloned in its own pool.
	from cairn.ReplicaID
}

// createShare validates the command, writes the rows of the share and its replicas, and returns the
// share's ID.
func (c *CreateShare) createShare(tx *Tx, opts createOptions) (string, error) {
	if err := c.validate(tx); err != nil {
		return "", err
	}
	if old := tx.ShareByName(c.Share.Project, c.Share.Format, c.Share.Name); old != nil {
		return string(old.ID), c.checkMatchesExisting(tx, old)
	}
	if tx.Share(c.Share.ID) != nil {
		return "", wrapf(cairn.ErrExists, "%s %s: that identifier is taken", c.Share.Ref().Kind, c.Share.ID)
	}
	if c.Adopt != "" {
		if err := tx.checkIDUnused(cairn.KindShare, string(c.Share.ID)); err != nil {
			return "", err
		}
	}
	if err := c.checkType(tx, opts.fenced); err != nil {
		return "", err
	}
	if err := tx.checkShareNetwork(&c.Share); err != nil {
		return "", err
	}
	row := c.Share
	row.Creator = tx.meta.Creator
	if err := tx.setVolumeLayout(&row, c.Adopt != ""); err != nil {
		return "", err
	}
	if err := c.setKey(tx, &row); err != nil {
		return "", err
	}
	if err := tx.chargeQuota(&row, cairn.Limits{Shares: 1}); err != nil {
		return "", err
	}
	if err := c.setDesiredReplicas(tx, &row); err != nil {
		return "", err
	}
	row.Status, row.Fault, row.Active, row.CreatedAt = "", cairn.Fault{}, c.Replicas[0].ID, tx.meta.At
	row.Orphans = nil
	if err := c.setSectorSize(tx, &row); err != nil {
		return "", err
	}
	if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusCreating); err != nil {
		return "", err
	}
	putRow(tx, tx.shares, &row)
	if err := c.createMirrorSet(tx, &row); err != nil {
		return "", err
	}
	for i, placement := range c.Replicas {
		role := cairn.RoleStandby
		if i == 0 {
			role = cairn.RoleActive
		}
		if err := c.createReplica(tx, &row, placement, role, opts.from); err != nil {
			return "", err
		}
	}
	if row.Network != "" {
		if err := tx.assignNewShare(row); err != nil {
			return "", err
		}
	}
	if err := c.Found.recordSnapshots(tx, &row); err != nil {
		return "", err
	}
	pool := tx.Pool(c.Replicas[0].Pool)
	if c.Adopt != "" {
		tx.forgetOrphans(pool.ID, c.Replicas[0].ID)
		tx.startTask(&row, &cairn.Task{ID: c.Task, Kind: cairn.TaskManage})
		tx.emitEvent("share.managing", row.Project, row.Ref(), row.Name, row.Size, c.Adopt, tx.poolLabel(pool))
	} else {
		tx.emitEvent("share.creating", row.Project, row.Ref(), row.Name, row.Size, tx.poolLabel(pool))
	}
	if c.Group == "" {
		return string(row.ID), c.startReimage(tx)
	}
	group := tx.Group(c.Group)
	if group == nil {
		return "", notFoundError(cairn.KindGroup, c.Group)
	}
	if err := tx.addSharesToGroup(group, []cairn.ShareID{row.ID}); err != nil {
		return "", err
	}
	return string(row.ID), c.startReimage(tx)
}

// validate checks the fields of the command that do not depend on existing shares or pools.
func (c *CreateShare) validate(tx *Tx) error {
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
	if err := tx.checkDetails(s.DisplayName, s.Description, s.Metadata, s.Annotations); err != nil {
		return err
	}
	if err := cairn.CheckSize(s.Size); err != nil {
		return fmt.Errorf("%s %s: %w", s.Ref().Kind, s.Name, err)
	}
	switch {
	case s.Format != cairn.FormatFiles && s.Format != cairn.FormatBlock:
		return wrapf(cairn.ErrInvalid, "%s %s: format %q: want files or block", s.Ref().Kind, s.Name, s.Format)
	case tx.hasVersion(volumesVersion) && s.Protocol.Traits().Format != s.Format:
		return wrapf(cairn.ErrInvalid, "%s %s: protocol %q: is not for format %s", s.Ref().Kind, s.Name, s.Protocol, s.Format)
	case !tx.hasVersion(volumesVersion) && (s.Format == cairn.FormatFiles) != (s.Protocol != ""):
		return wrapf(cairn.ErrInvalid, "%s %s: protocol %q: a file share has one and a block share has none", s.Ref().Kind, s.Name, s.Protocol)
	case !tx.acceptsProtocol(s.Protocol):
		return wrapf(cairn.ErrNotSupported, "%s %s: protocol %s can be used when every node is upgraded", s.Ref().Kind, s.Name, s.Protocol)
	case len(c.Replicas) < 1 || len(c.Replicas) > MaxReplicas:
		return wrapf(cairn.ErrInvalid, "%s %s: %d replicas: want 1 to %d", s.Ref().Kind, s.Name, len(c.Replicas), MaxReplicas)
	case c.Adopt != "" && len(c.Replicas) > 1:
		return wrapf(cairn.ErrNotSupported, "%s %s: managing an existing object needs a single replica; add others afterwards", s.Ref().Kind, s.Name)
	case s.CopyOf != "" && s.Source == "":
		return wrapf(cairn.ErrInvalid, "%s %s: a copy needs an ID for its temporary snapshot", s.Ref().Kind, s.Name)
	case c.Adopt != "" && s.Source != "":
		return wrapf(cairn.ErrInvalid, "%s %s: cannot come from an existing object and from a snapshot", s.Ref().Kind, s.Name)
	}
	if c.Adopt != "" {
		if err := checkID(cairn.KindTask, c.Task); err != nil {
			return err
		}
		if err := checkObjectName(c.Adopt); err != nil {
			return err
		}
	}
	for _, placement := range c.Replicas {
		if err := checkID(cairn.KindReplica, placement.ID); err != nil {
			return err
		}
	}
	return c.checkOrphanAdoption(tx)
}

// checkMatchesExisting returns an error unless the existing share of the same name matches the
// request. This makes creation idempotent.
func (c *CreateShare) checkMatchesExisting(tx *Tx, old *cairn.Share) error {
	mismatchError := func(field string, has, requested any) error {
		return wrapf(cairn.ErrExists, "%s: exists with another %s: %v, not %v", old.Ref(), field, has, requested)
	}
	active := tx.Replica(old.Active)
	replicas, _ := tx.chargedReplicas(old)
	switch s := &c.Share; {
	case old.Deleted():
		return wrapf(cairn.ErrExists, "%s: is being deleted; its name is free afterwards", old.Ref())
	case tx.checkEffect(old, changesSettings) != nil:
		return wrapf(cairn.ErrExists, "%s: is %s", old.Ref(), cairn.DisplayStatus(old, tx.Task(old.ID)))
	case old.Type != s.Type:
		return mismatchError("type", old.Type, s.Type)
	case old.Size != s.Size:
		return mismatchError("size", cairn.FormatSize(old.Size), cairn.FormatSize(s.Size))
	case old.Protocol != s.Protocol:
		return mismatchError("protocol", old.Protocol, s.Protocol)
	case old.CopyOf != s.CopyOf:
		return mismatchError("source", quoted(old.CopyOf), quoted(s.CopyOf))
	case old.Source != s.Source && s.CopyOf == "":
		return mismatchError("source snapshot", quoted(old.Source), quoted(s.Source))
	case int(replicas) != c.desiredReplicas():
		return mismatchError("number of replicas", replicas, c.desiredReplicas())
	case active.Want.Adopt != c.Adopt:
		return mismatchError("managed object", quoted(active.Want.Adopt), quoted(c.Adopt))
	case c.Group != "" && old.Group != c.Group:
		return mismatchError("group", quoted(old.Group), quoted(c.Group))
	case old.Network != s.Network:
		return mismatchError("share network", quoted(old.Network), quoted(s.Network))
	case !maps.Equal(old.Metadata, s.Metadata):
		return wrapf(cairn.ErrExists, "%s: exists with other metadata", old.Ref())
	case s.Public && !old.Public:
		return wrapf(cairn.ErrExists, "%s: exists and is not public", old.Ref())
	case s.DisplayName != nil && (old.DisplayName == nil || *old.DisplayName != *s.DisplayName):
		return wrapf(cairn.ErrExists, "%s: exists with another display name", old.Ref())
	}
	return nil
}

func quoted[S ~string](s S) string { return strconv.Quote(string(s)) }

func (c *CreateShare) checkType(tx *Tx, fenced bool) error {
	if err := tx.ensureBuiltInType(c.Share.Type); err != nil {
		return err
	}
	s, t := &c.Share, tx.OfferedType(c.Share.Type)
	switch {
	case t == nil || !c.AnyType && !t.IsOfferedTo(s.Project):
		return notFoundError(cairn.KindType, s.Type)
	case t.Format != s.Format:
		return wrapf(cairn.ErrInvalid, "%s %s: type %s is for format %s, not %s", s.Ref().Kind, s.Name, t.Name, t.Format, s.Format)
	case len(c.Replicas) > 1 && !tx.OffersReplicas(t):
		return wrapf(cairn.ErrNotSupported, "%s %s: type %s does not offer replicas", s.Ref().Kind, s.Name, t.Name)
	case t.NeedsNetworkFence(s.Protocol) && !fenced:
		// Automatic failover needs a network fence, because a kernel NFS server keeps serving even
		// if all Cairn processes are stopped. See CreateFencedShare.
		return wrapf(cairn.ErrNotSupported, "%s %s: type %s has automatic failover, which is not safe for nfs shares; use a type with failover = manual", s.Ref().Kind, s.Name, t.Name)
	case s.IsVolume() && tx.hasUnenforceableRateLimit(s.Protocol, t):
		return wrapf(cairn.ErrNotSupported, "%s %s: type %s limits operations or bytes per second, which %s cannot enforce; use nbd, or a type with consumer=front-end, which leaves it to the hosts",
			s.Ref().Kind, s.Name, t.Name, s.Protocol)
	case s.Source != "" && !t.Clone:
		return wrapf(cairn.ErrNotSupported, "%s %s: type %s does not offer %[1]ss from snapshots", s.Ref().Kind, s.Name, t.Name)
	}
	if err := cmp.Or(CheckProtocolServesType(s, t), tx.checkRateLimit(s, t), tx.checkLimitHasOwnServer(s, t, fenced, false)); err != nil || s.Source == "" {
		return err
	}
	if s.CopyOf != "" {
		return tx.checkCopySource(s)
	}
	snap := tx.Snapshot(s.Source)
	isImage := snap != nil && s.IsFromCachedImage && tx.Share(snap.Share).IsCachedImage
	switch {
	case snap == nil || tx.Share(snap.Share).Bin.At != 0 && !isImage:
		return notFoundError(cairn.KindSnapshot, s.Source)
	case snap.Project != s.Project && !isImage:
		return wrapf(cairn.ErrInvalid, "%s %s: %s belongs to another project", s.Ref().Kind, s.Name, snap.Ref())
	case tx.Share(snap.Share).Format != s.Format:
		return wrapf(cairn.ErrInvalid, "%s %s: %s has another format", s.Ref().Kind, s.Name, snap.Ref())
	case snap.Status != cairn.StatusAvailable:
		return wrapf(cairn.ErrPrecondition, "%s %s: %s is %s", s.Ref().Kind, s.Name, snap.Ref(), snap.Status)
	case s.Size < snap.Size:
		return wrapf(cairn.ErrInvalid, "%s %s: %s is smaller than %s, which has %s", s.Ref().Kind, s.Name, cairn.FormatSize(s.Size), snap.Ref(), cairn.FormatSize(snap.Size))
	}
	return nil
}

// createReplica creates one replica of a new share at the given placement. Only the active replica
// comes from a snapshot or an existing object; standbys receive their data from it.
func (c *CreateShare) createReplica(tx *Tx, s *cairn.Share, placement Placement, role cairn.Role, from cairn.ReplicaID) error {
	want := cairn.ReplicaWant{Presence: cairn.Present, Size: s.Size}
	if role == cairn.RoleStandby {
		return tx.placeReplica(s, placement, &cairn.Replica{Role: role, State: cairn.ReplicaOutOfSync, Epoch: 1, Want: want}, nil)
	}
	want.Source, want.Adopt = s.Source, c.Adopt
	switch {
	case s.CopyOf != "":
		var err error
		if want.SourceReplica, err = tx.requestSnapshotForShareCopy(s, placement.Pool); err != nil {
			return err
		}
	case s.Source != "":
		if from == "" {
			origin := tx.instanceInPool(s.Source, placement.Pool)
			if origin == nil {
				return wrapf(cairn.ErrPrecondition, "%s %s: snapshot %s is not in pool %s", s.Ref().Kind, s.Name, s.Source, placement.Pool)
			}
			from = origin.Replica
		} else if err := tx.checkCanSendSnapshot(s, from, placement.Pool); err != nil {
			return err
		}
		want.SourceReplica = from
	}
	row := &cairn.Replica{Role: role, State: cairn.ReplicaActive, Epoch: 1 + c.Found.Epoch, Want: want}
	if c.adoptsOrphan() {
		// Record the epoch as already observed, because an orphan may hold the data of a former
		// standby. The node then treats the orphan like a replica that was restored from an older
		// disk image.
		row.Have.Epoch = row.Epoch
	}
	return tx.placeReplica(s, placement, row, nil)
}

// placeReplica validates the placement, reserves capacity and quota, and writes the row of a new
// replica. A replica that replaces another one in a move may share its node, and takes no
// additional quota.
func (tx *Tx) placeReplica(s *cairn.Share, placement Placement, row, replaces *cairn.Replica) error {
	pool := tx.Pool(placement.Pool)
	if pool == nil {
		return notFoundError(cairn.KindPool, placement.Pool)
	}
	if err := tx.checkPoolFits(s, row, pool); err != nil {
		return err
	}
	if tx.Replica(placement.ID) != nil {
		return wrapf(cairn.ErrExists, "replica %s: that identifier is taken", placement.ID)
	}
	for other := range tx.ReplicasOf(s.ID) {
		if other.Node == pool.Node && (replaces == nil || other.ID != replaces.ID) {
			return wrapf(cairn.ErrPrecondition, "%s %s: already has a replica on node %s; a second one there adds no protection", s.Ref().Kind, s.Name, tx.Node(pool.Node).Name)
		}
	}
	if replaces == nil && s.DesiredReplicas == 0 {
		if err := tx.chargeQuota(s, cairn.Limits{Bytes: row.Want.Size}); err != nil {
			return err
		}
	}
	if err := tx.reserveCapacity(pool, s.Project, row.Want.Size); err != nil {
		return err
	}
	row.ID, row.Share, row.Node, row.Pool, row.Generation, row.CreatedAt = placement.ID, s.ID, pool.Node, pool.ID, 1, tx.meta.At
	row.Have.Presence = cairn.Absent
	tx.markForRecount(s.ID)
	putRow(tx, tx.replicas, row)
	return nil
}

// checkPoolFits returns an error unless the pool and its node meet the replica's requirements,
// apart from space.
func (tx *Tx) checkPoolFits(s *cairn.Share, row *cairn.Replica, pool *cairn.Pool) error {
	fit, standby := tx.FitOf(s), row.Role == cairn.RoleStandby
	fit.Replicated = standby
	if row.Want.Adopt != "" {
		fit.Needs = []cairn.Capability{cairn.CapAdopt}
	}
	if standby {
		active := tx.Pool(tx.Replica(s.Active).Pool)
		// Require the active replica's driver, except for the target of a move, whose driver
		// checkCanMove has already checked. Mirrors use no driver's streams.
		if move := tx.Move(s.ID); (!move.Running() || move.Target != pool.ID) && tx.MirrorSet(s.ID) == nil {
			fit.Driver = active.Driver
		}
		// Check that the active replica's pool can replicate: a type without replication does not
		// guarantee it.
		if fit.Type.Replication == cairn.ReplicationNone && !slices.Contains(active.Capabilities, cairn.CapReplicate) {
			return wrapf(cairn.ErrNotSupported, "pool %s: has the active replica, and does not support %s", tx.poolLabel(active), cairn.CapReplicate)
		}
	}
	misfit := fit.firstViolatedRule(tx.Node(pool.Node), pool, tx.hasVersion)
	switch {
	case misfit == nil:
		return nil
	case misfit.Never:
		return wrapf(cairn.ErrNotSupported, "pool %s: %s", tx.poolLabel(pool), misfit.Reason)
	}
	return wrapf(cairn.ErrPrecondition, "pool %s: %s", tx.poolLabel(pool), misfit.Reason)
}

// instanceInPool returns the instance of a snapshot that is present in the pool, or nil.
func (tx *Tx) instanceInPool(snapshot cairn.SnapshotID, pool cairn.PoolID) *cairn.SnapshotInstance {
	for i := range tx.InstancesOf(snapshot) {
		if tx.Replica(i.Replica).Pool == pool && i.Have == cairn.Present {
			return i
		}
	}
	return nil
}

// finishShareCreation makes a new share available once its active replica is present and healthy,
// and ends its manage task, if any.
func (r *report) finishShareCreation() error {
	if r.share.Status != cairn.StatusCreating || r.share.Active != r.replica.ID || !r.isReplicaPresentAndHealthy() || r.IsRestoreIncomplete(r.share.ID) || r.isCreatedByImport(r.share.ID) {
		return nil
	}
	// The first export creates the file system of a share on a volume.
	if r.lacksCopies(r.share.ID) || r.share.IsOnVolume && len(r.replica.Have.Locations) == 0 && (!r.IsStranded(&r.share) || !r.isRestoredOnFileServer(&r.share)) {
		return nil
	}
	if err := transitionStatus(r.share.Ref(), &r.share.Status, cairn.StatusAvailable); err != nil {
		return err
	}
	r.deleteTemporaryCopySnapshot(&r.share)
	if task := r.Task(r.share.ID); task.Running() && task.Kind == cairn.TaskManage {
		r.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
		r.emitEvent("share.managed", r.share.Project, r.share.Ref(), r.share.Name, r.replica.Want.Adopt)
		return nil
	}
	r.emitEvent("share.created", r.share.Project, r.share.Ref(), r.share.Name)
	return nil
}

// taskForShareCreation returns the task that waits for a share's creation. A create request gets
// such a task even if a share of that name already existed.
func (tx *Tx) taskForShareCreation(id cairn.ShareID) taskSpec {
	switch task := tx.Task(id); {
	case task.Running() && task.Kind == cairn.TaskManage && task.Parent == "":
		return taskSpec{Task: *task}
	case tx.Share(id).Source != "":
		return tx.newShareTaskSpec(cairn.TaskClone, id, "")
	}
	return tx.newShareTaskSpec(cairn.TaskCreate, id, "")
}

// undoCreation returns nil if the share may have data. A repeated request can wait for a share that
// another task fills or adopts.
func (v *View) undoCreation(t *cairn.Task) Command {
	if v.Task(t.Share).Running() {
		return nil
	}
	return &DeleteShare{ID: t.Share, LeaveGroup: true}
}

func (*View) checkNotCreating(s *cairn.Share) error {
	if s.Status == cairn.StatusCreating {
		return wrapf(cairn.ErrPrecondition, "%s: is %s, not available", s.Ref(), s.Status)
	}
	return nil
}

func (*CreateShare) task(tx *Tx, id string) taskSpec {
	return tx.taskForShareCreation(cairn.ShareID(id))
}

func (*CreateFencedShare) task(tx *Tx, id string) taskSpec {
	return tx.taskForShareCreation(cairn.ShareID(id))
}

func (c *CreateShares) task(tx *Tx, _ string) (t taskSpec) {
	t.Kind, t.Project, t.Subject = cairn.TaskCreate, c.Shares[0].Create.Create.Share.Project, c.idempotencyTarget()
	for i := range c.Shares {
		s := &c.Shares[i].Create.Create.Share
		t.subtasks = append(t.subtasks, tx.taskForShareCreation(tx.ShareByName(s.Project, s.Format, s.Name).ID))
	}
	return t
}
