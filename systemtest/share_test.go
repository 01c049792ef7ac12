package systemtest

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newDAVClient returns a WebDAV client for the first location. An empty user means anonymous
// access.
func (c *cluster) newDAVClient(locations []*cairnv1.ExportLocation, user, password string) *dav.Client {
	c.t.Helper()
	if len(locations) == 0 {
		c.t.Fatal("there is no location")
	}
	ca, err := c.CA()
	c.mustSucceed(err)
	files, err := dav.New(dav.Config{URL: locations[0].GetUrl(), CA: ca, User: user, Password: password, Timeout: 20 * time.Second})
	c.mustSucceed(err)
	c.t.Cleanup(files.Close)
	return files
}

// TestShareLifecycle runs one share through extend, snapshot, clone, access changes, shrink,
// unmanage and manage, and checks its data along the way.
func TestShareLifecycle(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("one"))

	var grown cairnv1.Share
	c.mustRun(&grown, "share", "extend", "docs", "2GiB")
	if grown.GetSize() != 2<<30 {
		t.Errorf("after extend the share has %d bytes", grown.GetSize())
	}
	c.mustRun(nil, "snapshot", "create", "docs", "s")
	c.putFile(docs, "file", []byte("two"))

	t.Run("clone", func(t *testing.T) {
		c := c.forSubtest(t)
		var clone cairnv1.Share
		c.mustRun(&clone, "share", "create", "copy", "--from-snapshot", "docs/s")
		c.mustRun(nil, "access", "allow", "copy", "ip", "127.0.0.0/8", "ro")
		files := c.newDAVClient(clone.GetLocations(), "", "")
		if got, err := readDAVFile(t.Context(), files, "file"); err != nil || string(got) != "one" {
			t.Errorf("the clone reads %q (%v), want the snapshot's content", got, err)
		}
		if err := files.Put(t.Context(), "x", strings.NewReader("x"), 1); dav.StatusOf(err) != http.StatusForbidden {
			t.Errorf("a write with an ro rule: %v, want 403", err)
		}
		c.mustRun(nil, "access", "deny", "copy", "ip", "127.0.0.0/8")
		if _, err := readDAVFile(t.Context(), files, "file"); dav.StatusOf(err) != http.StatusForbidden {
			t.Errorf("a read after the rule was deleted: %v, want 403", err)
		}
		c.mustRun(nil, "share", "delete", "copy", "--yes")
	})
	t.Run("mounted snapshot", func(t *testing.T) {
		c := c.forSubtest(t)
		c.mustRun(nil, "snapshot", "allow", "docs", "s", "ip", "127.0.0.1")
		var snapshot cairnv1.Snapshot
		c.mustRun(&snapshot, "snapshot", "show", "docs", "s")
		files := c.newDAVClient(snapshot.GetLocations(), "", "")
		if got, err := readDAVFile(t.Context(), files, "file"); err != nil || string(got) != "one" {
			t.Errorf("the snapshot reads %q (%v), want %q", got, err, "one")
		}
	})
	t.Run("change the access level", func(t *testing.T) {
		c := c.forSubtest(t)
		for _, level := range []string{"ro", "rw"} {
			c.mustRun(nil, "access", "allow", "docs", "user", "tester", level)
			err := docs.files.Put(t.Context(), "level", strings.NewReader(level), int64(len(level)))
			if refused := dav.StatusOf(err) == http.StatusForbidden; refused != (level == "ro") || !refused && err != nil {
				t.Errorf("a write with %s and the unchanged password: %v", level, err)
			}
		}
	})
	t.Run("size", func(t *testing.T) {
		c := c.forSubtest(t)
		c.mustRun(nil, "share", "shrink", "docs", "1MiB")
		big := strings.Repeat("x", 2<<20)
		if err := docs.files.Put(t.Context(), "big", strings.NewReader(big), int64(len(big))); dav.StatusOf(err) != http.StatusInsufficientStorage {
			t.Errorf("2 MiB in a share of 1 MiB: %v, want 507", err)
		}
	})
	t.Run("unmanage and manage", func(t *testing.T) {
		c := c.forSubtest(t)
		c.runCLI("share", "unmanage", "docs").expectFailure(t, exitConflict, "snapshot")
		c.mustRun(nil, "snapshot", "delete", "docs", "s")
		c.mustRun(nil, "share", "unmanage", "docs", "--object", "left")
		host := c.activeServer(docs)
		if got, err := os.ReadFile(filepath.Join(host.PoolDir(), "left", "file")); err != nil || string(got) != "two" {
			t.Errorf("the unmanaged directory's file contains %q (%v), want %q", got, err, "two")
		}
		var managed cairnv1.Share
		listed := c.runCLI("pool", "objects", host.Name+"/data")
		_, command, ok := strings.Cut(listed.stdout, "cairn share manage left ")
		if !ok {
			t.Fatalf("pool objects printed %q (%s), want the command that manages share left", listed.stdout, listed.stderr)
		}
		c.mustRun(&managed, append([]string{"share", "manage", "again"}, strings.Fields(command)...)...)
		c.mustRun(nil, "access", "allow", "again", "ip", "127.0.0.1", "rw")
		if got, err := readDAVFile(t.Context(), c.newDAVClient(managed.GetLocations(), "", ""), "file"); err != nil || string(got) != "two" {
			t.Errorf("the share that was managed again reads %q (%v), want %q", got, err, "two")
		}
		c.mustRun(nil, "share", "delete", "again", "--yes")
	})
	c.mustSucceed(c.AwaitEmptyPools(t.Context()))
}

