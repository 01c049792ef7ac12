package nodepools

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/newpool"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	maxAddedPools = 64
	// poolChangeTimeout limits one change, which may format a disk.
	poolChangeTimeout = 4 * time.Minute
)

// runChange runs a change after the earlier ones. A caller that gives up does not interrupt it.
func (m *Manager) runChange(ctx context.Context, change func(ctx, serving context.Context) error) error {
	if !m.Cluster.Announced() {
		return fmt.Errorf("node %s: is still starting; try again: %w", m.NodeName, cairn.ErrUnavailable)
	}
	result := make(chan error, 1)
	select {
	case m.changes <- func(serving context.Context) {
		ctx, cancel := context.WithTimeout(serving, poolChangeTimeout)
		defer cancel()
		result <- change(ctx, serving)
	}:
	case <-ctx.Done():
		return fmt.Errorf("node %s: is still changing another pool; try again: %w", m.NodeName, cairn.ErrTimeout)
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("node %s: has not finished, and continues: %w", m.NodeName, cairn.ErrUnknownOutcome)
	}
}

// Add implements peer.PoolManager.
func (m *Manager) Add(ctx context.Context, request *peerv1.AddStorageRequest) (isUnchanged bool, err error) {
	_, name := cairn.PoolID(request.GetPool()).Split()
	want := Spec{
		Name: name, Driver: request.GetDriver(), ReservedPercent: request.GetReservedPercent(), OverSubscriptionPercent: request.GetOverSubscriptionPercent(),
		Storage: cairn.PoolStorage{Location: filepath.Clean(request.GetLocation()), IsAdded: true, MaxSize: request.GetMaxSize(), FileSystem: request.GetFilesystem()},
	}
	if err := newpool.CheckText(request.GetLocation(), request.GetDevice(), request.GetDriver(), request.GetFilesystem()); err != nil {
		return false, err
	}
	var disk newpool.Disk
	if request.GetDevice() != "" {
		if disk, err = newpool.NewDisk(request.GetDevice(), want.Driver, request.GetFilesystem()); err != nil {
			return false, err
		}
		want.Storage.FileSystem = "" // It is that of the disk, and not that of each share.
	}
	if err := m.File.Validate(want); err != nil {
		return false, err
	}
	var have Spec
	err = m.runChange(ctx, func(ctx, serving context.Context) error {
		if have = m.FindSpec(name); have.Name == "" {
			return m.add(ctx, serving, want, disk, request.GetDryRun())
		}
		if want.Storage.IsAdded, want.Storage.UUID = have.Storage.IsAdded, have.Storage.UUID; have != want {
			return fmt.Errorf("has driver %s at %s, and other settings than requested; choose another name, or remove it first: %w", have.Driver, have.Storage.Location, cairn.ErrExists)
		}
		if p := m.Find(cairn.MakePoolID(m.Node, name)); disk.Device != "" && p != nil && (p.MissingDiskError() != nil || !p.Fault().Healthy()) {
			return fmt.Errorf("exists, but its disk is missing or has failed; to use a new disk, format it, mount it at %s, and run: cairn pool replace %s/%s: %w",
				have.Storage.Location, m.NodeName, name, cairn.ErrExists)
		}
		return nil
	})
	return err == nil && have.Name != "", err
}

func (m *Manager) add(ctx, serving context.Context, want Spec, disk newpool.Disk, isDryRun bool) (err error) {
	id, old := cairn.MakePoolID(m.Node, want.Name), m.state.Load()
	if len(m.Added()) >= maxAddedPools {
		return fmt.Errorf("its node has %d added pools, which is the limit: %w", maxAddedPools, cairn.ErrPrecondition)
	}
	view, err := m.Cluster.ReadView(ctx)
	if err != nil {
		return err
	}
	// The pool has left the configuration file while it had replicas. Empty storage must not take its place.
	mustExist := len(slices.Collect(view.ReplicasIn(id))) > 0 && !view.Pool(id).IsLost
	if mustExist && disk.Device != "" {
		return fmt.Errorf("has replicas on other storage; add that storage, or choose another name: %w", cairn.ErrPrecondition)
	}
	root, repositories := m.Host.ReservedPlaces()
	if newpool.Overlaps(root, want.Path()) {
		return fmt.Errorf("overlaps %s, where the kernel's NFS server mounts shares; choose another directory: %w", root, cairn.ErrPrecondition)
	}
	checker := m.newChecker(id, repositories)
	if err := checker.Check(ctx, want.Driver, want.Storage.Location, disk); err != nil || isDryRun {
		return err
	}
	if disk.Device != "" {
		if want.Storage.UUID, err = newpool.Format(ctx, checker.Runner, disk); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				err = fmt.Errorf("%s was formatted, but the pool was not added: %w", disk.Device, err)
			}
		}()
	} else if want.Path() != "" {
		if want.Storage.UUID, err = newpool.FormattedUUID(ctx, checker.Runner, want.Storage.Location); err != nil {
			return err
		}
	}
	p, err := pools.Add(ctx, id, m.File.DataDir, m.newPoolConfig(want), mustExist)
	if err != nil {
		return err
	}
	listed := append(slices.Clone(old.listed), want)
	if _, err = p.Driver().Info(ctx); err == nil {
		err = m.writer.write(listed)
	}
	if err != nil {
		return errors.Join(err, p.Remove())
	}
	m.startUsing(serving, pools.Set{p}, listed)
	m.Logger.Info("pool was added", "pool", want.Name, "driver", want.Driver, "location", want.Storage.Location)
	// Register the pool before the caller reads it back. The publishing loop retries after an error,
	// and wakes the actors.
	if err := m.Host.Register(ctx); err != nil {
		m.Logger.Warn("cannot register the added pool yet", "pool", want.Name, "error", err)
	}
	m.Host.RegisterLater()
	return nil
}

