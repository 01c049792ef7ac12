package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// CheckRevertFits returns an error if a mirror needs more than some bytes to follow a revert. Hosts would
// wait for it, and nothing could undo the revert.
func (p *Primary) CheckRevertFits(ctx context.Context, id cairn.SnapshotID, free int64) error {
	if p.Size() <= free {
		return nil
	}
	target, err := p.r.openSource(ctx, id)
	if err != nil {
		return err
	}
	defer target.Close()
	affected, err := p.findAffected(ctx, target)
	if err != nil || affected.Total() <= free {
		return err
	}
	p.mu.Lock()
	if n := len(p.snapshots); n > 0 {
		id = p.snapshots[n-1]
	}
	p.mu.Unlock()
	newest, err := p.r.salvageSnapshot(ctx, id)
	if err != nil {
		return err
	}
	defer newest.Close()
	var needed int64
	for window := range affected.Pieces(sumsWindow) {
		count, err := countNewBlocks(ctx, window, target, p.r.live(), newest)
		if err != nil && !errors.Is(err, checksum.ErrUncertain) {
			return err
		}
		needed += count * blockSize
	}
	if needed > free {
		return fmt.Errorf("the mirrors need %s for the revert, but their pools have %s; delete newer snapshots, or free other space",
			cairn.FormatSize(needed), cairn.FormatSize(free))
	}
	return nil
}

// countNewBlocks counts the target's blocks that would fill a hole, or replace one that a snapshot holds.
func countNewBlocks(ctx context.Context, r drivers.Range, target, live, newest *source) (count int64, _ error) {
	wanted, err := target.Sums(ctx, r)
	if wanted == nil {
		return 0, err
	}
	current, err := storedSums(ctx, live, r)
	if err != nil {
		return 0, err
	}
	held, err := storedSums(ctx, newest, r)
	if err != nil { // It may hold any of them.
		held = current
	}
	for i, sum := range wanted {
		if sum != 0 && sum != current[i] && (current[i] == 0 || current[i] == held[i]) {
			count++
		}
	}
	return count, ctx.Err()
}
