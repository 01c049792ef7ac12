package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

const (
	// maxMirrorWriters limits the concurrent disk writes of all synchronous volumes of a node.
	maxMirrorWriters = 2048
	// sumCacheSize limits the memory for their checksums.
	sumCacheSize = 128 << 20
	// changeRecordVersion is the command version from which replicas record their changes, and have logs.
	changeRecordVersion = 10
	// A primary that fails is restarted after a pause between these two.
	minLeadPause, maxLeadPause = 20 * time.Millisecond, 5 * time.Second
)

// mirrorVolume is an open replica of a synchronous volume. It outlives passes, and follows a
// primary or serves hosts without the actor.
type mirrorVolume struct {
	*volume.Replica
	logger *slog.Logger
	wake   func() // wakes the replica's actor

	sumsErr        error       // why the checksums could not be created; only the actor uses it
	recordErr      error       // the same for the record of changes and the log
	keyErr         error       // the same for the key
	hasFailingSums atomic.Bool // whether the last poll found that they cannot be stored
	key            atomic.Pointer[openedKey]
	// encryption returns the layer for a term that has just started.
	encryption func(context.Context) (volume.Encryption, error)
	encrypting *volume.Primary // the last primary that got an encrypter; only the actor uses it

	mu sync.Mutex
	// leadEpoch is the epoch in which the replica runs as the primary, or 0.
	leadEpoch   uint64
	stopLeading context.CancelFunc
	primary     *volume.Primary // nil until the takeover is complete
	leadErr     error           // why the last term has ended
	changed     chan struct{}   // closed and replaced when primary or leadErr changes
	fullUntil   time.Time       // see recordFull
	fullTimer   *time.Timer
	// created has the snapshots that replication has created, until the actor finds their rows.
	created map[cairn.SnapshotID]bool
}

func (a *Actor) findMirrorVolume(id cairn.ReplicaID) *mirrorVolume {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mirrors[id]
}

// FindMirror returns the open replica of a synchronous volume, or nil.
func (a *Actor) FindMirror(id cairn.ReplicaID) *mirror.Replica {
	if v := a.findMirrorVolume(id); v != nil {
		return v.Replica.Replica
	}
	return nil
}

// findPrimary returns the running primary of a local replica, or nil.
func (a *Actor) findPrimary(id cairn.ReplicaID) *volume.Primary {
	v := a.findMirrorVolume(id)
	if v == nil {
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.primary
}

// MirrorStatus returns the state of the mirrors of a local primary. It returns nil for any other
// replica.
func (a *Actor) MirrorStatus(primary cairn.ReplicaID) []mirror.MirrorStatus {
	if p := a.findPrimary(primary); p != nil {
		return p.Status()
	}
	return nil
}

// updatePrimary passes the replicated state to a local primary. It must not wait for a pass, which
// may itself be waiting for a mirror to return.
func (a *Actor) updatePrimary(id cairn.ReplicaID) {
	v := a.findMirrorVolume(id)
	if v == nil {
		return
	}
	// Read the view under the lock, so that an older one never follows a newer one.
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.primary == nil {
		return
	}
	view := a.cfg.Viewer.View()
	set, err := readMirrorSet(view, id)
	if err != nil {
		return
	}
	v.primary.Update(set)
	v.primary.Limiter.SetVolume(a.describeSpace(view, id))
	if stored := view.MirrorSet(view.Replica(id).Share); stored != nil && !stored.HasEnoughCopies() {
		v.primary.ForgetSnapshots(func(id cairn.SnapshotID) bool { return !isMirroredSnapshot(view.Snapshot(id)) })
	}
}

func (a *Actor) openMirrorVolume(ctx context.Context, id cairn.ReplicaID, anyPool drivers.Pool) (err error) {
	pool, canMirror := anyPool.(volume.Pool)
	if !canMirror || a.cfg.DialMirror == nil {
		return fmt.Errorf("synchronous replication: %w", cairn.ErrNotSupported)
	}
	v := &mirrorVolume{
		logger: a.cfg.Logger.With("replica", id), changed: make(chan struct{}), created: make(map[cairn.SnapshotID]bool),
		wake: func() { a.cfg.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)}) },
	}
	v.encryption = func(ctx context.Context) (volume.Encryption, error) {
		return a.readEncryption(ctx, v, a.cfg.Viewer.View(), id)
	}
	cfg := volume.ReplicaConfig{
		Store:  volume.Config{Pool: pool, Replica: id, Specs: a.findSpecs(id), Writers: a.mirrorWriters, Changed: v.recordChange, LostLog: v.wake},
		Mirror: a.buildMirrorConfig(id, v), OnFull: v.recordFull,
		ReserveTimeout: a.cfg.StepTimeout, MayUseBallast: func() bool { return a.mayUseBallast(id) },
	}
	if row := a.cfg.Viewer.View().Replica(id); row != nil {
		cfg.Reserve = a.findReserve(row.Pool)
	}
	if v.Replica, err = volume.OpenReplica(ctx, cfg); err != nil {
		return err
	}
	a.enableChecksums(ctx, v)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mirrors[id] = v
	return nil
}

