package replica

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// syncTime records that a sync point had all writes until AsOf. An idle share gets no new sync points,
// so without this record a standby that restarts would seem to lack the whole idle time. A record never
// becomes false, and a lost one only raises the estimate of a failover's loss.
type syncTime struct {
	SyncPoint cairn.SnapshotID
	AsOf      time.Time
}

func (a *Actor) syncTimesPath() string { return filepath.Join(a.cfg.StateDir, "sync-times.json") }

// loadSyncTimes returns what the previous process has saved.
func (a *Actor) loadSyncTimes() (times map[cairn.ReplicaID]syncTime) {
	if a.cfg.StateDir == "" {
		return nil
	}
	text, err := record.ReadFile(a.syncTimesPath())
	if err == nil && len(text) > 0 {
		err = json.Unmarshal(text, &times)
	}
	if err != nil {
		a.cfg.Logger.Warn("standbys: cannot read when they were last in sync, and use the times of their sync points", "file", a.syncTimesPath(), "error", err)
		return nil
	}
	// A time in the future would hide the writes until then.
	maps.DeleteFunc(times, func(_ cairn.ReplicaID, t syncTime) bool { return t.AsOf.After(a.cfg.Now()) })
	return times
}

// SaveSyncTimes stores in StateDir until when this node's standbys had all writes, if that has changed.
// The node must have applied the leader's log, and calls must not overlap.
func (a *Actor) SaveSyncTimes(context.Context) error {
	times := make(map[cairn.ReplicaID]syncTime)
	a.mu.Lock()
	saved := a.syncTimes
	maps.Copy(times, saved)
	for id, state := range a.syncStates {
		if !state.AsOf.IsZero() {
			times[id] = syncTime{state.Newest, state.AsOf}
		}
	}
	a.mu.Unlock()
	view := a.cfg.Viewer.View()
	maps.DeleteFunc(times, func(id cairn.ReplicaID, _ syncTime) bool {
		row := view.Replica(id)
		return row == nil || row.Role != cairn.RoleStandby || !view.FailsOverAsync(view.Share(row.Share))
	})
	if a.cfg.StateDir == "" || maps.Equal(times, saved) {
		return nil
	}
	text, err := json.Marshal(times)
	if err == nil {
		err = record.WriteFile(a.syncTimesPath(), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("file %s: %w", a.syncTimesPath(), err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.syncTimes = times
	return nil
}
