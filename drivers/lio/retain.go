package lio

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"path"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// retainFor is how long an earlier process's target is kept for its persistent reservation, waiting
// to be exported again. Meanwhile the target keeps its disk open, which blocks a revert or deletion
// of the replica.
const retainFor = 10 * time.Minute

// retainedTarget is a paused target of an earlier process whose disk has a persistent reservation.
type retainedTarget struct {
	name, disk string
	expiry     *time.Timer
}

// diskAlias encodes the epoch and file ID for a disk's configfs alias attribute. After a restart,
// the disk is reused only if its alias still matches.
func diskAlias(cfg iscsi.TargetConfig) string {
	if cfg.IsMirrored {
		return fmt.Sprintf("%s,epoch=%d", mirroredAlias, cfg.Epoch)
	}
	return fmt.Sprintf("epoch=%d,file=%s", cfg.Epoch, cfg.FileID)
}

// pauseOrRemoveOldTarget pauses a target of an earlier process if one of its hosts holds a
// persistent reservation, and otherwise removes it.
func (s *Server) pauseOrRemoveOldTarget(ctx context.Context, name string) error {
	if err := s.Pause(ctx, name); err != nil {
		return err
	}
	group := portalGroupPath(name)
	holder, err := s.reservationHolder(group)
	if err != nil {
		return err
	}
	acls, err := s.files.List(group + "/acls")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if !slices.Contains(acls, holder) {
		return s.Shut(ctx, name)
	}
	portals, err := s.files.List(group + "/np")
	if err != nil {
		return err
	}
	for _, portal := range portals {
		if !slices.ContainsFunc(s.config.Listen, func(at netip.AddrPort) bool { return at.String() == portal }) {
			return s.dropReservation(ctx, name, "iscsi.listen has changed")
		}
	}
	disk, err := s.files.Target(lunPath(group) + "/disk")
	if err != nil {
		return err
	}
	serial := path.Base(disk)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retained[serial] = retainedTarget{name: name, disk: disk, expiry: time.AfterFunc(retainFor, func() { s.expireRetainedTarget(serial) })}
	return nil
}

func (s *Server) hasRetainedTarget(serial string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.retained[serial]
	return ok
}

// reuseOrRemoveRetainedTarget looks for a target of cfg's disk that was kept from an earlier
// process. It reuses the target if its name, epoch and file match cfg, and otherwise removes it.
func (s *Server) reuseOrRemoveRetainedTarget(ctx context.Context, cfg iscsi.TargetConfig) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, ok := s.retained[cfg.Disk.Serial]
	if !ok {
		return nil
	}
	alias, err := s.readAttr(old.disk + "/alias")
	if errors.Is(err, fs.ErrNotExist) || err == nil && (old.name != cfg.Name || alias != diskAlias(cfg)) {
		err = s.dropReservation(ctx, old.name, "the volume has changed")
	}
	if err != nil {
		return err
	}
	old.expiry.Stop()
	delete(s.retained, cfg.Disk.Serial)
	return nil
}

// expireRetainedTarget removes an earlier process's target that was not exported again within
// retainFor.
func (s *Server) expireRetainedTarget(serial string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, ok := s.retained[serial]
	if !ok {
		return
	}
	if err := s.dropReservation(context.Background(), old.name, "the volume was not exported again"); err != nil {
		s.config.Logger.Error("lio: cannot remove a target of an earlier process", "target", old.name, "error", err)
		old.expiry.Reset(retainFor)
		return
	}
	delete(s.retained, serial)
}

func (s *Server) dropReservation(ctx context.Context, name, reason string) error {
	s.config.Logger.Warn("lio: removing a target of an earlier process, with its persistent reservation", "target", name, "reason", reason)
	return s.Shut(ctx, name)
}

// Close stops the timers that remove an earlier process's paused targets. The kernel keeps serving
// the open targets.
func (s *Server) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, old := range s.retained {
		old.expiry.Stop()
	}
	if watcher := s.watcher; watcher != nil {
		s.watcher = nil
		return watcher.events.Close()
	}
	return nil
}
