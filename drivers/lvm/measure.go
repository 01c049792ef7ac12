package lvm

import (
	"context"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// Measure returns the space used by all replicas, with two runs of lvs. The usage of a thin
// snapshot is usually unknown: LVM reports it only for active volumes, and a snapshot is active
// only while it is being read.
func (p *store) Measure(ctx context.Context) (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
	return calls.Measure(ctx, &p.calls, func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
		o := &op{store: p, ctx: ctx}
		listed, err := o.listVolumes()
		if err != nil {
			return nil, err
		}
		allocated, err := o.queryAllocatedBytes()
		if err != nil {
			return nil, err
		}
		all := make(map[cairn.ReplicaID]drivers.ReplicaUsage)
		err = o.forEachReplica(listed, func(replicaOp *op, f replicaVolumes) error {
			if !f.isReady() {
				return nil
			}
			holding := drivers.ReplicaUsage{Amount: replicaOp.volumeUsage(f.head, allocated), Snapshots: make(map[cairn.SnapshotID]drivers.Amount)}
			for _, v := range f.snapshots {
				if v.tags["state"] == "" {
					holding.Snapshots[cairn.SnapshotID(v.tags["snapshot"])] = replicaOp.volumeUsage(v, allocated)
				}
			}
			all[replicaOp.id] = holding
			return nil
		})
		return all, err
	})
}

// queryAllocatedBytes returns the space allocated in the thin pool to each active volume, by name.
func (o *op) queryAllocatedBytes() (map[string]int64, error) {
	allocated := make(map[string]int64)
	if o.isThick() {
		return allocated, nil
	}
	type row struct {
		Name    string `json:"lv_name"`
		Size    number `json:"lv_size"`
		Missing number `json:"vg_missing_pv_count"`
		// Data is the allocated percentage of the volume. It is a string, so that "" (unknown)
		// differs from 0.
		Data string `json:"data_percent"`
	}
	rows, err := queryLVMReport[row](o, "lvs", "lv_name,lv_size,vg_missing_pv_count,data_percent", o.group, func(r row) int64 { return int64(r.Missing) })
	for _, r := range rows {
		if data, err := strconv.ParseFloat(r.Data, 64); err == nil {
			allocated[r.Name] = int64(float64(r.Size) / 100 * data)
		}
	}
	return allocated, err
}

// volumeUsage returns the space that a volume uses. A thick volume uses its full size. For a file
// share it returns the usage that the file system reports, because the thin pool also counts blocks
// that the file system has freed.
func (o *op) volumeUsage(v volume, allocated map[string]int64) drivers.Amount {
	amount := drivers.Amount{Bytes: drivers.Unknown, Exclusive: drivers.Unknown}
	bytes, active := allocated[v.Name]
	switch {
	case o.isThick():
		amount.Bytes = int64(v.Size)
	case o.files != nil && v.tags["snapshot"] == "":
		var fs unix.Statfs_t
		if isMounted, _ := o.mountState(v); isMounted && unix.Statfs(o.exportRoot(v), &fs) == nil {
			amount.Bytes = int64(fs.Blocks-fs.Bfree) * fs.Bsize
		}
	case active:
		amount.Bytes = bytes
	}
	return amount
}
