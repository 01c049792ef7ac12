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

// retainFor is how long a target of an earlier process waits to be exported again. It keeps its disk
// open, which blocks a revert or deletion of the replica.
const retainFor = 10 * time.Minute

// retained is a paused target of an earlier process, whose disk has a persistent reservation.
type retained struct {
	name, disk string
	expiry     *time.Timer
}

// identity is stored as a disk's alias. A later process uses the disk only if it is the same.
func identity(door iscsi.Door) string {
	return fmt.Sprintf("epoch=%d,file=%s", door.Epoch, door.FileID)
}

// retainOrShut pauses a target of an earlier process if one of its hosts holds a reservation, and
// otherwise removes it.
func (s *Server) retainOrShut(ctx context.Context, name string) error {
	if err := s.Pause(ctx, name); err != nil {
		return err
	}
	group := groupOf(name)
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
	disk, err := s.files.Target(lunOf(group) + "/disk")
	if err != nil {
		return err
	}
	serial := path.Base(disk)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retained[serial] = retained{name: name, disk: disk, expiry: time.AfterFunc(retainFor, func() { s.expire(serial) })}
	return nil
}

func (s *Server) isRetained(serial string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.retained[serial]
	return ok
}

// adopt ends the retention of the door's disk. The target stays only if it is exactly this door's.
func (s *Server) adopt(ctx context.Context, door iscsi.Door) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, ok := s.retained[door.Disk.Serial]
	if !ok {
		return nil
	}
	alias, err := s.read(old.disk + "/alias")
	if err == nil && (old.name != door.Name || alias != identity(door)) {
		err = s.dropReservation(ctx, old.name, "the volume has changed")
	}
	if err != nil {
		return err
	}
	old.expiry.Stop()
	delete(s.retained, door.Disk.Serial)
	return nil
}

// expire removes a retained target that was not exported again.
func (s *Server) expire(serial string) {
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

// Close stops the expiry of retained targets. The kernel keeps serving the others.
func (s *Server) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, old := range s.retained {
		old.expiry.Stop()
	}
	return nil
}
