package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestShareServerOnFullDisk fills the disk that has the state of share servers, before a server
// starts and while it runs. The operator must learn the cause, and freeing space must be enough.
func TestShareServerOnFullDisk(t *testing.T) {
	t.Parallel()
	skipWithoutTenantPrograms(t)
	withCustomNetwork(t, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		// Each node has its own mount namespace, which must receive the mounts below.
		if err := syscall.Mount("", "/", "", syscall.MS_SHARED|syscall.MS_REC, ""); err != nil {
			t.Fatal(err)
		}
		c := startTenantWithNetwork(n, "")
		var dirs []string
		for _, node := range n.Servers() {
			dir := filepath.Join(node.DataDir(), "share-servers")
			dirs = append(dirs, dir)
			c.mustSucceed(os.MkdirAll(dir, 0o700))
			// A full ext4 keeps a few blocks, which suffice for a server's small files.
			c.mustSucceed(syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"))
			t.Cleanup(func() { c.mustSucceed(syscall.Unmount(dir, syscall.MNT_DETACH)) })
		}
		free := fillWithUnlinkedFiles(t, dirs)
		c.run(nil, "share", "create", "docs", "--size", "16MiB", "--network", "net", "--wait=false")
		c.awaitReason("share/docs", "space")
		free()
		c.waitUntil(time.Minute, "the share", func(context.Context) (bool, error) { return c.readShare("docs").GetStatus() == "available", nil })
		c.run(nil, "access", "allow", "docs", "ip", tenantCIDR, "rw")
		c.writeOverNFS("docs", "first")
		c.run(nil, "schedule", "set", "docs", "1m", "--keep", "1")

		// A revocation that is acknowledged must have taken effect.
		url := c.currentURL("docs", "first")
		isReadable := func(ctx context.Context) bool {
			_, err := runClientInNamespace(ctx, c.name, "nfs-cat", url)
			return err == nil
		}
		free = fillWithUnlinkedFiles(t, dirs)
		if deny := c.runCLI("access", "deny", "docs", "ip", tenantCIDR, "--project", c.project, "--timeout", "3s"); deny.code != 0 {
			c.awaitReason("share/docs", "space")
		} else if isReadable(t.Context()) {
			t.Error("the client still reads after its rule was removed")
		}
		free()
		c.waitUntil(time.Minute, "the revocation", func(ctx context.Context) (bool, error) { return !isReadable(ctx), nil })
		c.waitUntil(time.Minute, "a new rule", func(ctx context.Context) (bool, error) {
			_, err := c.Run(ctx, "access", "allow", "docs", "ip", tenantCIDR, "rw", "--project", c.project)
			return err == nil, err
		})
		c.expectOverNFS("docs", "first")

		c.waitUntil(2*time.Minute, "a scheduled snapshot", func(context.Context) (bool, error) {
			return strings.Contains(c.runCLI("snapshot", "list", "docs", "--project", c.project).stdout, "available"), nil
		})
	})
}

// fillWithUnlinkedFiles fills the file system of each directory until free is called. The files
// have no names, because a node removes unknown entries of its state directory.
func fillWithUnlinkedFiles(t *testing.T, dirs []string) (free func()) {
	t.Helper()
	var files []*os.File
	for _, dir := range dirs {
		file, err := os.Create(filepath.Join(dir, "ballast"))
		if err != nil {
			t.Fatal(err)
		}
		fillFileSystem(t, fmt.Sprint("/proc/self/fd/", file.Fd()), 0)
		if err := os.Remove(file.Name()); err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return func() {
		for _, file := range files {
			_ = file.Close()
		}
	}
}

// awaitReason waits until cairn why mentions a word.
func (c *tenant) awaitReason(resource, word string) {
	c.t.Helper()
	c.waitUntil(time.Minute, "the reason of "+resource, func(ctx context.Context) (bool, error) {
		out, err := c.Run(ctx, "why", resource, "--project", c.project)
		if !strings.Contains(string(out)+fmt.Sprint(err), word) {
			return false, errors.Join(fmt.Errorf("cairn why: %s", out), err)
		}
		c.t.Logf("cairn why: %s", out)
		return true, nil
	})
}