func (a *Actor) unsyncedIn(pool cairn.PoolID) *atomic.Int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.unsynced[pool] == nil {
		a.unsynced[pool] = new(atomic.Int64)
	}
	return a.unsynced[pool]
}

func (a *Actor) buildMirrorConfig(id cairn.ReplicaID, v *mirrorVolume) mirror.Config {
	cfg := mirror.Config{
		SumCache: a.sumCache, Boot: a.cfg.Boot, Timeout: time.Duration(a.cfg.Patience) * time.Second, Logger: v.logger,
		PaceScrub: a.cfg.PaceScrub, PaceCopies: a.cfg.PaceCopies, IsRewritten: isRewritten(a.cfg.Viewer.View(), id),
		Queue:     &a.catchUps,
		Failed:    v.wake,
		IsSilent:  a.cfg.IsNodeSilent,
		IsDeleted: func(snapshot cairn.SnapshotID) bool { return a.isDeletedSnapshot(id, snapshot) },
		Spared:    func() { a.addReport(&fsm.ReportChecksums{Replica: id, HasNewSpares: true}) },
		Report:    func(f mirror.Finding) { a.recordFinding(id, f) },
		Current:   func(asOf time.Time) { a.updateSyncState(id, func(s *SyncState) { s.AsOf = asOf }) },
	}
	if row := a.cfg.Viewer.View().Replica(id); row != nil {
		cfg.Volume, cfg.Unsynced, cfg.LogBudget = row.Share, a.unsyncedIn(row.Pool), a.logBudget(row.Pool)
	}
	cfg.SnapshotSize = func(id cairn.SnapshotID) int64 {
		if snapshot := a.cfg.Viewer.View().Snapshot(id); snapshot != nil {
			return snapshot.Size
		}
		return 0
	}
	cfg.CanRaiseScrubRate = a.cfg.CanRaiseScrubRate
	if a.cfg.StateDir != "" {
		cfg.Loss = a.lossFlag(id)
	}
	return cfg
}

// findSpecs returns the extra specs of a replica's type.
func (a *Actor) findSpecs(id cairn.ReplicaID) map[string]string {
	view := a.cfg.Viewer.View()
	if row := view.Replica(id); row != nil {
		return view.TypeOf(view.Share(row.Share), row).Specs
	}
	return nil
}

func (a *Actor) lossFlag(id cairn.ReplicaID) volume.LossFlag {
	return volume.LossFlag(filepath.Join(a.cfg.StateDir, "failed-sync-"+string(id)))
}

// removeLossFlag removes the flag of a replica whose data or mirror metadata has been deleted.
func (a *Actor) removeLossFlag(id cairn.ReplicaID) error {
	if a.cfg.StateDir == "" {
		return nil
	}
	if isSet, err := a.lossFlag(id).IsSet(); !isSet {
		return err
	}
	return a.lossFlag(id).Clear()
}

// isRewritten reports whether a replica is a primary whose data may have changed while it was closed.
func isRewritten(view *fsm.View, id cairn.ReplicaID) bool {
	row := view.Replica(id)
	if row == nil || row.Role != cairn.RoleActive {
		return false
	}
	set := view.MirrorSet(row.Share)
	return set != nil && set.NeedsRescan
}

// closeMirrorVolume closes a replica if it is open. After a timeout it stays registered, so that
// nothing else uses its data.
func (a *Actor) closeMirrorVolume(ctx context.Context, id cairn.ReplicaID) error {
	v := a.findMirrorVolume(id)
	if v == nil {
		return nil
	}
	v.lead(0, nil)
	if err := v.Close(ctx); err != nil {
		return err
	}
	a.mu.Lock()
	delete(a.mirrors, id)
	a.mu.Unlock()
	return v.CloseFiles()
}

