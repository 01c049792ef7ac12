package fsm

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// An orphan that cannot become a replica of its share, mostly because the share has continued, may
// have writes that the share lacks. It is a health problem until an operator manages or deletes it.

func (tx *Tx) recordOrphan(id cairn.ShareID, orphan cairn.ShareOrphan) {
	if row := *tx.Share(id); !slices.Contains(row.Orphans, orphan) {
		row.Orphans = append(slices.Clone(row.Orphans), orphan)
		putRow(tx, tx.shares, &row)
	}
}

// forgetOrphans removes some of a pool's orphans from their shares.
func (tx *Tx) forgetOrphans(pool cairn.PoolID, ids ...cairn.ReplicaID) {
	matches := func(o cairn.ShareOrphan) bool { return o.Pool == pool && slices.Contains(ids, o.Replica) }
	for _, old := range slices.Collect(scanIndex(tx.shares, sharesFaulty, "")) {
		if row := *old; slices.ContainsFunc(row.Orphans, matches) {
			row.Orphans = append([]cairn.ShareOrphan(nil), slices.DeleteFunc(slices.Clone(row.Orphans), matches)...)
			putRow(tx, tx.shares, &row)
		}
	}
}

// RecordedOrphans returns the orphans in a pool that shares report as a health problem.
func (v *View) RecordedOrphans(pool cairn.PoolID) (ids []cairn.ReplicaID) {
	for s := range scanIndex(v.shares, sharesFaulty, "") {
		for _, o := range s.Orphans {
			if o.Pool == pool {
				ids = append(ids, o.Replica)
			}
		}
	}
	return ids
}

func (v *View) orphanConditions(s *cairn.Share) (all []cairn.Condition) {
	for _, o := range s.Orphans {
		all = append(all, cairn.Condition{
			Health: cairn.HealthDegraded, Reason: cairn.ReasonOrphanedReplica,
			Message: fmt.Sprintf("may serve outdated data since the recovery of the cluster: orphan %s in pool %s was its replica, and may have later writes",
				o.Replica, v.poolLabel(v.Pool(o.Pool))),
		})
	}
	return all
}
