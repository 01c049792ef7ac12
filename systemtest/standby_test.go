package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/drivers/webdav"
)

// TestStandbyServesConsistentReads reads from standbys while a client writes to the active replica,
// across a promotion, a failover and a replica removal. Reads must be consistent with one sync
// point, sync points must only advance, and only the active replica may accept writes.
func TestStandbyServesConsistentReads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createShareWithReplicationType("readable", "auto", "300ms", "docs", "1GiB", 3)
	s.writeFile("first", "0")
	s.writeFile("second", "0")
	first := s.awaitReadableStandby("")
	s.awaitStandbyValue(first, 0)
	const last = 20
	newest := ""
	for n := 1; n <= last; n++ {
		s.writeFile("first", fmt.Sprint(n))
		newest = s.expectConsistentRead(first, newest)
		s.writeFile("second", fmt.Sprint(n))
		newest = s.expectConsistentRead(first, newest)
	}
	s.awaitStandbyValue(first, last)
	s.expectStandbyRejectsWrite(first, http.StatusForbidden)

	from := s.activeServer().Name
	s.mustRun(nil, "share", "promote", "docs", "--to", first.node)
	if s.activeServer().Name != first.node {
		t.Fatalf("the active replica is on %s, want %s", s.activeServer().Name, first.node)
	}
	// The standby's URL must reject writes even after its replica has become active.
	s.expectStandbyRejectsWrite(first, http.StatusServiceUnavailable)
	s.expectFile("second", fmt.Sprint(last))
	s.writeFile("first", "21")
	s.writeFile("second", "21")
	old := s.awaitReadableStandby(from)
	s.awaitStandbyValue(old, 21)
	s.expectStandbyRejectsWrite(old, http.StatusForbidden)

	s.awaitReplicasInSync(3)
	s.awaitNoReplicationLag()
	killed := s.activeServer()
	s.mustSucceed(killed.Kill())
	s.writeFile("first", "22")
	s.writeFile("second", "22")
	s.awaitStandbyValue(s.awaitReadableStandby(""), 22)
	s.mustSucceed(killed.Start())
	s.awaitReplicasInSync(3)
	back := s.awaitReadableStandby(killed.Name)
	s.awaitStandbyValue(back, 22)
	s.mustRun(nil, "replica", "remove", "docs", killed.Name, "--yes")
	s.expectStandbyRejectsWrite(back, http.StatusServiceUnavailable)
}

// TestUnreadableStandbyKeepsReplicating checks that a standby keeps replicating when its node
// cannot export it, and that `cairn why` reports why clients cannot read it.
func TestUnreadableStandbyKeepsReplicating(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createShareWithReplicationType("readable", "manual", "300ms", "docs", "1GiB", 2)
	s.writeFile("first", "0")
	s.writeFile("second", "0")
	at := s.awaitReadableStandby("")
	s.awaitStandbyValue(at, 0)
	server := s.Server(at.node)
	s.mustSucceed(server.Kill())
	points, err := filepath.Glob(filepath.Join(server.PoolDir(), "*", "snapshots", "sync-*"))
	s.mustSucceed(err)
	if len(points) == 0 {
		t.Fatal("the standby has no sync point")
	}
	aside := t.TempDir()
	exchange := func(point string) error {
		return unix.Renameat2(unix.AT_FDCWD, point, unix.AT_FDCWD, filepath.Join(aside, filepath.Base(point)), unix.RENAME_EXCHANGE)
	}
	for _, point := range points {
		// Replace the sync point's directory with a regular file, which cannot be exported.
		s.mustSucceed(os.WriteFile(filepath.Join(aside, filepath.Base(point)), nil, 0o600))
		s.mustSucceed(exchange(point))
	}
	s.mustSucceed(server.Start())
	s.awaitWhyOutput("available, but a standby has a problem", "clients cannot read this standby now", "not a directory")
	for _, point := range points {
		// Ignore ENOENT, because the standby may have deleted all but its newest replication
		// snapshot by now.
		if err := exchange(point); !errors.Is(err, unix.ENOENT) {
			s.mustSucceed(err)
		}
	}
	s.awaitStandbyValue(at, 0)
	s.awaitWhyOutput("nothing is pending")
}

// awaitWhyOutput waits until the output of `cairn why` for the share contains all the texts.
func (s *replicatedShare) awaitWhyOutput(texts ...string) {
	s.t.Helper()
	s.waitUntil(30*time.Second, fmt.Sprintf("cairn why to print %q", texts), func(ctx context.Context) (bool, error) {
		out, err := s.Run(ctx, "why", "share/docs")
		for _, text := range texts {
			if err == nil && !strings.Contains(string(out), text) {
				err = fmt.Errorf("cairn why: %s", out)
			}
		}
		return err == nil, err
	})
}

// standbyClient is a WebDAV client for the read-only export of a standby.
type standbyClient struct {
	node, url string
	files     *dav.Client
}

