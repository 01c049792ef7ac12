package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

const (
	nfsdDir = "/proc/fs/nfsd"
	// nfsdThreads is the number of requests that one server processes at a time.
	nfsdThreads        = 8
	mountdProgram      = "rpc.mountd"
	mountdRestartDelay = 100 * time.Millisecond
)

// KernelNFSPrograms returns the programs that a share server with the kernel's NFS server runs,
// each with its Debian package.
func KernelNFSPrograms() [][2]string {
	return [][2]string{{"exportfs", "nfs-kernel-server"}, {mountdProgram, "nfs-kernel-server"}, {"mount", "mount"}, {"umount", "mount"}}
}

// kernelServer runs the kernel's NFS server in the child's network namespace, from the first export
// on. The child has the only mount of that namespace's nfsd file system, and the kernel stops the
// server's threads when the mount goes. So they end with the child, however it dies.
type kernelServer struct {
	*nfs.Exporter
	logger *slog.Logger

	mu           sync.Mutex
	isMounted    bool
	isRunning    bool
	suspended    error // why the server must not run
	lookUpGroups bool
	stopMountd   func() // nil unless rpc.mountd is supervised
}

var _ directory.Server[ganesha.Security] = (*kernelServer)(nil)

func newKernelServer(settings NFS, addresses []netip.Addr, logger *slog.Logger) (*kernelServer, error) {
	config := nfs.DefaultConfig()
	config.Root, config.Squash = cmp.Or(settings.Root, config.Root), cmp.Or(nfs.Squash(settings.Squash), config.Squash)
	// The record is in memory: no export, and no call that a fence must reject, outlives the child.
	config.ExportsFile = "/run/share-server.exports"
	config.ServiceAddresses, config.Runner, config.Guard, config.Logger = addresses, tool.NewMachine(), acceptAll{}, logger
	exporter, err := nfs.New(config)
	return &kernelServer{Exporter: exporter, logger: logger}, err
}

// Export implements drivers.Exporter.
func (k *kernelServer) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	k.mu.Lock()
	err := k.start()
	k.mu.Unlock()
	if err != nil {
		// The cause loses its type, which would be mistaken for one about the share.
		return nil, fmt.Errorf("export %s: kernel NFS server: %s: %w", spec.ID, cairn.FaultOf(err).Message, cairn.ErrUnavailable)
	}
	return k.Exporter.Export(ctx, spec)
}

// Suspend implements directory.Server.
func (k *kernelServer) Suspend(_ context.Context, cause error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.suspended = cause
	return k.stop()
}

