package nfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Subvolumes lists btrfs subvolumes in /etc/mtab as if they were mounted. A Ganesha built without
// libbtrfsutil, such as Debian's, cannot detect subvolumes and serves only the file systems in
// /etc/mtab.
type Subvolumes struct {
	pools []string
	stop  context.CancelFunc
	group sync.WaitGroup
	err   error
}

// refreshInterval is how often /etc/mtab is updated. It is short because Ganesha exports a replica
// very soon after its creation. It grows to maxRefreshInterval when listing many subvolumes is
// slow.
const refreshInterval, maxRefreshInterval = 10 * time.Millisecond, 100 * time.Millisecond

// PublishSubvolumes keeps /etc/mtab up to date with the replicas and snapshots in the given btrfs
// pools. It copies /etc to dir and mounts the copy over /etc, so the caller must run in a private
// mount namespace.
func PublishSubvolumes(ctx context.Context, dir string, pools []string) (*Subvolumes, error) {
	if _, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "cp", Args: []string{"-a", "/etc/.", dir}}); err != nil {
		return nil, fmt.Errorf("copy of /etc: %w", err)
	}
	if err := syscall.Mount(dir, "/etc", "", syscall.MS_BIND, ""); err != nil {
		return nil, fmt.Errorf("private /etc: %w", err)
	}
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return nil, fmt.Errorf("list of mounts: %w", err)
	}
	s := &Subvolumes{pools: pools}
	ctx, s.stop = context.WithCancel(context.WithoutCancel(ctx))
	s.group.Go(func() { s.err = s.maintainMtab(ctx, string(mounts)) })
	return s, nil
}

// Close stops the updates, restores /etc, and returns any error that occurred.
func (s *Subvolumes) Close() error {
	s.stop()
	s.group.Wait()
	return errors.Join(s.err, syscall.Unmount("/etc", syscall.MNT_DETACH))
}

func (s *Subvolumes) maintainMtab(ctx context.Context, mounts string) error {
	for last := ""; ctx.Err() == nil; {
		began := time.Now()
		var text strings.Builder
		text.WriteString(mounts)
		for _, pool := range s.pools {
			for _, pattern := range []string{"*/data", "*/snapshots/*"} {
				found, err := filepath.Glob(filepath.Join(pool, pattern))
				if err != nil {
					return err
				}
				for _, dir := range found {
					fmt.Fprintf(&text, "none %s btrfs rw 0 0\n", dir)
				}
			}
		}
		if text.String() != last {
			last = text.String()
			if err := errors.Join(os.WriteFile("/etc/mtab.new", []byte(last), 0o644), os.Rename("/etc/mtab.new", "/etc/mtab")); err != nil {
				return fmt.Errorf("list of subvolumes: %w", err)
			}
		}
		select {
		case <-time.After(max(refreshInterval, min(10*time.Since(began), maxRefreshInterval))):
		case <-ctx.Done():
		}
	}
	return nil
}
