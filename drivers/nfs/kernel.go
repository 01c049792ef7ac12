package nfs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// nfsdFiles is the control directory of the kernel's NFS server.
const nfsdFiles = "/proc/fs/nfsd"

// kernel controls the machine's NFS server through its tools and control files.
type kernel struct {
	nfsd string // control directory, normally nfsdFiles
	run  tool.Runner
}

// Running returns nil if the machine's NFS server can serve clients, and otherwise an error that
// names the missing part. It changes nothing.
func Running(ctx context.Context) error { return kernel{nfsd: nfsdFiles}.checkRunning(ctx) }

// checkRunning returns an error unless nfsd has threads and rpc.mountd is running.
func (k kernel) checkRunning(ctx context.Context) error {
	const start = "start it (systemctl start nfs-server, or rpcbind, rpc.mountd and rpc.nfsd)"
	threads, err := os.ReadFile(filepath.Join(k.nfsd, "threads"))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("the NFS server does not run: %s is not mounted; %s: %w", k.nfsd, start, cairn.ErrUnavailable)
	case err != nil:
		return err
	case strings.TrimSpace(string(threads)) == "0":
		return fmt.Errorf("the NFS server does not run: it has no threads; %s: %w", start, cairn.ErrUnavailable)
	}
	if daemons, err := findMountds(ctx); err != nil {
		return err
	} else if len(daemons) == 0 {
		return fmt.Errorf("rpc.mountd does not run, and the NFS server asks it about every client; %s: %w", start, cairn.ErrUnavailable)
	}
	return nil
}

// findMountds returns the /proc directories of the rpc.mountd and nfsv4.exportd processes in this
// network namespace. Each namespace has its own NFS server.
func findMountds(ctx context.Context) ([]string, error) {
	ours, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return nil, err
	}
	processes, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil, err
	}
	var found []string
	for _, process := range processes {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		comm, err := os.ReadFile(filepath.Join(process, "comm"))
		if err != nil {
			continue // The process has exited.
		}
		if daemon := strings.TrimSpace(string(comm)); daemon != "rpc.mountd" && daemon != "nfsv4.exportd" {
			continue
		}
		if theirs, err := os.Readlink(filepath.Join(process, "ns/net")); err == nil && theirs == ours {
			found = append(found, process)
		}
	}
	return found, nil
}

// checkMountVisible returns nil if every rpc.mountd process sees the mount. A process in another
// mount namespace may not see it.
func (k kernel) checkMountVisible(ctx context.Context, path string, device mounts.Device) error {
	daemons, err := findMountds(ctx)
	if err != nil {
		return err
	}
	for _, process := range daemons {
		all, err := mounts.Read(filepath.Join(process, "mountinfo"))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return err
		}
		if all[path].Device != device {
			return fmt.Errorf("rpc.mountd does not see what is mounted on %s: Cairn and the NFS server must share a mount namespace (no PrivateMounts, PrivateTmp or ProtectSystem in the unit): %w", path, cairn.ErrUnavailable)
		}
	}
	return nil
}

func (k kernel) readExportTable(ctx context.Context, root string) (table, error) {
	result, err := k.run.Run(ctx, tool.Cmd{Name: "exportfs", Args: []string{"-s"}})
	if err != nil {
		return nil, err
	}
	return parseExportfs(result.Stdout, root)
}

// applyExportTable makes the kernel's export table below root match want. It verifies the result by
// reading the table back, because exportfs exits with 0 after some failures, and with 1 after
// removing an entry that was already gone.
func (k kernel) applyExportTable(ctx context.Context, root string, want table) (changed bool, err error) {
	have, err := k.readExportTable(ctx, root)
	if err != nil {
		return false, err
	}
	todo := diffTables(have, want)
	if len(todo) == 0 {
		return false, nil
	}
	var failures []error
	for _, c := range todo {
		cmd := tool.Cmd{Name: "exportfs", Args: c.exportfsArgs()}
		result, err := k.run.Run(ctx, cmd)
		if ctx.Err() != nil {
			return true, err
		}
		if err == nil && len(result.Stderr) > 0 {
			err = fmt.Errorf("%s: %s", cmd, bytes.TrimSpace(result.Stderr))
		}
		failures = append(failures, err)
	}
	if have, err = k.readExportTable(ctx, root); err != nil {
		return true, err
	}
	if len(diffTables(have, want)) > 0 {
		return true, fmt.Errorf("exportfs did not apply the rules: %w: %w", cairn.ErrUnavailable, errors.Join(failures...))
	}
	return true, nil
}

// caches are the kernel caches that hold the responses of rpc.mountd.
var caches = [...]string{"auth.unix.ip", "auth.unix.gid", "nfsd.fh", "nfsd.export"}