// Resume implements directory.Server.
func (k *kernelServer) Resume(_ context.Context, security ganesha.Security) error {
	if slices.ContainsFunc(security.Flavours, func(flavour string) bool { return flavour != "sys" }) {
		return fmt.Errorf(`NFS with Kerberos: needs Ganesha, but this node has share_servers.nfs_server = "kernel": %w`, cairn.ErrNotSupported)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.suspended, k.lookUpGroups = nil, security.LookUpGroups
	if !k.isMounted {
		return nil
	}
	return k.start()
}

// Close implements io.Closer.
func (k *kernelServer) Close() error { return k.Suspend(context.Background(), fs.ErrClosed) }

// start starts the server unless it runs. The caller holds k.mu.
func (k *kernelServer) start() error {
	if k.suspended != nil || k.isRunning {
		return k.suspended
	}
	for _, program := range KernelNFSPrograms() {
		if _, err := tool.Find(program[0]); err != nil {
			return fmt.Errorf("%s: is not installed below /usr; install the package %s", program[0], program[1])
		}
	}
	if !k.isMounted {
		if err := mountNFSD(); err != nil {
			return err
		}
		k.isMounted = true
	}
	k.superviseMountd()
	if err := startNFSD(); err != nil {
		return errors.Join(err, k.stop())
	}
	k.isRunning = true
	return nil
}

// stop returns nil once no request is in progress. The caller holds k.mu.
func (k *kernelServer) stop() error {
	if k.stopMountd == nil {
		return nil
	}
	if err := writeNFSD("threads", "0"); err != nil {
		return err
	}
	k.stopMountd()
	k.isRunning, k.stopMountd = false, nil
	return nil
}

// superviseMountd keeps rpc.mountd running, and returns after the first attempt to start it. The
// daemon only answers the kernel's queries, and listens on no port.
func (k *kernelServer) superviseMountd() {
	if k.stopMountd != nil {
		return
	}
	args := []string{"--foreground", "--no-nfs-version", "2", "--no-nfs-version", "3"}
	if k.lookUpGroups {
		args = append(args, "--manage-gids")
	}
	ctx, cancel := context.WithCancel(context.Background())
	attempted := make(chan struct{})
	markAttempted := sync.OnceFunc(func() { close(attempted) })
	run := func(ctx context.Context) error {
		output := &tool.Lines{Each: func(line string) { k.logger.Debug(line) }}
		process, err := tool.Start(tool.Spec{Name: mountdProgram, Args: args, Stdout: output, Stderr: output})
		markAttempted()
		if err != nil {
			return err
		}
		defer context.AfterFunc(ctx, func() { _ = process.Kill() })() // Wait reports the result.
		return process.Wait()
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		tool.Supervise(ctx, mountdRestartDelay, run, func(err error, pause time.Duration) {
			k.logger.Warn("rpc.mountd exited and is restarted", "error", err, "delay", pause)
		})
	})
	<-attempted
	k.stopMountd = func() { cancel(); wg.Wait() }
}

// mountNFSD gives the child the control files of the server and of its caches.
func mountNFSD() error {
	if err := mount("nfsd", nfsdDir, "nfsd", 0, ""); errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENOENT) {
		return errors.New("the kernel module nfsd is not loaded; run: modprobe nfsd")
	} else if err != nil {
		return err
	}
	// The caches are below /proc/net, so /proc becomes writable, except for the node's settings.
	for _, path := range []string{"/proc/sys", "/proc/sysrq-trigger", "/proc/irq", "/proc/bus"} {
		err := mount(path, path, "", unix.MS_BIND, "")
		if err == nil {
			err = mount("", path, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV, "")
		}
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	if err := mount("", "/proc", "", unix.MS_REMOUNT|unix.MS_NOSUID|unix.MS_NODEV, ""); err != nil {
		return err
	}
	// While a cache's channel is not open, the kernel rejects clients instead of letting them wait
	// for rpc.mountd. So the child holds the channels until it exits.
	for _, cache := range []string{"auth.unix.ip", "nfsd.export", "nfsd.fh"} {
		if _, err := unix.Open(filepath.Join("/proc/net/rpc", cache, "channel"), unix.O_WRONLY|unix.O_CLOEXEC, 0); err != nil {
			return fmt.Errorf("cache %s: %w", cache, err)
		}
	}
	return errors.Join(os.WriteFile("/var/lib/nfs/etab", nil, 0o644), os.WriteFile("/var/lib/nfs/rmtab", nil, 0o644))
}

// startNFSD serves version 4 only, which needs neither rpcbind nor the lock daemon.
func startNFSD() error {
	for _, step := range [][2]string{
		{"versions", "-2 -3 +4"},
		// Without nfsdcld no client can reclaim anything, but the kernel accepts no shorter period.
		{"nfsv4gracetime", "10"},
		{"portlist", fmt.Sprint("tcp ", nfsPort)},
		{"threads", strconv.Itoa(nfsdThreads)},
	} {
		if err := writeNFSD(step[0], step[1]); err != nil {
			return err
		}
	}
	return nil
}

func writeNFSD(file, text string) error {
	return os.WriteFile(filepath.Join(nfsdDir, file), []byte(text+"\n"), 0)
}
