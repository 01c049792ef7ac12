package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// retypeOperation describes a retype in place. One that needs another pool is a move.
func retypeOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskRetype,
		Runner:    RunByReplicas,
		Steps:     []string{cairn.StepVerifying, "converting", stepEncrypting, string(MoveCopies), string(MoveHeld), string(MovePromotes), string(MoveRemoves)},
		Activity:  "changing its type",
		requests:  []Command{&RetypeShare{}, &CutOver{}},
		succeeds:  "the share has the type, and a converted volume has its mirrors or is encrypted",
		noReturn:  "the request, the end of its scrub or of its move, or its first encrypted write",
		effect:    relocates,
		lock:      noLock(),
		progress:  (*View).deriveRetypeTaskState,
		receiver:  targetReplica,
		waitsFor:  (*View).waitsForConversion,
		permanent: permanentFaults{text: "retries, but fails with its move, if its scrub leaves damage, or if an encryption cannot start"},
		postponed: (*View).postponedRetype,
		abort:     (*Tx).abortRetype,
		cancel:    cancellation{"yes, while it is verifying or moving", (*Tx).stopRetype},
		failover:  continuesAfterFailover(),
	}
}

func (v *View) waitsForConversion(t *cairn.Task) string {
	if !v.Share(t.Share).Fault.Healthy() {
		return v.waitsForActiveReplica(t)
	}
	if v.hasPostponedRetype(t.Share) {
		return v.nameVerification(v.Share(t.Share))
	}
	return v.waitsForReplicas(t, func(r *cairn.Replica) bool { return v.MirrorSet(t.Share) != nil && r.State == cairn.ReplicaOutOfSync })
}

// RetypeShare changes the type of a share. Without Task it does so in place. With Task it moves the
// share's only replica to a pool that fits the new type. The new replica is created with the new
// type, and the share gets that type once the old replica is removed.
type RetypeShare struct {
	Share cairn.ShareID
	Type  string
	Task  cairn.TaskID
	To    Placement
	Held  bool
	// AnyType allows a type that is private to other projects.
	AnyType bool `since:"8"`
	// Mirrors are added if the type replicates synchronously. It is a pointer so that the command
	// stays comparable, as it was released.
	Mirrors *[]Placement `since:"8"`
	// DesiredReplicas raises the share's number when it gets the type. It never lowers it.
	DesiredReplicas int64 `since:"9"`
	// IsConversion makes Task a conversion into the replica To, instead of a move.
	IsConversion bool `since:"9"`
	// VerifiesFirst postpones the end of synchronous replication until a scrub has ended.
	VerifiesFirst bool `since:"11"`
	// Key is a new key. It is used if the type is encrypted and the share is not.
	Key *cairn.VolumeKey `json:",omitempty" since:"11"`
	// Base is the ID for the snapshot that an encryption in place needs.
	Base cairn.SnapshotID `json:",omitempty" since:"11"`
}

func (*RetypeShare) opCode() Op                  { return OpRetypeShare }
func (c *RetypeShare) idempotencyTarget() string { return "share/" + string(c.Share) + "/type" }

func (c *RetypeShare) apply(tx *Tx) (string, error) {
	if s, t := tx.Share(c.Share), tx.OfferedType(c.Type); s != nil && t != nil && (c.AnyType || t.IsOfferedTo(s.Project)) {
		if err := tx.checkWritableTypeChange(s, t); err != nil {
			return "", err
		}
	}
	if s := tx.Share(c.Share); s != nil && c.VerifiesFirst && tx.dropsChecksums(s, tx.FindTypeForCreation(c.Type)) {
		return string(c.Share), c.postponeUntilScrubbed(tx, s)
	}
	tx.cancelPostponedRetype(c.Share)
	if s := tx.Share(c.Share); s != nil && tx.EncryptsInPlace(s, tx.OfferedType(c.Type)) {
		return string(c.Share), c.requestEncryption(tx, s)
	}
	return c.applyNow(tx)
}

