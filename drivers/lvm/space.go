package lvm

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// How full a thin pool may get, in percent: from warnAt on the operator is told, from fullAt on nothing new is made.
const (
	warnAt = 80
	fullAt = 90
	// warnMetadataAt is earlier: from 75% on LVM makes neither volumes nor snapshots in a pool with up to 16 MiB of metadata.
	warnMetadataAt = 65
)

// LVM numbers the volumes of a thin pool. The next one gets the highest number that there is and one more, up to lastNumber; then LVM makes none.
const (
	lastNumber = 1<<24 - 1
	manyBefore = lastNumber / 10
)

// Info reports how full the thin pool is. Its metadata counts as well: without room there nothing can be written either.
func (p *Pool) Info(ctx context.Context) (drivers.Info, error) {
	return look(ctx, p.store, "", "info", func(o *op) (drivers.Info, error) {
		pool, err := o.lookAtPool()
		if err != nil {
			return drivers.Info{}, err
		}
		if pool.tags["pool"] != string(o.poolID) {
			return drivers.Info{}, errNoPool
		}
		total := int64(pool.Size)
		info := drivers.Info{
			Total: total, Free: total - int64(float64(total)/100*float64(pool.full())),
			Enforcement: drivers.EnforcedByFileSystem, Layout: drivers.LayoutDevice, Volumes: true, AtomicSnapshots: true,
			Notes: o.notes(pool),
		}
		return o.withoutMissing(info), nil
	})
}

// full is how full the pool is, by data or by metadata.
func (p thinPool) full() percent { return min(100, max(p.Data, p.Metadata)) }

// warning formats a note that needs an operator's action.
func warning(format string, args ...any) string {
	return cairn.WarningPrefix + fmt.Sprintf(format, args...)
}

// groupNotes warns when the metadata area of the volume group is nearly full. The area holds the old
// and the new version of the metadata, so LVM reports half of it as free in an empty group.
func (o *op) groupNotes(g group) []string {
	if usable := g.MetadataSize / 2; g.MetadataFree*100 >= usable*(100-warnAt) {
		return nil
	}
	return []string{warning("the metadata area of volume group %s is more than %d%% full; when it is full, LVM creates no volumes or snapshots; "+
		"delete snapshots, or move volumes to a group created with a larger --metadatasize", o.group, warnAt)}
}

// notes do not change with every percent, for the whole cluster is told of them.
func (o *op) notes(pool thinPool) []string {
	notes := o.groupNotes(pool.group)
	at := o.path(o.thin)
	if pool.Data >= warnAt {
		notes = append(notes, warning("thin pool %s is more than %d%% full; when it is full, writes to its volumes fail; run: lvextend -l +10%%LV %s", at, warnAt, at))
	}
	if pool.Metadata >= warnMetadataAt {
		notes = append(notes, warning("the metadata of thin pool %s is more than %d%% full; from 75%% on LVM creates no snapshots, so replicas fall behind; run: lvextend --poolmetadatasize +256M %s",
			at, warnMetadataAt, at))
	}
	if o.listings.highest.Load() > lastNumber-manyBefore {
		notes = append(notes, warning("LVM has used more than 90%% of the numbers for volumes of thin pool %s, and creates no volume or snapshot after the last one; "+
			"move its volumes to a new thin pool", at))
	}
	if pool.Health != "" {
		notes = append(notes, warning("thin pool %s is not healthy: %s", at, pool.Health))
	}
	if pool.WhenFull == "queue" {
		notes = append(notes, fmt.Sprintf("when thin pool %s is full, writes to its volumes hang for a minute before they fail; to let them fail at once, run: lvchange --errorwhenfull y %s", at, at))
	}
	return notes
}

// checkRoom refuses new volumes in a pool that is nearly full: those that are there will need the rest.
func (o *op) checkRoom() error {
	pool, err := o.lookAtPool()
	if err == nil && pool.full() >= fullAt {
		err = fmt.Errorf("thin pool %s is %.0f%% full, and accepts no new volumes from %d%% on: %w", o.path(o.thin), pool.full(), fullAt, cairn.ErrNoSpace)
	}
	return err
}

// Usage is how much of the volume the thin pool keeps, shared with snapshots or not. LVM says it in hundredths of a percent.
func (p *Pool) Usage(ctx context.Context, id cairn.ReplicaID) (int64, error) {
	return look(ctx, p.store, id, "usage", func(o *op) (int64, error) {
		f, err := o.look()
		if err != nil {
			return 0, err
		}
		if _, err := o.served(f); err != nil { // LVM asks the device
			return 0, err
		}
		if err := flush(f.head); err != nil {
			return 0, err
		}
		rows, err := report[thinPool](o, "lvs", poolColumns, o.path(f.head.Name), func(v thinPool) int64 { return int64(v.Missing) })
		if err == nil && len(rows) != 1 {
			err = fmt.Errorf("logical volume %s: is gone again: %w", o.path(f.head.Name), cairn.ErrUnavailable)
		}
		if err != nil {
			return 0, err
		}
		return int64(float64(rows[0].Size) / 100 * float64(rows[0].Data)), nil
	})
}
