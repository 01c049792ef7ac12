package failover

import (
	"maps"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// failedReverts records when this leader first saw each replica fail the pending revert of its share.
// The fault ends with the active role, so only this record keeps the role from going round forever.
type failedReverts map[cairn.ReplicaID]time.Time

// update adds the replicas that fail now, and forgets those whose share is served again. It reports
// whether any share is failing.
func (f failedReverts) update(view *fsm.View) bool {
	maps.DeleteFunc(f, func(id cairn.ReplicaID, _ time.Time) bool {
		r := view.Replica(id)
		return r == nil || view.Replica(view.Share(r.Share).Active).Want.Revert == ""
	})
	shares := view.SharesThatFailToRevert()
	for _, s := range shares {
		if _, isKnown := f[s.Active]; !isKnown {
			f[s.Active] = time.Now()
		}
	}
	return len(shares) > 0
}

// sharesStuckInReverts returns the shares whose active replica keeps failing to revert, although its
// pool passes the probe. For them, that disk counts as failed.
func (t *term) sharesStuckInReverts(view *fsm.View) (out []strandedShare) {
	for _, share := range view.SharesThatFailToRevert() {
		from := view.Replica(share.Active)
		since, isKnown := t.reverts[from.ID]
		node := view.Node(from.Node)
		if !isKnown || time.Since(since) < time.Duration(max(1, t.Patience))*policy.FailedRevertTime || node.State != cairn.NodeUp || !view.Pool(from.Pool).Fault.Healthy() {
			continue
		}
		standbys := policy.Candidates(view, share)
		for i := range standbys {
			if _, hasFailed := t.reverts[standbys[i].Row.ID]; hasFailed {
				standbys[i].AddObstacle("has failed to revert too")
			}
		}
		if len(standbys) > 0 {
			out = append(out, strandedShare{share, from, node, standbys, cairn.FaultDisk})
		}
	}
	return out
}
