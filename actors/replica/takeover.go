package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// On some pools a standby's live data lags behind its sync points. To take over, the standby must
// then revert to a sync point. The functions below check in advance whether the pool has space for
// the copy, and whether the standby's device is usable.

// takeoverCost is the free space that a standby needs to take over from a sync point.
type takeoverCost struct {
	pool  cairn.PoolID
	point cairn.SnapshotID
	bytes int64
	// isCompared is true once the sync point was compared with the live data. If they are equal,
	// bytes is 0.
	isCompared bool
}

// measureSpaceForTakeover measures the space that a standby needs to become active, once for each
// sync point. No space is needed if the live data already equals the sync point. Checking that may
// read all data, so the check runs only if a full copy would not fit.
func (a *asyncStrategy) measureSpaceForTakeover(ctx context.Context) error {
	row := a.want.Replica
	pool := a.pool()
	sizer, copies := pool.(drivers.RevertSizer)
	if !copies || row.Role != cairn.RoleStandby || a.observeErr != nil || !a.have.isReady() {
		return nil
	}
	newest := a.have.newestSyncPoint()
	if newest == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.stepTimeout(OpRevert))
	defer cancel()
	a.mu.Lock()
	cost := a.syncStates[a.id].cost
	a.mu.Unlock()
	if _, prepared := a.results.done[stepKey{OpPrepare, newest}]; cost.point != newest || prepared {
		bytes, err := sizer.RevertSize(ctx, a.id, newest)
		if err != nil {
			return err
		}
		cost = takeoverCost{pool: row.Pool, point: newest, bytes: bytes}
	}
	if !cost.isCompared && describeSpaceShortage(ctx, sizer, cost.bytes) != "" {
		differs, err := a.syncPoints.mayDifferFromSnapshot(ctx, newest)
		if err != nil {
			return err
		}
		if cost.isCompared = true; !differs {
			cost.bytes = 0
		}
	}
	a.updateSyncState(a.id, func(s *SyncState) { s.cost = cost })
	return nil
}

// deviceInspector is implemented by pools whose volumes are block devices.
type deviceInspector interface {
	// InspectDevice returns the size of a replica's device, and whether the kernel or a program has
	// claimed it. It returns zero values for a file share.
	InspectDevice(drivers.Object) (size int64, isClaimed bool, err error)
}

// checkStandbyDevice records whether a standby's device prevents its takeover. After an error, the
// previous result stays.
func (a *asyncStrategy) checkStandbyDevice(ctx context.Context) error {
	inspector, hasDevices := a.pool().(deviceInspector)
	if !hasDevices || a.want.Replica.Role != cairn.RoleStandby || a.observeErr != nil || !a.have.isReady() {
		return nil
	}
	size, isBlocked, err := inspector.InspectDevice(*a.have.Object)
	if isBlocked {
		ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
		defer cancel()
		isBlocked, err = a.syncPoints.mayDifferFromSnapshot(ctx, a.have.newestSyncPoint())
	}
	if err != nil {
		return err
	}
	obstacle := describeRoundedDevice(a.want.Share.Protocol, a.want.Replica.Want.Size, size)
	if isBlocked {
		obstacle = "has a device that something else on its node uses; lsblk shows a guest's RAID array or volume group that is active on it"
	}
	a.updateSyncState(a.id, func(s *SyncState) { s.deviceObstacle = obstacle })
	return nil
}

// describeRoundedDevice returns a message if a device is too large to be exported, and otherwise "".
func describeRoundedDevice(protocol cairn.Protocol, size, deviceSize int64) string {
	traits := protocol.Traits()
	if !traits.ExportsWholeDevice || deviceSize <= size {
		return ""
	}
	return "has a device that its pool has rounded up, which " + traits.Title + " cannot serve; extend the volume to " + cairn.FormatSize(deviceSize)
}

// flagTakeoverObstacles sets Obstacle in each state whose takeover is known to fail.
func (a *Actor) flagTakeoverObstacles(ctx context.Context, states []SyncState) {
	for i, state := range states {
		if state.deviceObstacle != "" {
			states[i].Obstacle = state.deviceObstacle
		} else if sizer, ok := a.pools()[state.cost.pool].(drivers.RevertSizer); ok && state.cost.point == state.Newest {
			states[i].Obstacle = describeSpaceShortage(ctx, sizer, state.cost.bytes)
		}
	}
}

// describeSpaceShortage returns a message if a copy of the given size is known not to fit, and
// otherwise "". It ignores a pool that does not respond, which the actor reports as a fault.
func describeSpaceShortage(ctx context.Context, pool drivers.RevertSizer, bytes int64) string {
	if bytes == 0 || !errors.Is(pool.CheckCopy(ctx, bytes), cairn.ErrNoSpace) {
		return ""
	}
	const unit = 1 << 20
	return fmt.Sprintf("needs %s of free space to copy its data, and its pool is too full", cairn.FormatSize((bytes+unit-1)/unit*unit))
}