// flushCaches makes the server drop its cached rpc.mountd responses and close the files that it
// keeps open between requests, as "exportfs -f" does.
func (k kernel) flushCaches(ctx context.Context) error {
	return calls.RunWithContext(ctx, func() error {
		until := strconv.FormatInt(time.Now().Unix()+1, 10) // Old kernels need a timestamp; new ones accept any number.
		for _, cache := range caches {
			if err := writeControlFile(filepath.Join("/proc/net/rpc", cache, "flush"), until); err != nil {
				return err
			}
		}
		return nil
	})
}

// canFlushCachesNow reports whether flushing the NFS server's caches would free their entries
// immediately. The kernel gives each flush its own second, in the future if necessary, and frees
// the flushed entries only at that time. Until then they are unused but keep mounts busy, so
// another flush would only extend the wait.
func (k kernel) canFlushCachesNow() (bool, error) {
	for _, cache := range caches {
		text, err := os.ReadFile(filepath.Join("/proc/net/rpc", cache, "flush"))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return false, err
		}
		last, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		if err != nil {
			return false, fmt.Errorf("%s: time of the last flush: %w", cache, err)
		}
		// Allow an extra second, because the current time and the last flush time are both rounded
		// down.
		if time.Now().Unix() < last+2 {
			return false, nil
		}
	}
	return true, nil
}

func (k kernel) bindMount(ctx context.Context, root, path string) error {
	_, err := k.run.Run(ctx, tool.Cmd{Name: "mount", Args: []string{"--bind", root, path}})
	return err
}

func (k kernel) findMount(path string) (*mounts.Mount, error) {
	all, err := mounts.Read(mounts.Own)
	if err != nil {
		return nil, err
	}
	if m, ok := all[path]; ok {
		return &m, nil
	}
	return nil, nil
}

// unmountWhenIdle unmounts path, retrying while it is busy. Success proves that no request is in
// progress and no client has state on the mount. The caller must already have removed all grants
// for path.
func (k kernel) unmountWhenIdle(ctx context.Context, path string) error {
	for pause := 2 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		device, busy := k.tryUnmount(ctx, path)
		switch {
		case busy == nil:
			return nil
		case ctx.Err() != nil:
			return newBusyMountError(path, ctx, busy)
		case !isBusy(busy):
			return busy
		}
		if err := k.revokeClientState(ctx, path, device); err != nil {
			return err
		}
		if ready, err := k.canFlushCachesNow(); err != nil {
			return err
		} else if ready {
			if err := k.flushCaches(ctx); err != nil {
				return err
			}
		}
		if sleepContext(ctx, pause) != nil {
			return newBusyMountError(path, ctx, busy)
		}
	}
}

// tryUnmount unmounts everything at and below path. If an unmount fails, it also returns the device
// that is mounted at path.
func (k kernel) tryUnmount(ctx context.Context, path string) (mounts.Device, error) {
	for {
		all, err := mounts.Read(mounts.Own)
		m, ok := all[path]
		if err != nil || !ok {
			return mounts.Device{}, err
		}
		if _, err := k.run.Run(ctx, tool.Cmd{Name: "umount", Args: []string{"-i", deepestMount(all, path)}}); err != nil {
			return m.Device, err
		}
	}
}

func isBusy(err error) bool {
	var exit *tool.ExitError
	return errors.As(err, &exit) && exit.Code == 32 && bytes.Contains(exit.Stderr, []byte("target is busy"))
}

// revokeClientState releases the client state that keeps the file system busy. It drops NFSv3 locks
// and expires the lease of each NFSv4 client with state on the file system. Linux 6.9 and later
// revoke that state themselves, so leases survive there.
func (k kernel) revokeClientState(ctx context.Context, path string, device mounts.Device) error {
	return calls.RunWithContext(ctx, func() error {
		if err := writeControlFile(filepath.Join(k.nfsd, "unlock_filesystem"), path+"\n"); err != nil {
			return err
		}
		clients, err := filepath.Glob(filepath.Join(k.nfsd, "clients/*/states"))
		if err != nil {
			return err
		}
		for _, states := range clients {
			text, err := os.ReadFile(states)
			if isGone(err) {
				continue
			} else if err != nil {
				return err
			}
			if !bytes.Contains(text, []byte(superblockPattern(device))) {
				continue
			}
			if err := writeControlFile(filepath.Join(filepath.Dir(states), "ctl"), "expire\n"); err != nil {
				return err
			}
		}
		return nil
	})
}

// isGone reports whether the server or client of a control file no longer exists. The kernel returns
// ENXIO while it destroys a client.
func isGone(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENXIO) }

// writeControlFile writes text to a control file of the server, unless its server or client is gone.
func writeControlFile(path, text string) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		_, err = file.WriteString(text)
		err = cmp.Or(err, file.Close())
	}
	if isGone(err) {
		return nil
	}
	return err
}

func sleepContext(ctx context.Context, pause time.Duration) error {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
