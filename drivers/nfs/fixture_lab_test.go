//go:build lab

package nfs_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/nfs/nfstest"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// The server runs on the guest itself, on the bridge that connects the client nodes.
var (
	server4 = netip.MustParseAddr("10.77.0.254")
	server6 = netip.MustParseAddr("fd77::fe")
)

const (
	replicaID  cairn.ReplicaID  = "0198c000-0000-7000-8000-0000000000a1"
	shareID    cairn.ShareID    = "0198c000-0000-7000-8000-0000000000b1"
	snapshotID cairn.SnapshotID = "0198c000-0000-7000-8000-0000000000c1"
)

// lab is a running NFS server with clients.
type lab struct {
	*testing.T
	net *netlab.Net
}

// newLab creates two clients and starts the NFS server, with the shortest grace period and lease
// that it accepts.
func newLab(t *testing.T) *lab {
	l := &lab{t, netlab.New(t, 2)}
	l.mustRun("ip", "address", "add", server4.String()+"/24", "dev", "lab0")
	l.mustRun("ip", "address", "add", server6.String()+"/64", "dev", "lab0", "nodad")
	for _, dir := range []string{"/etc/exports.d", "/var/lib/nfs/v4recovery"} {
		l.requireNoError(os.MkdirAll(dir, 0o755))
	}
	for _, file := range []string{"nfsv4gracetime", "nfsv4leasetime"} {
		l.requireNoError(os.WriteFile("/proc/fs/nfsd/"+file, []byte("10"), 0o644))
	}
	l.mustRun("rpcbind", "-w")
	t.Cleanup(func() { l.mustRun("pkill", "-x", "rpcbind") })
	l.startServer()
	t.Cleanup(l.stopServer)
	return l
}

func (l *lab) startServer() {
	l.Helper()
	l.mustRun("rpc.mountd")
	l.mustRun("rpc.nfsd", "4")
}

func (l *lab) stopServer() {
	l.Helper()
	l.mustRun("rpc.nfsd", "0")
	l.stopMountd()
}

func (l *lab) stopMountd() {
	l.Helper()
	l.mustRun("pkill", "-x", "rpc.mountd")
	nfstest.Eventually(l.T, "exit of rpc.mountd", func() bool {
		_, err := tool.NewMachine().Run(l.Context(), tool.Cmd{Name: "pgrep", Args: []string{"-x", "rpc.mountd"}})
		return err != nil
	})
}

func (l *lab) mustRun(name string, args ...string) string {
	l.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: name, Args: args})
	l.requireNoError(err)
	return strings.TrimSpace(string(result.Stdout))
}

func (l *lab) requireNoError(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

// newConfig returns an exporter configuration with its own root and exports file.
func (l *lab) newConfig(guard drivers.Guard) nfs.Config {
	l.Helper()
	root, err := os.MkdirTemp("/srv", "cairn")
	l.requireNoError(err)
	l.Cleanup(func() { l.requireNoError(os.Remove(root)) })
	config := nfs.DefaultConfig()
	config.Root = root
	config.ExportsFile = filepath.Join("/etc/exports.d", filepath.Base(root)+".exports")
	config.ServiceAddresses = []netip.Addr{server4, server6}
	config.Runner = &transcript.Recorded{Tools: tool.NewMachine(), Shapes: transcript.ReadShapes(l, "testdata/*.txt"), T: l}
	config.Guard, config.Logger = guard, slog.New(slog.NewTextHandler(l.Output(), nil))
	return config
}

// newExporter returns an exporter whose exports are removed when the test ends.
func (l *lab) newExporter(config nfs.Config) *nfs.Exporter {
	l.Helper()
	e, err := nfs.New(config)
	l.requireNoError(err)
	l.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		list, err := e.Exports(ctx)
		l.requireNoError(err)
		for _, spec := range list {
			l.requireNoError(e.Unexport(ctx, spec.ID))
		}
		l.requireNoError(os.Remove(config.ExportsFile))
	})
	return e
}

// mountTmpfs mounts a new tmpfs and returns its path. It is a cheap way to get a separate file
// system.
func (l *lab) mountTmpfs() string {
	l.Helper()
	dir := l.TempDir()
	l.mustRun("mount", "-t", "tmpfs", "test", dir)
	l.Cleanup(func() { l.mustRun("umount", dir) })
	return dir
}

func (l *lab) newSpec(root string, rules ...cairn.AccessRule) drivers.ExportSpec {
	return drivers.ExportSpec{ID: drivers.ExportID{Replica: replicaID}, Share: shareID, Root: root, Epoch: 4, Size: 1 << 30, Rules: rules}
}

func newIPRule(who string, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{ID: cairn.RuleID("rule-" + who), Kind: cairn.AccessIP, Who: who, Level: level, State: cairn.RuleActive}
}

// callTimeout limits each exporter call on the emulated processor.
const callTimeout = time.Minute

func (l *lab) mustExport(e drivers.Exporter, spec drivers.ExportSpec) []cairn.ExportLocation {
	l.Helper()
	ctx, cancel := context.WithTimeout(l.Context(), callTimeout)
	defer cancel()
	at, err := e.Export(ctx, spec)
	l.requireNoError(err)
	return at
}

func (l *lab) mustUnexport(e drivers.Exporter, id drivers.ExportID) {
	l.Helper()
	ctx, cancel := context.WithTimeout(l.Context(), callTimeout)
	defer cancel()
	if err := e.Unexport(ctx, id); err != nil {
		l.Fatalf("%v\nserver state:\n%s", err, l.mustRun("sh", "-c", `cat /proc/fs/nfsd/exports /proc/net/rpc/nfsd.*/content /proc/fs/nfsd/clients/*/states
			grep -E "cairn|zfs|tmpfs" /proc/self/mountinfo; true`))
	}
}

func (l *lab) expectFileContent(c *nfstest.Client, at cairn.ExportLocation, name, want string) {
	l.Helper()
	if got, err := c.Read(l.Context(), at, name); err != nil || string(got) != want {
		l.Fatalf("read %s: %q, %v; want %q", name, got, err, want)
	}
}

// allowAllGuard is a drivers.Guard that allows every epoch.
type allowAllGuard struct{}

// Check implements drivers.Guard.
func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

// forEachVersion runs a subtest for each NFS version.
func forEachVersion(t *testing.T, run func(t *testing.T, version string)) {
	for _, version := range []string{"3", "4.0", "4.1", "4.2"} {
		t.Run(fmt.Sprintf("v%s", version), func(t *testing.T) { run(t, version) })
	}
}

// clientMountOptions returns the mount options for an NFS version. NFSv3 locking is disabled,
// because it needs separate daemons.
func clientMountOptions(version string) []string {
	if version == "3" {
		return []string{"nolock"}
	}
	return nil
}