func (c *RetypeShare) applyNow(tx *Tx) (string, error) {
	kind := cairn.TaskRetype
	if s := tx.Share(c.Share); s != nil && s.Type == c.Type && (tx.Move(c.Share).Running() || tx.EncryptionOf(s.ID).IsPending()) {
		// The share already has the requested type, so a running move need not block the request.
		// Check the locks as for TaskTransfer, a kind that may run during a move.
		kind = cairn.TaskTransfer
	}
	share, err := tx.shareIfTaskCanStart(c.Share, kind)
	if err != nil {
		return "", err
	}
	if err := tx.ensureBuiltInType(c.Type); err != nil {
		return "", err
	}
	t := tx.OfferedType(c.Type)
	switch {
	case t == nil || t.Name != share.Type && !c.AnyType && !t.IsOfferedTo(share.Project):
		return "", notFoundError(cairn.KindType, c.Type)
	case t.Name == share.Type:
		return string(c.Share), nil
	case c.IsConversion:
		return string(c.Share), c.startConversion(tx, share, t)
	}
	check := tx.checkTypeFeatures
	if c.Task != "" {
		check = tx.checkTypeCompatible
	}
	if err := check(share, t); err != nil {
		return "", err
	}
	var pools []cairn.PoolID
	for _, r := range tx.ReplicasAfterRetype(share, t) {
		pools = append(pools, r.Pool)
	}
	if c.Task != "" {
		if len(pools) > 1 {
			return "", wrapf(cairn.ErrPrecondition, "%s: has %d replicas and would have to move to get another type, which needs a single one; remove the standbys first, and add them again afterwards", share.Ref(), len(pools))
		}
		pools = []cairn.PoolID{c.To.Pool}
	} else if why := tx.ImmutableSpecChangeReason(share, t); why != "" {
		return "", wrapf(cairn.ErrPrecondition, "%s: cannot get type %s in its pool: %s", share.Ref(), t.Name, why)
	}
	fit := Fit{Type: tx.EffectiveType(share, t), Protocol: share.Protocol, Replicated: len(pools) > 1 || c.Task != ""}
	for _, id := range pools {
		pool := tx.Pool(id)
		if pool == nil {
			return "", notFoundError(cairn.KindPool, id)
		}
		if misfit := fit.firstViolatedRule(tx.Node(pool.Node), pool, tx.hasVersion); misfit != nil && misfit.Never {
			return "", wrapf(cairn.ErrPrecondition, "%s: cannot get type %s in pool %s: %s", share.Ref(), t.Name, tx.poolLabel(pool), misfit.Reason)
		}
	}
	if c.Task != "" {
		return string(c.Share), c.startMove(tx, share, t)
	}
	if err := tx.setTypeAndReplicas(share, t, c.DesiredReplicas); err != nil {
		return "", err
	}
	return string(c.Share), c.convertReplication(tx, tx.Share(c.Share), tx.EffectiveType(share, t))
}

func (c *RetypeShare) startMove(tx *Tx, share *cairn.Share, t *cairn.ShareType) error {
	// The replicas are charged after the move, which should not start if that would fail.
	if err := tx.tryAndUndo(func() error { return tx.setTypeAndReplicas(share, t, c.DesiredReplicas) }); err != nil {
		return err
	}
	if _, err := (&MoveShare{Share: c.Share, Task: c.Task, From: share.Active, To: c.To, Held: c.Held}).apply(tx); err != nil {
		return err
	}
	row := *tx.Move(c.Share)
	row.Type, row.DesiredReplicas = c.Type, c.DesiredReplicas
	putRow(tx, tx.moves, &row)
	return nil
}

// setTypeAndReplicas changes the share's type, and raises its desired number unless n is 0. The
// leader then adds the missing replicas.
func (tx *Tx) setTypeAndReplicas(share *cairn.Share, t *cairn.ShareType, n int64) error {
	return tx.withinLimits(func() error {
		if tx.setShareType(share, t); n == 0 {
			return nil
		}
		if err := tx.checkDesiredReplicas(tx.Share(share.ID), n); err != nil {
			return err
		}
		return tx.raiseDesiredReplicas(share.ID, int(n))
	})
}

// setShareType changes the share's type, which the caller has validated. Nodes read the new
// settings from the type's row.
func (tx *Tx) setShareType(share *cairn.Share, t *cairn.ShareType) {
	row := *tx.Share(share.ID)
	if tx.hasVersion(DowntimeVersion) && t.Failover == cairn.FailoverAuto && tx.Type(row.Type).Failover != cairn.FailoverAuto {
		row.AutoFailoverSince = tx.meta.At
	}
	row.Type = t.Name
	putRow(tx, tx.shares, &row)
	if !tx.OffersReplicas(t) {
		tx.lowerDesiredReplicas(row.ID, 1)
	}
	if address := tx.ServiceAddress(row.ID); tx.HasAssignedAddress(row.ID) && !t.OffersServiceAddress(row.Protocol) {
		removeRow(tx, tx.addresses, string(row.ID))
		tx.emitEvent("share.address/removed", row.Project, row.Ref(), row.Name, address)
	}
	tx.updateAllDesiredStates(row.ID, nil)
	tx.emitEvent("share.retyped", row.Project, row.Ref(), row.Name, t.Name, share.Type)
	tx.emitBackupChangeOfType(share, &row)
	tx.dropTypeIfUnused(share.Type)
}