// recordNewDisk keeps the node from mounting a disk that was replaced. After a rejoin, nothing else
// would show that it is outdated. The new disk may be a copy of the old one, and then retains its UUID.
func (m *Manager) recordNewDisk(spec Spec) {
	if spec.Storage.UUID == "" {
		return
	}
	// The replacement has happened, so the caller's deadline must not cancel this.
	ctx, cancel := context.WithTimeout(context.Background(), poolChangeTimeout)
	defer cancel()
	err := m.runChange(ctx, func(ctx, _ context.Context) error {
		id, err := newpool.FormattedUUID(ctx, tool.NewMachine(), spec.Path())
		if err != nil {
			return err
		}
		m.pinned.Lock()
		defer m.pinned.Unlock()
		next := &state{m.Current(), slices.Clone(m.state.Load().listed)}
		for i := range next.listed {
			if next.listed[i].Name == spec.Name {
				next.listed[i].Storage.UUID = id
			}
		}
		m.state.Store(next)
		m.Host.RegisterLater()
		return m.writer.write(next.listed)
	})
	if err != nil {
		m.Logger.Error("cannot record that the pool's disk was replaced; detach the old disk before the next start", "pool", spec.Name, "error", err)
	}
}

func (m *Manager) newChecker(id cairn.PoolID, repositories map[string]string) newpool.Checker {
	checker := newpool.Checker{Pool: id, DataDir: m.File.DataDir, Repositories: repositories, Runner: tool.NewMachine(), LocalDisks: lvm.LocalDisks}
	for _, p := range m.Current() {
		s := m.FindSpec(p.Config.Name)
		checker.Others = append(checker.Others, newpool.Other{Name: s.Name, Driver: s.Driver, Location: s.Storage.Location, IsMissing: p.MissingDiskError() != nil || !p.Fault().Healthy()})
	}
	return checker
}

// Remove implements peer.PoolManager.
func (m *Manager) Remove(ctx context.Context, id cairn.PoolID, isDryRun bool) error {
	return m.runChange(ctx, func(ctx, _ context.Context) error {
		meta, command := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(m.Node)}, &fsm.RemovePool{Pool: id}
		_, name := id.Split()
		p, label := m.Find(id), m.NodeName+"/"+name
		if findSpec(m.File.Pools, name).Name != "" {
			return fmt.Errorf("pool %s: is in the configuration file of its node; remove it there, and restart the server: %w", label, cairn.ErrPrecondition)
		}
		view, err := m.Cluster.ReadView(ctx)
		if err != nil {
			return err
		}
		if err := m.Cluster.Machine().DryRun(meta, command).Err; err != nil {
			return err
		}
		if err := m.checkNoOrphans(ctx, p, len(view.RecordedOrphans(id))); err != nil {
			return fmt.Errorf("pool %s: %w", label, err)
		}
		if isDryRun {
			return nil
		}
		if err := m.unregister(ctx, meta, command); err != nil {
			m.Host.RegisterLater() // The pool remains, but the cluster may have forgotten it.
			return err
		}
		m.Host.RegisterLater() // A registration that has timed out may still arrive.
		if p != nil {
			m.closeRemoved(p)
		}
		return nil
	})
}

// checkNoOrphans searches a working pool. For any other, only the cluster's records count, so that a
// pool whose disk is dead can be removed.
func (m *Manager) checkNoOrphans(ctx context.Context, p *pools.Pool, count int) error {
	if p != nil && p.MissingDiskError() == nil && p.Fault().Healthy() {
		orphans, err := replica.FindOrphans(ctx, p.Driver(), m.Cluster)
		if err != nil {
			return fmt.Errorf("search for orphans: %w", err)
		}
		count = len(orphans)
	}
	if count > 0 {
		return fmt.Errorf("has orphans (%d); manage or delete them first; to list them, run: cairn pool list --unmanaged: %w", count, cairn.ErrInUse)
	}
	return nil
}

// unregister removes a pool from the cluster, and then from the node's list.
func (m *Manager) unregister(ctx context.Context, meta fsm.Meta, command *fsm.RemovePool) error {
	m.pinned.Lock()
	defer m.pinned.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// Detect a full disk first, because a pool that registers again has lost its settings in the cluster.
	if err := m.writer.write(m.state.Load().listed); err != nil {
		return err
	}
	result, err := m.Cluster.Apply(ctx, meta, command)
	if err := cmp.Or(err, result.Err); err != nil {
		return err
	}
	_, name := command.Pool.Split()
	old := m.state.Load()
	next := &state{
		open:   slices.DeleteFunc(slices.Clone(old.open), func(p *pools.Pool) bool { return p.ID == command.Pool }),
		listed: slices.DeleteFunc(slices.Clone(old.listed), func(s Spec) bool { return s.Name == name }),
	}
	if err := m.writer.write(next.listed); err != nil {
		return err
	}
	m.state.Store(next)
	return nil
}

func (m *Manager) closeRemoved(p *pools.Pool) {
	m.stops[p.ID]()
	delete(m.stops, p.ID)
	m.Host.SetPool(p.ID, nil, m.Current())
	if err := p.Remove(); err != nil {
		m.Logger.Warn("cannot release the storage of the removed pool", "pool", p.Config.Name, "error", err)
	}
	m.Logger.Info("pool was removed", "pool", p.Config.Name)
}