// enableChecksums gives a replica checksums, a record of changes and a log, each once no node can return
// to a release without it. After a failure, as on a full pool, the replica serves without, and the next pass
// tries again.
func (a *Actor) enableChecksums(ctx context.Context, v *mirrorVolume) {
	version := a.cfg.Viewer.View().CommandVersion()
	needsRecord := version >= changeRecordVersion && (!v.RecordsChanges() || !v.HasLog())
	if v.Checksums().IsEnabled && !needsRecord || version < fsm.ChecksumsVersion {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	err := v.CreateChecksums(ctx)
	if err == nil && needsRecord {
		v.recordErr = v.CreateLog(ctx)
	}
	if err != nil && v.sumsErr == nil {
		v.logger.Warn("mirror: cannot create the replica's checksums; retrying", "error", err)
	}
	v.sumsErr = err
	a.findings.wake()
}

// checkSums returns why the replica's checksums cannot be created or stored. It accepts a nil volume.
func (v *mirrorVolume) checkSums() error {
	if v == nil {
		return nil
	}
	if status := v.Checksums(); status.IsEnabled {
		return cmp.Or(wrapError("store the checksums", status.Err), v.recordErr)
	}
	return wrapError("create the checksums", v.sumsErr)
}

// Close flushes and closes the synchronous volumes, so that a reboot loses none of their writes.
// No pass may be running.
func (a *Actor) Close(ctx context.Context) error {
	a.mu.Lock()
	ids := slices.Collect(maps.Keys(a.mirrors))
	a.mu.Unlock()
	var group errgroup.Group
	for _, id := range ids {
		group.Go(func() error { return wrapError("replica "+string(id), a.closeMirrorVolume(ctx, id)) })
	}
	closed := make(chan error, 1)
	go func() { closed <- group.Wait() }()
	select {
	case err := <-closed:
		return err
	case <-ctx.Done():
		return fmt.Errorf("flush synchronous volumes: %w", ctx.Err())
	}
}

func (v *mirrorVolume) recordChange(snapshot cairn.SnapshotID) {
	v.mu.Lock()
	if snapshot != "" && !IsInternalSnapshot(snapshot) {
		v.created[snapshot] = true
	}
	isPrimary := v.leadEpoch != 0
	v.mu.Unlock()
	// On the primary, the actor has made the change itself. A wake would retry a failure at once.
	if !isPrimary {
		v.wake()
	}
}

// lead makes the replica run as the primary in an epoch, or stops that if the epoch is 0.
func (v *mirrorVolume) lead(epoch uint64, cluster mirror.Cluster) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if epoch == v.leadEpoch {
		return
	}
	if v.leadEpoch != 0 {
		v.stopLeading()
	}
	if v.leadEpoch, v.primary, v.leadErr = epoch, nil, nil; epoch != 0 {
		var ctx context.Context
		ctx, v.stopLeading = context.WithCancel(context.Background())
		go v.runTerms(ctx, cluster)
	}
}

// runTerms starts one term after another. It does not depend on the actor, whose calls block if the
// disk hangs.
func (v *mirrorVolume) runTerms(ctx context.Context, cluster mirror.Cluster) {
	for pause := time.Duration(0); ; {
		start := time.Now()
		err := v.Lead(ctx, cluster, v.encryption, func(p *volume.Primary) { v.publish(ctx, p, nil) })
		v.publish(ctx, nil, err)
		if time.Since(start) > 2*maxLeadPause {
			pause = 0
		}
		if pause == 0 && ctx.Err() == nil && !errors.Is(err, cairn.ErrStale) {
			v.logger.Warn("mirror: the primary has stopped; restarting it", "error", err)
		}
		pause = min(max(2*pause, minLeadPause), maxLeadPause)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

func (v *mirrorVolume) publish(ctx context.Context, p *volume.Primary, err error) {
	if ctx.Err() == nil && mirror.IsNoSpace(err) {
		v.recordFull()
	}
	v.mu.Lock()
	if ctx.Err() == nil {
		v.primary, v.leadErr = p, err
		close(v.changed)
		v.changed = make(chan struct{})
	}
	v.mu.Unlock()
	v.wake()
}

// awaitPrimary returns the primary once the takeover is complete. It returns an error when ctx is
// done, or when the replica has lost the active role.
func (v *mirrorVolume) awaitPrimary(ctx context.Context) (*volume.Primary, error) {
	for {
		v.mu.Lock()
		p, err, changed := v.primary, v.leadErr, v.changed
		v.mu.Unlock()
		switch {
		case p != nil:
			return p, nil
		case errors.Is(err, mirror.ErrHandedOver) || errors.Is(err, errNotPrimary):
			return nil, err
		case ctx.Err() != nil && err != nil, errors.Is(err, mirror.ErrLogDamaged):
			// Do not wrap the error, whose sentinel may describe another replica.
			return nil, fmt.Errorf("cannot start as the primary: %s", err.Error())
		case ctx.Err() != nil:
			return nil, fmt.Errorf("has not yet started as the primary: %w", cairn.ErrTimeout)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
