package sandbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

const (
	nfsPort = 2049
	smbPort = 445
	// fenceTimeout leaves the child's exporter time to kill a daemon that ignores a fence.
	fenceTimeout  = 15 * time.Second
	usageInterval = 2 * time.Second
)

// exporter is the parent's proxy for one of the child's exporters. A sandbox that has exited has no
// exports.
type exporter struct {
	sandbox  *Sandbox
	protocol cairn.Protocol
	port     uint16
}

var _ drivers.Withholder = exporter{}

// Export implements drivers.Exporter.
func (e exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	request := exportRequest{Protocol: e.protocol, Spec: spec, NeedsDevice: spec.IsMounted && e.protocol == cairn.ProtocolNFS}
	if e.protocol == cairn.ProtocolSMB {
		for _, rule := range spec.Rules {
			if rule.Kind != cairn.AccessUser || rule.State.Denied() {
				continue
			}
			account, err := e.sandbox.host.config.Account(rule)
			if err != nil {
				return nil, fmt.Errorf("export %s: access rule %s: %w", spec.ID, rule.ID, err)
			}
			request.Logins = append(request.Logins, login{rule, account})
		}
		if used := e.sandbox.host.config.Used; used != nil {
			request.Used = used(spec.ID)
			e.sandbox.measured.Store(spec.ID, nil)
		}
	}
	var locations []cairn.ExportLocation
	// Opening the root blocks while its disk hangs.
	err := calls.RunWithContext(ctx, func() error {
		root, err := cloneMount(spec.Root)
		if errors.Is(err, unix.ELOOP) && spec.ID.Snapshot != "" {
			// ZFS unmounts an idle snapshot, and cannot mount it again while the child has it.
			return e.sandbox.call(ctx, "export", request, &locations)
		} else if err != nil {
			return fmt.Errorf("export %s: root %s: %w", spec.ID, spec.Root, err)
		}
		defer root.Close()
		files := []*os.File{root}
		if spec.RecoveryDir != "" {
			records, err := cloneMount(spec.RecoveryDir)
			if err != nil {
				return fmt.Errorf("export %s: client records: %w", spec.ID, err)
			}
			defer records.Close()
			files = append(files, records)
		}
		return e.sandbox.call(ctx, "export", request, &locations, files...)
	})
	if err != nil {
		return nil, err
	}
	return locations, nil
}

// cloneMount returns a detached bind mount of a directory. It is private, so that the node's later
// mounts do not propagate into the sandbox.
func cloneMount(dir string) (*os.File, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if errors.Is(err, unix.ENOENT) {
		return nil, fmt.Errorf("%w: %w", cairn.ErrNotFound, err)
	} else if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), dir)
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV, Propagation: unix.MS_PRIVATE}
	if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH, &attr); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// Unexport implements drivers.Exporter.
func (e exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	e.sandbox.measured.Delete(id)
	return ignoreExit(e.sandbox.call(ctx, "unexport", unexportRequest{e.protocol, id}, nil))
}

// Exports implements drivers.Exporter.
func (e exporter) Exports(ctx context.Context) (specs []drivers.ExportSpec, err error) {
	err = e.sandbox.call(ctx, "exports", e.protocol, &specs)
	return specs, ignoreExit(err)
}

// Fence implements drivers.Exporter. It stops the sandbox if the child does not apply the fence in
// time, because its daemons may still accept writes.
func (e exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	callCtx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	err := e.sandbox.call(callCtx, "fence", fenceRequest{e.protocol, id, below}, nil)
	if ignoreExit(err) == nil {
		return nil
	} else if errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	e.sandbox.logger.Error("share server is stopped to enforce a fence", "replica", id, "error", err)
	return e.sandbox.Stop(ctx)
}

// Withhold implements drivers.Withholder. It does not depend on the child.
func (e exporter) Withhold(ctx context.Context, limit time.Duration) (release func(context.Context) error, err error) {
	return e.sandbox.gate.withhold(ctx, e.port, limit)
}

func ignoreExit(err error) error {
	if errors.Is(err, errExited) {
		return nil
	}
	return err
}

type usedBytes struct {
	ID    drivers.ExportID
	Bytes int64
}

// measureUsage returns the usage of the SMB exports.
func (s *Sandbox) measureUsage() (all []usedBytes) {
	for key := range s.measured.Range {
		id := key.(drivers.ExportID)
		all = append(all, usedBytes{id, s.host.config.Used(id)})
	}
	slices.SortFunc(all, func(a, b usedBytes) int { return strings.Compare(a.ID.String(), b.ID.String()) })
	return all
}

// sendUsageLoop tells the child about changes of the usage, from which Samba derives free space.
func (s *Sandbox) sendUsageLoop(ctx context.Context) {
	ticker := time.NewTicker(usageInterval)
	defer ticker.Stop()
	var sent []usedBytes
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		// A failed call is repeated at the next tick. Check reports a child that does not respond.
		if now := s.measureUsage(); !slices.Equal(now, sent) && s.client.call(ctx, "usage", now, nil) == nil {
			sent = now
		}
	}
}
