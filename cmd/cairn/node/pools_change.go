package node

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

// poolManager implements peer.PoolManager.
//
// addedPoolsFile decides which pools the node has after a restart. A pool enters it after its
// storage has Cairn's ownership tag and before the cluster knows it, and leaves it after the cluster
// has forgotten it. The cluster therefore never places a replica in a pool that a restart would
// lose, and repeating an interrupted command completes it.
type poolManager struct{ *Node }

func (m poolManager) Find(id cairn.PoolID) *pools.Pool { return m.pools.find(id) }

// runChange runs a change after the earlier ones. A caller that gives up does not interrupt it.
func (m poolManager) runChange(ctx context.Context, change func(ctx, serving context.Context) error) error {
	if !m.member.Announced() {
		return fmt.Errorf("node %s: is still starting; try again: %w", m.member.Identity().Name, cairn.ErrUnavailable)
	}
	result := make(chan error, 1)
	select {
	case m.pools.changes <- func(serving context.Context) {
		ctx, cancel := context.WithTimeout(serving, poolChangeTimeout)
		defer cancel()
		result <- change(ctx, serving)
	}:
	case <-ctx.Done():
		return fmt.Errorf("node %s: is still changing another pool; try again: %w", m.member.Identity().Name, cairn.ErrTimeout)
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("node %s: has not finished, and continues: %w", m.member.Identity().Name, cairn.ErrUnknownOutcome)
	}
}

func (m poolManager) Add(ctx context.Context, request *peerv1.AddStorageRequest) (isUnchanged bool, err error) {
	_, name := cairn.PoolID(request.GetPool()).Split()
	want := poolSettings{
		Name: name, Driver: request.GetDriver(), ReservedPercent: request.GetReservedPercent(), OverSubscriptionPercent: request.GetOverSubscriptionPercent(),
		Storage: cairn.PoolStorage{Location: filepath.Clean(request.GetLocation()), IsAdded: true, MaxSize: request.GetMaxSize(), FileSystem: request.GetFilesystem()},
	}
	if err := newpool.CheckText(request.GetLocation(), request.GetDevice(), request.GetDriver(), request.GetFilesystem()); err != nil {
		return false, err
	}
	if err := want.validate(); err != nil {
		return false, err
	}
	if request.GetDevice() != "" && want.Driver != DriverBtrfs {
		return false, fmt.Errorf("driver %s: Cairn formats a device only for btrfs; prepare the storage yourself: %w", want.Driver, cairn.ErrInvalid)
	}
	var have poolSettings
	err = m.runChange(ctx, func(ctx, serving context.Context) error {
		if have = m.findPoolSettings(name); have.Name == "" {
			return m.add(ctx, serving, want, request.GetDevice(), request.GetDryRun())
		}
		if want.Storage.IsAdded, want.Storage.UUID = have.Storage.IsAdded, have.Storage.UUID; have != want {
			return fmt.Errorf("has driver %s at %s, and other settings than requested; choose another name, or remove it first: %w", have.Driver, have.Storage.Location, cairn.ErrExists)
		}
		return nil
	})
	return err == nil && have.Name != "", err
}

func (m poolManager) add(ctx, serving context.Context, want poolSettings, device string, isDryRun bool) (err error) {
	id, old := cairn.MakePoolID(m.member.Identity().Node, want.Name), m.pools.list.Load()
	if len(old.added) >= maxAddedPools {
		return fmt.Errorf("its node has %d added pools, which is the limit: %w", maxAddedPools, cairn.ErrPrecondition)
	}
	view, err := m.member.ReadView(ctx)
	if err != nil {
		return err
	}
	// The pool has left the configuration file while it had replicas. Empty storage must not take its place.
	mustExist := len(slices.Collect(view.ReplicasIn(id))) > 0 && !view.Pool(id).IsLost
	if mustExist && device != "" {
		return fmt.Errorf("has replicas on other storage; add that storage, or choose another name: %w", cairn.ErrPrecondition)
	}
	if root := m.served().config.kernelNFSRoot(); overlaps(root, want.config().Path) {
		return fmt.Errorf("overlaps %s, where the kernel's NFS server mounts shares; choose another directory: %w", root, cairn.ErrPrecondition)
	}
	checker := m.newChecker(id)
	if err := checker.Check(ctx, want.Driver, want.Storage.Location, device); err != nil || isDryRun {
		return err
	}
	if device != "" {
		if want.Storage.UUID, err = newpool.Format(ctx, checker.Runner, device); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				err = fmt.Errorf("%s was formatted, but the pool was not added: %w", device, err)
			}
		}()
	} else if want.config().Path != "" {
		if want.Storage.UUID, err = newpool.FormattedUUID(ctx, checker.Runner, want.Storage.Location); err != nil {
			return err
		}
	}
	config, err := m.newPoolOpener(want.config(), want.Storage)
	if err != nil {
		return err
	}
	p, err := pools.Add(ctx, id, m.config.DataDir, config, mustExist)
	if err != nil {
		return err
	}
	next := &poolList{append(slices.Clone(old.open), p), append(slices.Clone(old.added), want)}
	if _, err = p.Driver().Info(ctx); err == nil {
		err = m.saveAdded(next.added)
	}
	if err != nil {
		return errors.Join(err, p.Remove())
	}
	m.actor.SetPool(id, p.Driver())
	m.free.SetPools(next.open)
	m.startPool(serving, p)
	m.publishing.Lock()
	m.pools.list.Store(next)
	m.publishing.Unlock()
	m.logger.Info("pool was added", "pool", want.Name, "driver", want.Driver, "location", want.Storage.Location)
	// Register the pool before the caller reads it back. The publishing loop retries after an error,
	// and wakes the actors.
	if err := m.publishNodeAndPools(ctx); err != nil {
		m.logger.Warn("cannot register the added pool yet", "pool", want.Name, "error", err)
	}
	m.handlePoolChange()
	return nil
}

