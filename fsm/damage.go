package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// ReportChecksums records what reads have found on a replica of a synchronous volume since its last
// report, and the state of its checksums.
type ReportChecksums struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID
	// RepairedBytes were replaced. BypassedBytes were read from another copy, and are still damaged.
	RepairedBytes, BypassedBytes int64
	Lost                         cairn.DamageList
	// Unverified has the blocks that are in use although no checksum or other replica confirms them.
	Unverified  cairn.DamageList
	IsComputing bool
	// HasNewSpares is set if the replica has repaired a snapshot, which stays damaged in its pool.
	HasNewSpares bool
}

func (*ReportChecksums) opCode() Op                  { return OpReportChecksums }
func (c *ReportChecksums) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *ReportChecksums) apply(tx *Tx) (string, error) {
	r := tx.Replica(c.Replica)
	if r == nil || r.Node != c.Node || tx.MirrorSet(r.Share) == nil {
		return "", wrapf(cairn.ErrStale, "replica %s: is not a synchronous replica on node %s", c.Replica, c.Node)
	}
	share, set := tx.Share(r.Share), *tx.MirrorSet(r.Share)
	state := &set.Scrub
	if c.RepairedBytes > 0 {
		tx.emitEvent("replica.repaired/read", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool), cairn.FormatSize(c.RepairedBytes))
	}
	if c.BypassedBytes > 0 {
		tx.emitEvent("replica.damaged", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool))
	}
	tx.countRepairs(r, c.RepairedBytes)
	// Nodes batch their reports, so a complete scrub may have checked these blocks since.
	isOutdated := func(d cairn.Damage) bool { return d.At < state.Last.StartedAt }
	isNew := tx.recordDamage(share, state, slices.DeleteFunc(slices.Clone(c.Lost), isOutdated))
	if (isNew || c.RepairedBytes+c.BypassedBytes > 0) && !state.HasUnscrubbedDamage() {
		state.DamagedAt = tx.meta.At
	}
	if c.HasNewSpares {
		current := slices.DeleteFunc(slices.Clone(state.Spared), func(d cairn.Damage) bool { return !tx.isCurrentDamage(d) })
		state.Spared = current.With(cairn.Damage{Replica: r.ID, Since: tx.meta.At, At: tx.meta.At})
	}
	for _, d := range c.Unverified {
		tx.emitEvent("volume.unverified", share.Project, share.Ref(), share.Name, tx.describeBlocks(d))
	}
	if !state.IsComputingKnown { // Each member reports for itself that it is complete.
		state.Computing, state.IsComputingKnown = set.Members, true
	}
	state.Computing = slices.DeleteFunc(slices.Clone(state.Computing), func(id cairn.ReplicaID) bool { return id == r.ID || tx.Replica(id) == nil })
	if c.IsComputing {
		state.Computing = append(state.Computing, r.ID)
	} else if len(state.Computing) == 0 {
		state.Computing = nil
	}
	putRow(tx, tx.mirrorSets, &set)
	return string(r.ID), nil
}

func (tx *Tx) countRepairs(r *cairn.Replica, bytes int64) {
	if bytes > 0 {
		pool := *tx.Pool(r.Pool)
		pool.RepairedBytes += bytes
		putRow(tx, tx.pools, &pool)
	}
}

// recordDamage emits an event for each new entry, and reports whether there was any.
func (tx *Tx) recordDamage(share *cairn.Share, state *cairn.ScrubState, found cairn.DamageList) (isNew bool) {
	for _, d := range found {
		if !tx.isCurrentDamage(d) {
			continue
		}
		before := len(state.Damage)
		if state.Damage = state.Damage.With(d); len(state.Damage) == before {
			continue
		}
		if isNew = true; d.Replica == "" {
			tx.emitEvent("volume.data_lost", share.Project, share.Ref(), share.Name, tx.describeBlocks(d))
		} else {
			r := tx.Replica(d.Replica)
			tx.emitEvent("replica.damaged", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool))
		}
	}
	return isNew
}

