package loops

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// lastSpacePercent is the usage at which writes to a share are about to fail.
	lastSpacePercent = 95
	// spaceMargin keeps a share near a level from sending one alert after another.
	spaceMargin = 5
)

// CheckSpace compares the usage of the file shares that a pool serves with their sizes. used returns
// false for a replica that has not been measured.
func (t *Tracker) CheckSpace(view *fsm.View, pool cairn.PoolID, used func(cairn.ReplicaID) (int64, bool)) {
	row := view.Pool(pool)
	if row == nil {
		return
	}
	for r := range view.ReplicasOn(row.Node) {
		share := view.Share(r.Share)
		if r.Pool != pool || !hasSpaceCheck(share, r) {
			continue
		}
		if bytes, isKnown := used(r.ID); isKnown {
			t.checkLevel(cairn.LoopID{Loop: cairn.LoopSpace, Instance: string(r.ID)}, share, bytes, share.WarningPercent())
			t.checkLevel(cairn.LoopID{Loop: cairn.LoopLastSpace, Instance: string(r.ID)}, share, bytes, max(share.WarningPercent(), lastSpacePercent))
		}
	}
}

func hasSpaceCheck(share *cairn.Share, r *cairn.Replica) bool {
	return share.Active == r.ID && !share.Deleted() && share.WarningPercent() > 0
}

// checkLevel omits the exact usage from its message, because each new message is a log entry.
func (t *Tracker) checkLevel(id cairn.LoopID, share *cairn.Share, used, percent int64) {
	err := fmt.Errorf("the share has reached %d%% of its %s", percent, cairn.FormatSize(share.Size))
	if state, _ := t.getLoopState(id); state.lastError == err.Error() {
		percent = max(percent-spaceMargin, 1)
	}
	if used < share.Size/100*percent {
		err = nil
	}
	t.RecordResult(id, err)
}