func (m poolManager) saveAdded(added []poolSettings) error {
	return writeAddedPools(m.config.DataDir, slices.Concat(added, m.pools.shadowed))
}

func (m poolManager) newChecker(id cairn.PoolID) newpool.Checker {
	checker := newpool.Checker{Pool: id, DataDir: m.config.DataDir, Repositories: map[string]string{}, Runner: tool.NewMachine(), LocalDisks: lvm.LocalDisks}
	for _, p := range m.pools.current() {
		s := m.findPoolSettings(p.Config.Name)
		checker.Others = append(checker.Others, newpool.Other{Name: s.Name, Driver: s.Driver, Location: s.Storage.Location, IsMissing: p.MissingDiskError() != nil || !p.Fault().Healthy()})
	}
	for name, r := range m.clusterRepositories() {
		checker.Repositories[name] = r.Location
	}
	for name, r := range m.config.Backups {
		checker.Repositories[name] = r.Repository
	}
	return checker
}

func (m poolManager) Remove(ctx context.Context, id cairn.PoolID, isDryRun bool) error {
	return m.runChange(ctx, func(ctx, _ context.Context) error {
		self := m.member.Identity()
		meta, command := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(self.Node)}, &fsm.RemovePool{Pool: id}
		_, name := id.Split()
		p, label := m.pools.find(id), self.Name+"/"+name
		if p != nil && !p.Config.IsAdded {
			return fmt.Errorf("pool %s: is in the configuration file of its node; remove it there, and restart the server: %w", label, cairn.ErrPrecondition)
		}
		view, err := m.member.ReadView(ctx)
		if err != nil {
			return err
		}
		if err := m.member.Machine().DryRun(meta, command).Err; err != nil {
			return err
		}
		if err := m.checkNoOrphans(ctx, p, len(view.RecordedOrphans(id))); err != nil {
			return fmt.Errorf("pool %s: %w", label, err)
		}
		if isDryRun {
			return nil
		}
		if err := m.unregister(ctx, meta, command); err != nil {
			m.handlePoolChange() // The pool remains, but the cluster may have forgotten it.
			return err
		}
		m.requestNodeRepublish() // A registration that has timed out may still arrive.
		if p != nil {
			m.closeRemoved(p)
		}
		return nil
	})
}

// checkNoOrphans searches a working pool. For any other, only the cluster's records count, so that a
// pool whose disk is dead can be removed.
func (m poolManager) checkNoOrphans(ctx context.Context, p *pools.Pool, count int) error {
	if p != nil && p.MissingDiskError() == nil && p.Fault().Healthy() {
		orphans, err := replica.FindOrphans(ctx, p.Driver(), m.member)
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
func (m poolManager) unregister(ctx context.Context, meta fsm.Meta, command *fsm.RemovePool) error {
	m.publishing.Lock()
	defer m.publishing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// Detect a full disk first, because a pool that registers again has lost its settings in the cluster.
	if err := m.saveAdded(m.pools.added()); err != nil {
		return err
	}
	result, err := m.member.Apply(ctx, meta, command)
	if err := cmp.Or(err, result.Err); err != nil {
		return err
	}
	_, name := command.Pool.Split()
	old := m.pools.list.Load()
	next := &poolList{
		open:  slices.DeleteFunc(slices.Clone(old.open), func(p *pools.Pool) bool { return p.ID == command.Pool }),
		added: slices.DeleteFunc(slices.Clone(old.added), func(s poolSettings) bool { return s.Name == name }),
	}
	if err := m.saveAdded(next.added); err != nil {
		return err
	}
	m.pools.list.Store(next)
	return nil
}

func (m poolManager) closeRemoved(p *pools.Pool) {
	m.pools.stops[p.ID]()
	delete(m.pools.stops, p.ID)
	m.actor.SetPool(p.ID, nil)
	m.free.SetPools(m.pools.current())
	if err := p.Remove(); err != nil {
		m.logger.Warn("cannot release the storage of the removed pool", "pool", p.Config.Name, "error", err)
	}
	m.logger.Info("pool was removed", "pool", p.Config.Name)
}
