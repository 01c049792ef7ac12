//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
)

// operator runs CLI commands against a test cluster. newOperator starts a single server that uses
// the kernel's NFS server and has two pools, "one" and "two", on separate zpools.
type operator struct {
	*testing.T
	cluster *local.Cluster
}

func newOperator(t *testing.T) *operator { return newOperatorWithConfig(t, 512<<20, "") }

func newOperatorWithConfig(t *testing.T, zpoolSize int64, config string) *operator {
	dir := t.TempDir()
	config += "\n[nfs]\nserver = \"kernel\"\n"
	for _, name := range []string{"one", "two"} {
		runCommand(t, "zpool", "create", "-m", filepath.Join(dir, name), "lab"+name, labdisk.New(t, zpoolSize))
		t.Cleanup(func() { runCommand(t, "zpool", "destroy", "-f", "lab"+name) })
		config = fmt.Sprintf("\n[[pool]]\nname = %q\ndriver = \"zfs\"\n[pool.zfs]\ndataset = \"lab%s\"\n", name, name) + config
	}
	for _, dir := range []string{"/etc/exports.d", "/var/lib/nfs/v4recovery"} {
		mustSucceed(t, os.MkdirAll(dir, 0o755))
	}
	runCommand(t, "rpcbind", "-w")
	runCommand(t, "rpc.mountd")
	runCommand(t, "rpc.nfsd", "4")
	t.Cleanup(func() {
		runCommand(t, "rpc.nfsd", "0")
		runCommand(t, "pkill", "-x", "rpc.mountd")
		runCommand(t, "pkill", "-x", "rpcbind")
	})
	c, err := local.New(local.Config{Dir: dir, Executable: "cairn", PoolSize: "64MiB", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() {
		mustSucceed(t, c.Close())
		if t.Failed() {
			log, _ := os.ReadFile(c.Servers()[0].Log)
			t.Logf("the server's log:\n%s", log)
		}
	})
	server, err := c.Prepare()
	mustSucceed(t, err)
	text, err := os.ReadFile(server.File)
	mustSucceed(t, err)
	mustSucceed(t, os.WriteFile(server.File, append(text, config...), 0o600))
	mustSucceed(t, c.Start(t.Context(), 1))
	return &operator{t, c}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runCLI runs the cairn command and returns its output. It fails the test on an error.
func (o *operator) runCLI(args ...string) string {
	o.Helper()
	ctx, cancel := context.WithTimeout(o.Context(), 5*time.Minute)
	defer cancel()
	out, err := o.cluster.Run(ctx, args...)
	mustSucceed(o.T, err)
	return string(out)
}

// readDatasetFile returns the content of the file named "file" in a subdirectory of a dataset, such
// as a snapshot's directory.
func (o *operator) readDatasetFile(dataset, subdir string) string {
	o.Helper()
	root := strings.TrimSpace(runCommand(o.T, "zfs", "get", "-Hp", "-o", "value", "mountpoint", dataset))
	data, err := os.ReadFile(filepath.Join(root, subdir, "file"))
	mustSucceed(o.T, err)
	return string(data)
}

func (o *operator) listDatasets(zpool string) []string {
	return strings.Fields(runCommand(o.T, "zfs", "list", "-H", "-d", "1", "-t", "filesystem,snapshot", "-o", "name", zpool))
}

// TestLabManage adopts an existing dataset and its snapshots as a share, using the CLI and a real
// server. It creates a share on another zpool from one snapshot. It then unmanages everything and
// checks that the dataset is unchanged.
func TestLabManage(t *testing.T) {
	o := newOperator(t)
	runCommand(t, "zfs", "create", "labone/old")
	write := func(text string) {
		root := strings.TrimSpace(runCommand(t, "zfs", "get", "-Hp", "-o", "value", "mountpoint", "labone/old"))
		mustSucceed(t, os.WriteFile(filepath.Join(root, "file"), []byte(text), 0o644))
	}
	write("monday")
	runCommand(t, "zfs", "snapshot", "labone/old@daily-1")
	write("tuesday")
	runCommand(t, "zfs", "snapshot", "labone/old@daily-2")
	write("today")
	guids := runCommand(t, "zfs", "list", "-Hp", "-d", "1", "-t", "filesystem,snapshot", "-o", "name,guid", "labone/old")

	o.runCLI("share", "manage", "docs", "--pool", "n1/one", "--object", "old", "--size", "128MiB", "--proto", "nfs")
	o.runCLI("snapshot", "manage", "docs", "daily-1", "--name", "monday")
	o.runCLI("snapshot", "manage", "docs", "daily-2", "--name", "tuesday")
	share := ""
	for _, name := range o.listDatasets("labone") {
		if strings.HasPrefix(name, "labone/") && !strings.Contains(name, "@") {
			share = name
		}
	}
	if share == "" || share == "labone/old" || o.readDatasetFile(share, "") != "today" {
		t.Fatalf("the share's dataset among %v: %q", o.listDatasets("labone"), share)
	}

	// Freeze the pool that has the snapshot, so that the new share is placed on the other pool.
	o.runCLI("pool", "freeze", "n1/one")
	o.runCLI("share", "create", "copy", "--from-snapshot", "docs/monday", "--proto", "nfs")
	sets := o.listDatasets("labtwo")
	if len(sets) != 2 || o.readDatasetFile(sets[1], "") != "monday" {
		t.Fatalf("the copy, on the other zpool: %v", sets)
	}
	o.runCLI("share", "delete", "copy", "--now", "--yes")
	if sets := o.listDatasets("labtwo"); len(sets) != 1 {
		t.Errorf("datasets left after deleting the copy: %v", sets)
	}

	o.runCLI("snapshot", "unmanage", "docs", "monday")
	o.runCLI("snapshot", "unmanage", "docs", "tuesday")
	o.runCLI("share", "unmanage", "docs", "--object", "old")
	if got := runCommand(t, "zfs", "list", "-Hp", "-d", "1", "-t", "filesystem,snapshot", "-o", "name,guid", "labone/old"); got != guids {
		t.Errorf("after unmanage:\n%s\nbefore manage:\n%s", got, guids)
	}
	if text := o.readDatasetFile("labone/old", "") + o.readDatasetFile("labone/old", ".zfs/snapshot/daily-1"); text != "todaymonday" {
		t.Errorf("content after unmanage: %q", text)
	}
}
