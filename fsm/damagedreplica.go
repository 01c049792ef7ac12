package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// damageRebuildsVersion is the command version from which a mirror with damaged snapshots is rebuilt.
const damageRebuildsVersion = 10

// DamagedReplica returns a replica that cannot repair its snapshots, if the last scrub has found all other
// ones good and these still work. Otherwise it returns nil.
func (v *View) DamagedReplica(s *cairn.Share) (damaged *cairn.Replica) {
	set := v.MirrorSet(s.ID)
	if set == nil || !v.hasVersion(damageRebuildsVersion) {
		return nil
	}
	last := &set.Scrub.Last
	if i := slices.IndexFunc(last.Progress.Damage, v.isCurrentDamage); i >= 0 {
		damaged = v.Replica(last.Progress.Damage[i].Replica)
	}
	if damaged == nil || damaged.IsReplaced || damaged.Want.Presence != cairn.Present || v.MustRetain(s, damaged) {
		return nil
	}
	// An entry of a deleted snapshot counts too, because a full list omits later ones.
	isElsewhere := func(d cairn.Damage) bool {
		return d.Replica != damaged.ID && (d.Replica == "" || v.Replica(d.Replica) != nil)
	}
	if slices.ContainsFunc(set.Scrub.Damage, isElsewhere) {
		return nil
	}
	var copies int64
	for r := range v.ReplicasOf(s.ID) {
		if r.IsAsync || r.Want.Presence != cairn.Present {
			continue
		}
		if copies++; r.State == cairn.ReplicaOutOfSync || v.IsLost(r) {
			return nil
		}
	}
	if last.Progress.Copies < copies || copies < 2 && !damaged.IsAsync {
		return nil
	}
	return damaged
}

// SharesWithDamagedReplica returns the shares that have a DamagedReplica.
func (v *View) SharesWithDamagedReplica() (shares []*cairn.Share) {
	for set := range v.MirrorSets() {
		if len(set.Scrub.Damage) > 0 && v.DamagedReplica(v.Share(set.Share)) != nil {
			shares = append(shares, v.Share(set.Share))
		}
	}
	return shares
}