// awaitReadableStandby waits for a readable standby on the given node, or on any running node if
// node is empty, and returns a client for it.
func (s *replicatedShare) awaitReadableStandby(node string) *standbyClient {
	s.t.Helper()
	at := &standbyClient{}
	s.waitUntil(30*time.Second, "a standby that can be read at node "+node, func(ctx context.Context) (bool, error) {
		share, err := s.getShare(ctx)
		for _, r := range share.GetReplicas() {
			if len(r.GetLocations()) == 0 || node != "" && r.GetNode() != node || !s.Server(r.GetNode()).Running() {
				continue
			}
			location := r.GetLocations()[0]
			if r.GetState() == "active" || !location.GetReadOnly() || !strings.HasSuffix(location.GetUrl(), "/replicas/"+r.GetId()+"/") {
				return false, fmt.Errorf("%v", r)
			}
			at.node, at.url = r.GetNode(), location.GetUrl()
			return true, nil
		}
		if err == nil {
			err = fmt.Errorf("%v", share.GetReplicas())
		}
		return false, err
	})
	ca, err := s.CA()
	s.mustSucceed(err)
	files, err := dav.New(dav.Config{URL: at.url, CA: ca, User: "tester", Password: s.password, Timeout: time.Minute})
	s.mustSucceed(err)
	s.t.Cleanup(files.Close)
	at.files = files
	return at
}

// readNumberFromFile returns the number that a file contains and the sync point from which it was
// served.
func (at *standbyClient) readNumberFromFile(ctx context.Context, name string) (n int, point string, err error) {
	body, header, err := at.files.GetHeader(ctx, name)
	if err != nil {
		return 0, "", err
	}
	defer body.Close()
	var content bytes.Buffer
	if _, err := content.ReadFrom(body); err != nil {
		return 0, "", err
	}
	n, err = strconv.Atoi(content.String())
	return n, header.Get(webdav.Point), err
}

// readBothFilesAtOneSyncPoint reads the files "first" and "second", and retries until both come
// from the same sync point (replication snapshot).
func (at *standbyClient) readBothFilesAtOneSyncPoint(ctx context.Context) (first, second int, point string, err error) {
	for {
		first, before, err := at.readNumberFromFile(ctx, "first")
		if err != nil {
			return 0, 0, "", err
		}
		second, point, err := at.readNumberFromFile(ctx, "second")
		if err != nil || point == before {
			return first, second, point, err
		}
	}
}

// expectConsistentRead checks that a standby serves a consistent view, and returns the sync point
// (replication snapshot) that it served. A client writes a counter to the file "first" and then to
// "second", so "first" must be equal or one ahead. The sync point must not be older than the one in
// the "newest" argument.
func (s *replicatedShare) expectConsistentRead(at *standbyClient, newest string) string {
	s.t.Helper()
	var first, second int
	var point string
	s.waitUntil(30*time.Second, "both files at node "+at.node, func(ctx context.Context) (_ bool, err error) {
		// Retry on errors, because a node rejects reads while its lease renewal is late.
		first, second, point, err = at.readBothFilesAtOneSyncPoint(ctx)
		return err == nil, err
	})
	if point == "" || point < newest || first < second || first > second+1 {
		s.t.Errorf("inconsistent read: values %d and %d at sync point %q, previous sync point %q", first, second, point, newest)
	}
	return point
}

// awaitStandbyValue waits until the files "first" and "second" on the standby contain the number n.
func (s *replicatedShare) awaitStandbyValue(at *standbyClient, n int) {
	s.t.Helper()
	s.waitUntil(30*time.Second, fmt.Sprintf("%d at node %s", n, at.node), func(ctx context.Context) (bool, error) {
		first, second, point, err := at.readBothFilesAtOneSyncPoint(ctx)
		if err == nil && (first != n || second != n) {
			err = fmt.Errorf("reads %d and %d at %q", first, second, point)
		}
		return err == nil, err
	})
}

// expectStandbyRejectsWrite checks that a write to the standby's URL fails with the given status.
// For status 503, reads must fail too.
func (s *replicatedShare) expectStandbyRejectsWrite(at *standbyClient, status int) {
	s.t.Helper()
	ctx := s.t.Context()
	if err := at.files.Put(ctx, "first", strings.NewReader("x"), 1); dav.StatusOf(err) != status {
		s.t.Errorf("write to %s: %v, want status %d", at.url, err, status)
	}
	if _, _, err := at.readNumberFromFile(ctx, "first"); status == http.StatusServiceUnavailable && dav.StatusOf(err) != status {
		s.t.Errorf("read from %s: %v, want status %d", at.url, err, status)
	}
	share, err := s.getShare(ctx)
	s.mustSucceed(err)
	for _, location := range share.GetLocations() {
		if location.GetReadOnly() || location.GetUrl() == at.url {
			s.t.Errorf("the share lists a standby's location: %v", location)
		}
	}
}
