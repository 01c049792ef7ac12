package replica

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
)

// Fencer removes exports that this node may no longer serve. It watches exporters that consult the
// guard only when an export is created, such as the kernel's NFS server. Another node may become
// the writer as soon as this node's lease expires, so these exports must not outlive the lease.
//
// The Fencer first seals the replica if the pool supports that, which also stops clients with open
// files. When the guard accepts the replica again, the Fencer wakes its actor to restore the
// export.
type Fencer struct {
	Actor *Actor
	Guard drivers.Guard
	// Protocols lists the protocols whose exporters the Fencer watches.
	Protocols []cairn.Protocol
	Wake      func(actors.Key)
	// Every is the interval at which the Fencer checks whether this node may still serve its
	// exports. The default is 100 ms. The lease's safety margin must exceed this interval plus the
	// time to fence an export.
	Every time.Duration
	// AwaitPoolsUntil is the time until which the unreachable exports of missing pools stay. It is for
	// a server that makes their clients wait, but gives them errors once the export is removed.
	AwaitPoolsUntil time.Time

	fenced map[cairn.ReplicaID]uint64 // Epoch of each fenced replica.
}

// Run checks the exports periodically until ctx is cancelled.
func (f *Fencer) Run(ctx context.Context) {
	if len(f.Protocols) == 0 {
		return
	}
	every := f.Every
	if every <= 0 {
		every = 100 * time.Millisecond
	}
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	for {
		f.fenceForbiddenExports(ctx)
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// fenceForbiddenExports fences each writable export that this node may no longer serve, according
// to f.Guard. When a fenced replica may be served again, it wakes the replica's actor.
func (f *Fencer) fenceForbiddenExports(ctx context.Context) {
	if f.fenced == nil {
		f.fenced = make(map[cairn.ReplicaID]uint64)
	}
	for _, protocol := range f.Protocols {
		table := f.Actor.exportTables()[protocol]
		for _, spec := range table.writableExports(ctx) {
			if err := f.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil && !canAwaitLease(protocol, spec, err) && !f.canAwaitPool(spec, err) {
				f.fenceExport(ctx, table, spec, err)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(f.fenced)) {
		if f.Guard.Check(id, f.fenced[id]) == nil {
			delete(f.fenced, id)
			f.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)})
		}
	}
}

// canAwaitLease reports whether an export may stay while the node has no lease, as during an
// election. The gate blocks the clients of a share on a volume, and its device holds all requests.
// A dedicated NFS server is stopped anyway: it would expire the locks of its blocked clients,
// whereas they can reclaim them from the next one.
func canAwaitLease(protocol cairn.Protocol, spec drivers.ExportSpec, reason error) bool {
	isOnVolume := spec.Primary != nil && protocol.VolumeCapability() != ""
	return errors.Is(reason, errNoLease) && isOnVolume && spec.Fenced && (protocol != cairn.ProtocolNFS || !spec.Address.IsValid())
}

// canAwaitPool reports whether an export may stay while its pool is missing. An export that is
// listed without rules serves no client until it is exported again, which the guard must permit.
// One with automatic failover is removed anyway, because it would keep the gate closed.
func (f *Fencer) canAwaitPool(spec drivers.ExportSpec, reason error) bool {
	return errors.Is(reason, errPoolMissing) && len(spec.Rules) == 0 && !spec.Fenced && !spec.Address.IsValid() && time.Now().Before(f.AwaitPoolsUntil)
}

// fenceExport makes one replica read-only and unexports it. If the unexport fails, the next
// periodic check retries.
func (f *Fencer) fenceExport(ctx context.Context, table *exportTable, spec drivers.ExportSpec, reason error) {
	id := spec.ID.Replica
	log := f.Actor.cfg.Logger.With("replica", id, "share", spec.Share, "reason", reason)
	// The gate opens as soon as the lease returns, and clients would then get errors from a read-only
	// replica. They wait instead once the unexport has removed their service address.
	mayReopen := errors.Is(reason, errNoLease) && spec.Fenced && spec.Address.IsValid()
	if !mayReopen {
		f.sealReplica(ctx, spec, log)
	}
	unexportCtx, cancel := context.WithTimeout(ctx, f.Actor.cfg.StepTimeout)
	defer cancel()
	err := table.unexport(unexportCtx, spec.ID)
	if mayReopen && f.Guard.Check(id, spec.Epoch) != nil {
		f.sealReplica(ctx, spec, log)
	}
	if err != nil {
		log.Error("fence: cannot unexport the share; it is still served", "error", err)
		return
	}
	f.fenced[id] = spec.Epoch
	log.Warn("share is fenced and stays unexported until this node may serve it again")
}

// sealReplica leaves a synchronous volume writable, because it may already follow the next primary.
// It also skips a failed disk, on which sealing could hang.
func (f *Fencer) sealReplica(ctx context.Context, spec drivers.ExportSpec, log *slog.Logger) {
	ctx, cancel := context.WithTimeout(ctx, f.Actor.cfg.StepTimeout)
	defer cancel()
	view := f.Actor.cfg.Viewer.View()
	if row := view.Replica(spec.ID.Replica); row != nil && spec.Primary == nil && view.Pool(row.Pool).Fault.Code != cairn.FaultDisk {
		if sealer, ok := f.Actor.pools()[row.Pool].(drivers.Sealer); ok {
			if err := sealer.Seal(ctx, row.ID, spec.Epoch); err != nil {
				log.Error("fence: cannot seal the replica; the pool still accepts writes", "error", err)
			}
		}
	}
}