// inheritDamage records what is known about the data that a clone or revert gives a volume: that of a
// snapshot of origin or, if snap is nil, its live data. Pools copy damage too, and no spare blocks, so
// the volume then needs a scrub.
func (tx *Tx) inheritDamage(share *cairn.Share, origin cairn.ShareID, snap *cairn.Snapshot) {
	old, source := tx.MirrorSet(share.ID), tx.MirrorSet(origin)
	if old == nil || source == nil || !tx.hasVersion(ChecksumsVersion) {
		return
	}
	known, id := &source.Scrub, cairn.SnapshotID("")
	isSuspect := known.DamagedAt > known.Last.StartedAt || known.Differences.Bytes > 0
	if snap != nil {
		id = snap.ID
		isSuspect = isSuspect || slices.ContainsFunc(known.Spared, func(d cairn.Damage) bool { return snap.CreatedAt <= d.At && tx.isCurrentDamage(d) })
	}
	var lost cairn.DamageList
	for _, d := range known.Damage {
		// A snapshot may share the damage of the live volume.
		isSuspect = isSuspect || (d.Snapshot == id || d.Snapshot == "") && tx.isCurrentDamage(d)
		if d.Snapshot == id && d.Replica == "" {
			lost = cairn.DamageList{{Blocks: d.Blocks, Since: tx.meta.At, At: tx.meta.At}}
		}
	}
	if isSuspect {
		set := *old
		set.Scrub.DamagedAt = tx.meta.At
		tx.recordDamage(share, &set.Scrub, lost)
		putRow(tx, tx.mirrorSets, &set)
	}
}

// isCurrentDamage returns false once the damaged snapshot or replica is deleted.
func (v *View) isCurrentDamage(d cairn.Damage) bool {
	snap := v.Snapshot(d.Snapshot)
	return (d.Snapshot == "" || snap != nil && snap.Status != cairn.StatusDeleting) && (d.Replica == "" || v.Replica(d.Replica) != nil)
}

// checkCanDropChecksums returns an error if the active replica is known or likely to have damage,
// which would read as data afterwards.
func (v *View) checkCanDropChecksums(share *cairn.Share) error {
	state := &v.MirrorSet(share.ID).Scrub
	reject := func(why string) error {
		return wrapf(cairn.ErrPrecondition, "%s: needs its checksums, because %s", share.Ref(), why)
	}
	for _, d := range state.Damage.With(cairn.Damage{Blocks: state.Differences}) {
		if d.Blocks.Bytes > 0 && v.isCurrentDamage(d) && (d.Replica == "" || d.Replica == share.Active) {
			return reject(v.describeBlocks(d) + " are damaged; resolve that first")
		}
	}
	if state.DamagedAt > state.Last.StartedAt {
		return reject("reads have found damage in it or in its source; scrub it first")
	}
	for snap := range v.SnapshotsOf(share.ID) {
		mayNeedSpares := func(d cairn.Damage) bool { return d.Replica == share.Active && snap.CreatedAt <= d.At }
		if snap.Status != cairn.StatusDeleting && slices.ContainsFunc(state.Spared, mayNeedSpares) {
			return reject("snapshot " + snap.Name + " may be damaged in the primary's pool; promote another replica, or delete the snapshot")
		}
	}
	return nil
}

// forgetHealedDamage removes the damage that neither the last scrub nor a read since its start has
// found.
func forgetHealedDamage(state *cairn.ScrubState) {
	last := &state.Last
	remaining := last.Progress.Damage
	for _, d := range state.Damage {
		if d.At > last.StartedAt || d.Snapshot == "" && last.Progress.Differences.Bytes > 0 {
			remaining = remaining.With(d)
		}
	}
	state.Damage = remaining
}

func (v *View) describeBlocks(d cairn.Damage) string {
	if snap := v.Snapshot(d.Snapshot); snap != nil {
		return d.Blocks.String() + " of snapshot " + snap.Name
	}
	return d.Blocks.String()
}

// damageConditions returns one condition for lost blocks, and one for damaged copies of snapshots.
func (v *View) damageConditions(s *cairn.Share) []cairn.Condition {
	set := v.MirrorSet(s.ID)
	if set == nil || len(set.Scrub.Damage) == 0 {
		return nil
	}
	lost := cairn.Condition{Health: cairn.HealthAtRisk, Reason: cairn.ReasonDataLost}
	damaged := cairn.Condition{Health: cairn.HealthDegraded, Reason: cairn.ReasonSnapshotDamaged}
	add := func(c *cairn.Condition, since int64, text string) {
		if c.Message == "" {
			c.Message, c.Since = text, since
		} else {
			c.Message, c.Since = c.Message+"; "+text, min(c.Since, since)
		}
	}
	for _, d := range set.Scrub.Damage {
		switch {
		case !v.isCurrentDamage(d):
		case d.Replica == "":
			add(&lost, d.Since, "no reachable replica has a good copy of "+v.describeBlocks(d))
		default:
			add(&damaged, d.Since, "pool "+v.poolRef(v.Pool(v.Replica(d.Replica).Pool)).Name+" has a damaged copy of "+v.describeBlocks(d))
		}
	}
	if len(set.Scrub.Damage) >= cairn.MaxDamageEntries {
		add(&damaged, set.Scrub.Damage[0].Since, "further snapshots may be damaged")
	}
	return slices.DeleteFunc([]cairn.Condition{lost, damaged}, func(c cairn.Condition) bool { return c.Message == "" })
}