// TestMissingReplicaDataIsReportedAsFault removes a replica directly from the disk. Cairn must
// report a fault and must never re-create the share empty.
func TestMissingReplicaDataIsReportedAsFault(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("x"))
	host := c.activeServer(docs)
	c.mustSucceed(host.Stop(t.Context()))
	replica := filepath.Join(host.PoolDir(), docs.GetReplicas()[0].GetId())
	c.mustSucceed(os.Rename(replica, filepath.Join(host.Dir, "taken")))
	c.mustSucceed(host.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), host))
	c.waitUntil(20*time.Second, "the fault", func(context.Context) (bool, error) {
		var now cairnv1.Share
		c.mustRun(&now, "share", "show", "docs")
		return now.GetFault().GetCode() == "missing" && now.GetManilaStatus() == "error", nil
	})
	if _, err := readDAVFile(t.Context(), docs.files, "file"); dav.StatusOf(err) == 0 || dav.StatusOf(err) == http.StatusNotFound {
		t.Errorf("a file of the missing share: %v, want an HTTP error other than 404", err)
	}
	if _, err := os.Stat(replica); !os.IsNotExist(err) {
		t.Errorf("the missing replica was re-created empty (%v)", err)
	}
	c.mustSucceed(host.Stop(t.Context()))
	// Simulate that the replica's disk is mounted again.
	c.mustSucceed(os.Rename(filepath.Join(host.Dir, "taken"), replica))
	c.mustSucceed(host.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), host))
	c.mustSucceed(c.AwaitServed(t.Context(), "docs"))
	if got := c.getFile(docs, "file"); string(got) != "x" {
		t.Errorf("file content after the replica was restored = %q", got)
	}
}

// TestOnlyEmptyNodeCanLeaveCluster checks that a draining node receives no new shares, and that a
// node can leave only when it hosts no shares.
func TestOnlyEmptyNodeCanLeaveCluster(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createShare("docs", "1GiB")
	host := c.activeServer(docs)
	c.runCLI("node", "leave", host.Name).expectFailure(t, exitConflict, "docs")
	if o := c.runCLI("node", "ok-to-stop", host.Name); o.code != exitPrecondition || !strings.Contains(o.stdout, "docs") {
		t.Errorf("%s: exit %d: %s%s, want %d with the share", o.command, o.code, o.stdout, o.stderr, exitPrecondition)
	}
	c.mustRun(nil, "node", "drain", host.Name)
	for _, name := range []string{"a", "b", "c", "d"} {
		var placed cairnv1.Share
		c.mustRun(&placed, "share", "create", name, "--size", "1GiB")
		if node := placed.GetReplicas()[0].GetNode(); node == host.Name {
			t.Errorf("share %s was placed on draining node %s", name, node)
		}
	}
	c.mustRun(nil, "share", "delete", "docs", "--yes")
	c.mustRun(nil, "node", "leave", host.Name)
	c.waitUntil(20*time.Second, "the server that left to exit", func(context.Context) (bool, error) { return !host.Running(), nil })
	c.mustSucceed(c.AwaitVoters(t.Context(), 2))
	c.mustRun(nil, "share", "create", "e", "--size", "1GiB")
}
