package fsm

import (
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
)

// From HealingVersion on, a share stores how many replicas it should have, and quotas charge that
// number instead of its rows. So a repair never fails on a quota.

// DesiredReplicas returns the number of replicas that the share should have. Until every node is
// upgraded, that is the number that it has.
func (v *View) DesiredReplicas(s *cairn.Share) int {
	if s.DesiredReplicas > 0 {
		return int(s.DesiredReplicas)
	}
	n := v.CountReplicas(s)
	// A rebuild retains the lost replica if it may have unique data.
	if move := v.Move(s.ID); move != nil && move.Lost && move.State == cairn.TaskSucceeded && v.isRetained(move.From) && v.isRetained(move.To) {
		n--
	}
	return n
}

// CountReplicas returns the number of a share's replicas that are not being removed. The two
// replicas of a move or conversion count as one.
func (v *View) CountReplicas(s *cairn.Share) (n int) {
	for r := range v.ReplicasOf(s.ID) {
		if r.ID == s.Active || r.Want.Presence == cairn.Present && !r.Want.IsConversionTarget {
			n++
		}
	}
	if move := v.Move(s.ID); move.Running() && v.isRetained(move.From) && v.isRetained(move.To) {
		n--
	}
	return n
}

func (v *View) isRetained(id cairn.ReplicaID) bool {
	r := v.Replica(id)
	return r != nil && r.Want.Presence == cairn.Present
}

// reservedSize returns the size with which each desired replica counts against the quota.
func (v *View) reservedSize(s *cairn.Share) int64 {
	size := s.Size
	for r := range v.ReplicasOf(s.ID) {
		if !r.Want.IsConversionTarget { // A larger one counts from its switch.
			size = max(size, r.Want.Size)
		}
	}
	return size
}

// chargedReplicas returns the number and the total size of the replicas that quotas charge.
func (v *View) chargedReplicas(s *cairn.Share) (n, bytes int64) {
	if s.DesiredReplicas > 0 {
		return s.DesiredReplicas, s.DesiredReplicas * v.reservedSize(s)
	}
	for r := range v.ReplicasOf(s.ID) {
		if v.countsAgainstQuota(r) {
			n, bytes = n+1, bytes+reservedBytes(s, r)
		}
	}
	return n, bytes
}

// quotaOfAllReplicasVersion is the command version from which a quota error counts all new replicas.
const quotaOfAllReplicasVersion = 10

// chargeReplicas charges bytes for each of n replicas.
func (tx *Tx) chargeReplicas(s *cairn.Share, n, bytes int64) error {
	if tx.hasVersion(quotaOfAllReplicasVersion) && n > 1 && bytes <= math.MaxInt64/n {
		n, bytes = 1, n*bytes
	}
	for range n {
		if err := tx.chargeQuota(s, cairn.Limits{Bytes: bytes}); err != nil {
			return err
		}
	}
	return nil
}

// raiseDesiredReplicas raises the share's number to n, if it has a lower one.
func (tx *Tx) raiseDesiredReplicas(id cairn.ShareID, n int) error {
	row := *tx.Share(id)
	if row.DesiredReplicas == 0 || int64(n) <= row.DesiredReplicas {
		return nil
	}
	if err := tx.chargeReplicas(&row, int64(n)-row.DesiredReplicas, tx.reservedSize(&row)); err != nil {
		return err
	}
	row.DesiredReplicas, row.ReducedAt = int64(n), 0
	tx.markForRecount(id)
	putRow(tx, tx.shares, &row)
	return nil
}

// lowerDesiredReplicas lowers the share's number to n, if it has a higher one.
func (tx *Tx) lowerDesiredReplicas(id cairn.ShareID, n int) {
	row := *tx.Share(id)
	surplus := row.DesiredReplicas - int64(max(n, 1))
	if surplus <= 0 {
		return
	}
	tx.refundQuota(&row, cairn.Limits{Bytes: surplus * tx.reservedSize(&row)})
	row.DesiredReplicas -= surplus
	tx.markForRecount(id)
	putRow(tx, tx.shares, &row)
}

// giveUpReplica lowers the number for a standby that a user is about to remove, unless the share has
// enough others.
func (tx *Tx) giveUpReplica(r *cairn.Replica) {
	share := tx.Share(r.Share)
	desired := int(share.DesiredReplicas)
	if r.Want.Presence == cairn.Present && !tx.isMoveSourceOrTarget(r) && tx.CountReplicas(share) <= desired {
		tx.lowerDesiredReplicas(share.ID, desired-1)
		tx.setReducedAt(share.ID, max(tx.meta.At, 1))
	}
}

func (tx *Tx) setReducedAt(id cairn.ShareID, at int64) {
	if row := *tx.Share(id); row.ReducedAt != at && tx.hasVersion(RetirementVersion) {
		row.ReducedAt = at
		putRow(tx, tx.shares, &row)
	}
}