// finishRetype sets the new type of a share that has moved for a retype. It fails the task if
// changes during the move no longer allow that type.
func (tx *Tx) finishRetype(share *cairn.Share, m *cairn.Move) {
	if m.Type == "" {
		return
	}
	t := tx.OfferedType(m.Type)
	err := notFoundError(cairn.KindType, m.Type)
	if t != nil { // The project's access counts when the move starts.
		err = tx.checkTypeCompatible(share, t)
	}
	why := "no longer exists or no longer fits it"
	if err == nil {
		why = "needs replicas that its quota or the type no longer allows"
		if tx.withSavepoint(func() error { return tx.setTypeAndReplicas(share, t, m.DesiredReplicas) }) != nil {
			err = fmt.Errorf("type %s: %s", m.Type, why) // The texts of quota errors are not frozen.
		}
	}
	if err != nil {
		tx.emitEvent("share.retype_failed", share.Project, share.Ref(), share.Name, share.Type, err)
		failed := convertMoveToTask(tx.Move(share.ID))
		failed.State = cairn.TaskFailed
		failed.Fault = cairn.Fault{Code: cairn.FaultUnsupport, At: tx.meta.At, Message: "it has moved, but type " + m.Type + " " + why}
		tx.recordEndedTask(failed)
	}
}

// TypeOf returns the type with which a replica is created and served. That is the share's type, or
// the new type if the replica is the target of a retype move or of a conversion.
func (v *View) TypeOf(share *cairn.Share, r *cairn.Replica) *cairn.ShareType {
	if m := v.Move(share.ID); m.Running() && m.To == r.ID && m.Type != "" {
		if t := v.OfferedType(m.Type); t != nil {
			return t
		}
	}
	if task := v.ConversionInto(r); task != nil {
		return cmp.Or(v.OfferedType(paramsOfConversion(task).Type), v.Type(share.Type))
	}
	return v.Type(share.Type)
}

// mutableSpecs lists the driver-specific extra specs that can be applied to an existing replica.
// All others apply only at creation.
var mutableSpecs = []string{"zfs:acltype", "zfs:atime", "zfs:compression", "zfs:dedup", "zfs:recordsize", "zfs:xattr"}

// intervalSpec is the extra spec of the time between sync points, which no pool stores.
const intervalSpec = "cairn:replication_interval"

// ImmutableSpecChangeReason returns a reason if type t changes an extra spec that only a newly
// created replica can get. Otherwise it returns "".
func (v *View) ImmutableSpecChangeReason(share *cairn.Share, t *cairn.ShareType) string {
	has := v.Type(share.Type).Specs
	keys := slices.Sorted(maps.Keys(has))
	keys = append(keys, slices.Sorted(maps.Keys(t.Specs))...)
	for _, key := range keys {
		if key == intervalSpec && v.hasVersion(MirrorsVersion) {
			continue
		}
		if strings.Contains(key, ":") && !strings.HasPrefix(key, "placement:") && !slices.Contains(mutableSpecs, key) && has[key] != t.Specs[key] {
			return "only new replicas get the extra spec " + key
		}
	}
	return ""
}

// checkTypeCompatible returns an error if type t does not support a feature that the share uses.
// finishRetype stores the error's text in a replicated event, so changing the text needs a command
// version.
func (tx *Tx) checkTypeCompatible(s *cairn.Share, t *cairn.ShareType) error {
	return cmp.Or(tx.checkTypeFeatures(s, t), tx.checkSameMirroring(s, t))
}

