package fsm

import (
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// RetypeShare gives a share another type: where it is, or, if Task is set, by a move of its only copy to a pool that the type wants. The new copy is made as
// the new type says, and the share has that type when the old copy is gone.
type RetypeShare struct {
	Share cairn.ShareID
	Type  string
	Task  cairn.TaskID
	To    Placement
	Held  bool
}

func (*RetypeShare) op() Op           { return OpRetypeShare }
func (c *RetypeShare) target() string { return "share/" + string(c.Share) + "/type" }

func (c *RetypeShare) apply(tx *Tx) (string, error) {
	kind := cairn.TaskRetype
	if s := tx.Share(c.Share); s != nil && s.Type == c.Type && tx.Move(c.Share).Running() {
		kind = cairn.TaskTransfer // nothing changes, so the move is no obstacle
	}
	share, err := tx.admit(c.Share, kind)
	if err != nil {
		return "", err
	}
	t := tx.OfferedType(c.Type)
	switch {
	case t == nil:
		return "", missing(cairn.KindType, c.Type)
	case t.Name == share.Type:
		return string(c.Share), nil
	}
	if err := tx.mayHaveType(share, t); err != nil {
		return "", err
	}
	var pools []cairn.PoolID
	for r := range tx.ReplicasOf(c.Share) {
		pools = append(pools, r.Pool)
	}
	if c.Task != "" {
		if len(pools) > 1 {
			return "", cause(cairn.ErrPrecondition, "%s: has %d replicas and would have to move to get another type, which needs a single one; remove the standbys first, and add them again afterwards", share.Ref(), len(pools))
		}
		pools = []cairn.PoolID{c.To.Pool}
	} else if why := tx.MadeOtherwise(share, t); why != "" {
		return "", cause(cairn.ErrPrecondition, "%s: cannot get type %s in its pool: %s", share.Ref(), t.Name, why)
	}
	fit := Fit{Type: t, Protocol: share.Protocol, Replicated: len(pools) > 1 || c.Task != ""}
	for _, id := range pools {
		pool := tx.Pool(id)
		if pool == nil {
			return "", missing(cairn.KindPool, id)
		}
		if misfit := fit.check(tx.Node(pool.Node), pool, tx.knows); misfit != nil && misfit.Never {
			return "", cause(cairn.ErrPrecondition, "%s: cannot get type %s in pool %s: %s", share.Ref(), t.Name, tx.poolLabel(pool), misfit.Reason)
		}
	}
	if c.Task != "" {
		return string(c.Share), c.move(tx, share)
	}
	tx.retype(share, t)
	return string(c.Share), nil
}

func (c *RetypeShare) move(tx *Tx, share *cairn.Share) error {
	if _, err := (&MoveShare{Share: c.Share, Task: c.Task, From: share.Active, To: c.To, Held: c.Held}).apply(tx); err != nil {
		return err
	}
	row := *tx.Move(c.Share)
	row.Type = c.Type
	put(tx, tx.moves, &row)
	return nil
}

// retype gives a share a type that it may have. What a node makes of that it sees in the type's row.
func (tx *Tx) retype(share *cairn.Share, t *cairn.ShareType) {
	row := *tx.Share(share.ID)
	row.Type = t.Name
	put(tx, tx.shares, &row)
	tx.want(row.ID, nil)
	tx.event("share.retyped", row.Project, row.Ref(), row.Name, t.Name, share.Type)
	tx.forgetType(share.Type)
}

// retyped gives a share that has moved the type that it moved for. What has changed meanwhile may forbid that.
func (tx *Tx) retyped(share *cairn.Share, m *cairn.Move) {
	if m.Type == "" {
		return
	}
	t := tx.OfferedType(m.Type)
	err := missing(cairn.KindType, m.Type)
	if t != nil {
		err = tx.mayHaveType(share, t)
	}
	if err != nil {
		tx.event("share.retype_failed", share.Project, share.Ref(), share.Name, share.Type, err)
		failed := moveTask(tx.Move(share.ID))
		failed.State = cairn.TaskFailed
		failed.Fault = cairn.Fault{Code: cairn.FaultUnsupport, At: tx.meta.At, Message: "it has moved, but type " + m.Type + " no longer exists or no longer fits it"}
		tx.retain(failed)
		return
	}
	tx.retype(share, t)
}

// TypeOf returns the type by which a replica is made and served: that of its share, or the one that it gets by a move.
func (v *View) TypeOf(share *cairn.Share, r *cairn.Replica) *cairn.ShareType {
	if m := v.Move(share.ID); m.Running() && m.To == r.ID && m.Type != "" {
		if t := v.OfferedType(m.Type); t != nil {
			return t
		}
	}
	return v.Type(share.Type)
}

// tuned are the driver-qualified specs that a replica gets also when it is there already. All others are for what is made.
var tuned = []string{"zfs:acltype", "zfs:atime", "zfs:compression", "zfs:dedup", "zfs:recordsize", "zfs:xattr"}

// MadeOtherwise says what a type has made differently than the share has it, so that only a new copy can have it; "" if nothing.
func (v *View) MadeOtherwise(share *cairn.Share, t *cairn.ShareType) string {
	has := v.Type(share.Type).Specs
	keys := slices.Sorted(maps.Keys(has))
	keys = append(keys, slices.Sorted(maps.Keys(t.Specs))...)
	for _, key := range keys {
		if strings.Contains(key, ":") && !strings.HasPrefix(key, "placement:") && !slices.Contains(tuned, key) && has[key] != t.Specs[key] {
			return "only new replicas get the extra spec " + key
		}
	}
	return ""
}

// mayHaveType refuses a type that does not offer what the share has.
func (tx *Tx) mayHaveType(s *cairn.Share, t *cairn.ShareType) error {
	snapshots, mounted, attached := 0, false, 0
	for snap := range tx.SnapshotsOf(s.ID) {
		snapshots++
		mounted = mounted || first(tx.RulesOf(s.ID, snap.ID)) != nil
	}
	for range tx.RulesOf(s.ID, "") {
		attached++
	}
	lacks := ""
	switch {
	case t.Format != s.Format:
		return cause(cairn.ErrInvalid, "%s: type %s is for format %s, not %s", s.Ref(), t.Name, t.Format, s.Format)
	case snapshots > 0 && !t.Snapshots:
		lacks = "snapshots, and it has " + countText(int64(snapshots))
	case s.Group != "" && !t.Snapshots:
		lacks = "snapshots, and it is in group " + tx.Group(s.Group).Name
	case s.Schedule.When != "" && s.Schedule.When != cairn.Never && !t.Snapshots:
		lacks = "snapshots, and it has a schedule for them"
	case mounted && !t.MountSnapshots:
		lacks = "mounted snapshots, and it has some"
	case len(slices.Collect(tx.ReplicasOf(s.ID))) > 1 && !tx.Move(s.ID).Running() && !tx.OffersReplicas(t):
		lacks = "replicas, and it has several"
	case tx.ServiceAddress(s.ID).IsValid() && !t.NeedsGate(s.Protocol):
		lacks = "service addresses, and it has one"
	case s.Volume() && attached > 1 && !t.MultiAttach():
		lacks = "several hosts, and it has that many"
	case s.Volume() && unpaced(s.Protocol, t):
		lacks = "limits of operations or bytes per second over " + string(s.Protocol)
	}
	if lacks != "" {
		return cause(cairn.ErrPrecondition, "%s: cannot get type %s, which does not offer %s", s.Ref(), t.Name, lacks)
	}
	return tx.checkSectorSize(s, t)
}

// unpaced reports whether a type has limits that the server of a protocol cannot hold volumes to.
func unpaced(protocol cairn.Protocol, t *cairn.ShareType) bool {
	return !protocol.Traits().Paced && t.Specs[cairn.SpecConsumer] != cairn.ConsumerFrontEnd && (t.Specs[cairn.SpecOperations] != "" || t.Specs[cairn.SpecBytes] != "")
}