// ReducedShares returns the shares that have a ReducedAt.
func (v *View) ReducedShares() []*cairn.Share {
	return slices.DeleteFunc(slices.Collect(scanIndex(v.shares, sharesFaulty, "")), func(s *cairn.Share) bool { return s.ReducedAt == 0 })
}

// setDesiredReplicas validates and charges the number of a new share. It defaults to the number of
// replicas that the command places.
func (c *CreateShare) setDesiredReplicas(tx *Tx, s *cairn.Share) error {
	s.LacksReplicasSince, s.MissingAsyncStandbys, s.MissingOffSiteZones, s.ReducedAt = 0, 0, nil, 0
	if !tx.hasVersion(HealingVersion) {
		s.DesiredReplicas = 0
		return nil
	}
	s.DesiredReplicas = int64(c.desiredReplicas())
	if err := tx.checkDesiredReplicas(s, s.DesiredReplicas); err != nil {
		return err
	}
	return tx.chargeReplicas(s, s.DesiredReplicas, s.Size)
}

func (c *CreateShare) desiredReplicas() int {
	return max(int(c.Share.DesiredReplicas), len(c.Replicas))
}

func (v *View) checkDesiredReplicas(s *cairn.Share, n int64) error {
	switch {
	case n < 1 || n > MaxReplicas:
		return wrapf(cairn.ErrInvalid, "%s: %d replicas: want 1 to %d", s.Ref(), n, MaxReplicas)
	case n > 1 && !v.OffersReplicas(v.Type(s.Type)):
		return wrapf(cairn.ErrNotSupported, "%s: type %s does not offer replicas", s.Ref(), s.Type)
	}
	return nil
}

// changeDesiredReplicas sets the number that a user has requested. Only a user can choose the
// replica to remove, so it must not be below the number that the share has.
func (tx *Tx) changeDesiredReplicas(s *cairn.Share, n int64) error {
	if err := tx.checkDesiredReplicas(s, n); err != nil {
		return err
	}
	if has := tx.CountReplicas(s); n < min(int64(has), s.DesiredReplicas) {
		return wrapf(cairn.ErrPrecondition, "%s: has %d replicas; to have fewer, remove one", s.Ref(), has)
	}
	if set := tx.MirrorSet(s.ID); set != nil && n < max(set.MinCopies, set.TargetCopies) {
		return wrapf(cairn.ErrInvalid, "%s: type %s has %s=%d, so it needs at least that many replicas, not %d",
			s.Ref(), s.Type, cairn.SpecMinCopies, max(set.MinCopies, set.TargetCopies), n)
	}
	tx.setReducedAt(s.ID, 0)
	tx.lowerDesiredReplicas(s.ID, int(n))
	return tx.raiseDesiredReplicas(s.ID, int(n))
}

// migrateDesiredReplicas runs in the command that raises the cluster to HealingVersion.
func (tx *Tx) migrateDesiredReplicas() {
	var few []*cairn.Share
	for _, s := range slices.Collect(scanRows(tx.shares, "")) {
		if s.DesiredReplicas > 0 {
			continue
		}
		row := *s
		row.DesiredReplicas = int64(tx.DesiredReplicas(s))
		// The row does not tell which constraint the creator chose.
		if s.Pinned {
			row.Zones = tx.zonesOf(s)
		}
		_, before := tx.chargedReplicas(s)
		_, after := tx.chargedReplicas(&row)
		tx.adjustUsage(s, cairn.Limits{Bytes: after - before}, +1)
		putRow(tx, tx.shares, &row)
		if t := tx.Type(s.Type); t != nil && !s.Deleted() && int(row.DesiredReplicas) < t.DefaultReplicas() {
			few = append(few, s)
		}
	}
	// One event for each share could evict all others.
	if len(few) > 0 {
		tx.emitEvent("share.few_replicas", "", few[0].Ref(), len(few), few[0].Ref(), few[0].Project)
	}
}

// zonesOf returns the sorted zones in which the share has replicas. Nodes without a zone add none.
// Nor do asynchronous standbys of a synchronous volume, whose zone may be too far for a mirror.
func (v *View) zonesOf(s *cairn.Share) (zones []string) {
	for r := range v.ReplicasOf(s.ID) {
		if zone := v.Node(r.Node).Zone; zone != "" && !r.IsAsync && r.Want.Presence == cairn.Present {
			zones = append(zones, zone)
		}
	}
	slices.Sort(zones)
	return slices.Compact(zones)
}

// AllowedZones returns the zones in which the cluster may place replicas of the share on its own, or
// nil for all. They include those into which a user has since put a replica.
func (v *View) AllowedZones(s *cairn.Share) []string {
	if len(s.Zones) == 0 {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.Zones, v.zonesOf(s)))))
}
