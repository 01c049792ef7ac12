package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// IsOffSite reports whether a user has put an asynchronous standby outside the active replica's zone.
// A replica next to the others cannot replace it. Mirrors are never off-site, because hosts need them.
func (v *View) IsOffSite(r *cairn.Replica) bool {
	s, zone := v.Share(r.Share), v.Node(r.Node).Zone
	switch {
	case zone == "" || r.Want.Presence != cairn.Present || zone == v.Node(v.Replica(s.Active).Node).Zone:
		return false
	case v.MirrorSet(s.ID) != nil:
		return r.IsAsync
	}
	return r.IsPinned || len(s.Zones) > 0 && !slices.Contains(s.Zones, zone)
}

// LacksOnlyOffSiteStandbys reports whether the next replica that a repair adds must be off-site. Those
// come last, because their zone may never return.
func (v *View) LacksOnlyOffSiteStandbys(s *cairn.Share) bool {
	n := len(s.MissingOffSiteZones)
	return n > 0 && v.DesiredReplicas(s)-v.CountReplicas(s) <= n
}

// recordMissingZone records the zone of an off-site standby whose node is being removed.
func (tx *Tx) recordMissingZone(r *cairn.Replica) {
	if row := *tx.Share(r.Share); row.DesiredReplicas > 0 && tx.IsOffSite(r) && !r.IsReplaced && !tx.isMoveSourceOrTarget(r) {
		row.MissingOffSiteZones = append(slices.Clip(row.MissingOffSiteZones), tx.Node(r.Node).Zone)
		putRow(tx, tx.shares, &row)
	}
}

// clearMissingZone records that the zone of a new standby no longer lacks one.
func (tx *Tx) clearMissingZone(r *cairn.Replica) {
	row := *tx.Share(r.Share)
	if i := slices.Index(row.MissingOffSiteZones, tx.Node(r.Node).Zone); i >= 0 && tx.IsOffSite(r) {
		row.MissingOffSiteZones = slices.Concat(row.MissingOffSiteZones[:i], row.MissingOffSiteZones[i+1:])
		putRow(tx, tx.shares, &row)
	}
}

// SharesApartFrom returns the shares that must have no node in common with s, whichever of the two
// was created with that constraint.
func (v *View) SharesApartFrom(s *cairn.Share) (others []*cairn.Share) {
	for _, id := range s.ApartFrom {
		if other := v.Share(id); other != nil && other.Project == s.Project {
			others = append(others, other)
		}
	}
	for other := range scanIndex(v.shares, sharesApart, ownerKey(s.Project)) {
		if slices.Contains(other.ApartFrom, s.ID) {
			others = append(others, other)
		}
	}
	return slices.DeleteFunc(others, (*cairn.Share).Deleted)
}

func projectIndexKeyIfApart(s *cairn.Share) string {
	if len(s.ApartFrom) == 0 {
		return ""
	}
	return ownerKey(s.Project)
}