// checkTypeFeatures is checkTypeCompatible for a caller that converts the volume's replication.
func (tx *Tx) checkTypeFeatures(s *cairn.Share, t *cairn.ShareType) error {
	snapshots, mounted, attached := 0, false, 0
	for snap := range tx.SnapshotsOf(s.ID) {
		snapshots++
		mounted = mounted || firstRow(tx.RulesOf(s.ID, snap.ID)) != nil
	}
	for range tx.RulesOf(s.ID, "") {
		attached++
	}
	if err := cmp.Or(CheckSameLayout(s, tx.EffectiveType(s, t)), CheckProtocolServesType(s, t),
		tx.checkRateLimit(s, t), tx.checkLimitHasOwnServer(s, t, tx.ServiceAddress(s.ID).IsValid(), mounted)); err != nil {
		return err
	}
	lacks := ""
	switch {
	case t.Format != s.Format:
		return wrapf(cairn.ErrInvalid, "%s: type %s is for format %s, not %s", s.Ref(), t.Name, t.Format, s.Format)
	case s.Network != "" && tx.FileServerIn(s.Network) == nil && serverPolicy(t.Failover) != serverPolicy(tx.Type(s.Type).Failover):
		return wrapf(cairn.ErrPrecondition, "%s: type %s has another failover policy than the share's server; create a clone of that type instead", s.Ref(), t.Name)
	case snapshots > 0 && !t.Snapshots:
		lacks = "snapshots, and it has " + formatCount(int64(snapshots))
	case s.Group != "" && !t.Snapshots:
		lacks = "snapshots, and it is in group " + tx.Group(s.Group).Name
	case s.Schedule.When != "" && s.Schedule.When != cairn.Never && !t.Snapshots:
		lacks = "snapshots, and it has a schedule for them"
	case mounted && !t.MountSnapshots && !s.IsVolume():
		lacks = "mounted snapshots, and it has some"
	case tx.hasStandbysAfterRetype(s, t) && !tx.OffersReplicas(t):
		lacks = "replicas, and it has several"
	case tx.ServiceAddress(s.ID).IsValid() && !t.OffersServiceAddress(s.Protocol) && !tx.canReleaseAddress(s):
		lacks = "service addresses, and it has one"
		if tx.HasAssignedAddress(s.ID) {
			lacks += " that its clients use; revoke their access first"
		}
	case s.IsVolume() && attached > 1 && !t.MultiAttach():
		lacks = "several hosts, and it has that many"
	case tx.Type(s.Type).MultiAttach() && !t.MultiAttach() && len(tx.ReservationsOf(s.ID)) > 0:
		lacks = "multi-attach, and it was reserved with that"
	case s.IsVolume() && tx.hasUnenforceableRateLimit(s.Protocol, t):
		lacks = "limits of operations or bytes per second over " + string(s.Protocol)
	}
	if lacks != "" {
		return wrapf(cairn.ErrPrecondition, "%s: cannot get type %s, which does not offer %s", s.Ref(), t.Name, lacks)
	}
	if err := tx.checkGroupAllowsType(tx.Group(s.Group), s, t); err != nil {
		return err
	}
	return cmp.Or(tx.checkSectorSize(s, t), checkSameEncryption(s, t))
}

// hasStandbysAfterRetype ignores a running move, and the unreachable replica that a retype has left.
func (v *View) hasStandbysAfterRetype(s *cairn.Share, t *cairn.ShareType) bool {
	move := v.Move(s.ID)
	isLeft := func(r *cairn.Replica) bool { return move != nil && move.Lost && move.Type != "" && r.ID == move.From }
	return !move.Running() && len(slices.DeleteFunc(v.ReplicasAfterRetype(s, t), isLeft)) > 1
}

// deriveRetypeTaskState derives the state of a retype in place. Only a conversion takes time.
func (v *View) deriveRetypeTaskState(_ *cairn.Task, s *cairn.Share) derivedTaskState {
	if v.hasPostponedRetype(s.ID) {
		return runningTaskState(cairn.StepVerifying, s.Fault)
	}
	if e := v.EncryptionOf(s.ID); e.IsPending() {
		return runningTaskState(describeEncryption(e), cmp.Or(s.Fault, e.Fault))
	}
	if set := v.MirrorSet(s.ID); set != nil {
		wanted := set.TargetCopies
		// With min_copies=1, the volume still needs its first mirror to survive a failure.
		if v.countNodes(s.ID, func(r *cairn.Replica) bool {
			return r.Want.Presence == cairn.Present && r.OutOfSyncAt == 0 && r.ID != s.Active
		}) > 0 {
			wanted = max(wanted, 2)
		}
		step := fmt.Sprintf("converting: %d of %d copies in sync", len(set.Members), wanted)
		return runningTaskState(step, s.Fault).succeedIf(!set.IsConverting() && int64(len(set.Members)) >= wanted)
	}
	ended := v.EndedMirrorSet(s.ID)
	return runningTaskState("converting", s.Fault).succeedIf(ended == nil || !ended.IsClosing)
}

func (c *RetypeShare) task(tx *Tx, _ string) taskSpec {
	if move := tx.Move(c.Share); move.Running() && move.ID == c.Task {
		return taskSpec{Task: *convertMoveToTask(move)}
	}
	if tx.PendingConversion(c.Share) != nil {
		return tx.runningExclusiveTaskSpec(c.Share)
	}
	return tx.newShareTaskSpec(cairn.TaskRetype, c.Share, "")
}
