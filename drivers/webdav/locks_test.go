package webdav

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	dav "golang.org/x/net/webdav"

	"github.com/cairn-storage/cairn"
)

// restartExporter serves the same directory from a new exporter without stopping the old one, as
// after a crash.
func (f *fixture) restartExporter() {
	f.Helper()
	f.e, f.server = startServer(f.T, f.guard, f.log)
	f.client = newHTTPClient(f.T, f.server, netip.Addr{})
	f.mustExport()
}

// lockPathsOnDisk returns the locked paths according to the lock records on disk.
func (f *fixture) lockPathsOnDisk() (paths []string) {
	f.Helper()
	entries, err := os.ReadDir(f.spec.Root)
	f.must(err)
	for _, en := range entries {
		if strings.HasPrefix(en.Name(), lockNamePrefix) && en.Type() == os.ModeSymlink {
			target, err := os.Readlink(filepath.Join(f.spec.Root, en.Name()))
			f.must(err)
			var record lockRecord
			f.must(json.Unmarshal([]byte(strings.TrimPrefix(target, lockTargetPrefix)), &record))
			paths = append(paths, record.Path)
		}
	}
	return paths
}

func (f *fixture) acquireLock(path string, headers ...string) (token string) {
	f.Helper()
	res := f.sendRequest("LOCK", path, lockBody, headers...)
	if res.err != nil || res.status >= 300 {
		f.Fatalf("LOCK %s: %d %s %v", path, res.status, res.body, res.err)
	}
	return res.header.Get("Lock-Token")
}

func TestLocksSurviveRestart(t *testing.T) {
	f := newFixture(t)
	f.spec.EnforceSize = true
	f.writeFile("dir/file", "old")
	f.writeFile("free", "old")
	f.mustExport()
	file, tree := f.acquireLock("/dir/file"), f.acquireLock("/tree")
	f.restartExporter()
	f.expectStatus(423, "PUT", "/dir/file", "x")
	f.expectStatus(423, "DELETE", "/dir", "")
	f.expectStatus(423, "LOCK", "/dir/file", lockBody)
	f.expectStatus(204, "PUT", "/free", "new")
	f.expectStatus(204, "PUT", "/dir/file", "mine", "If: ("+file+")")
	f.expectFileContent("dir/file", "mine")
	f.expectStatus(200, "LOCK", "/dir/file", "", "If: ("+file+")")
	f.expectStatus(204, "UNLOCK", "/dir/file", "", "Lock-Token: "+file)
	f.expectStatus(204, "DELETE", "/tree", "", "If: ("+tree+")")
	f.checkTrackedUsage()
	if left := f.lockPathsOnDisk(); len(left) > 0 {
		t.Errorf("released locks are still on disk: %q", left)
	}
	f.restartExporter()
	f.expectStatus(204, "PUT", "/dir/file", "anybody's")
	f.expectStatus(201, "PUT", "/tree", "anybody's")
}

// TestLockIsDurableBeforeResponse checks that a lock that cannot be written to disk is not granted.
func TestLockIsDurableBeforeResponse(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.mustExport()
	sync := f.e.disk.sync
	f.e.disk.sync = func(*os.File) error { return errors.New("broken disk") }
	f.expectStatus(500, "LOCK", "/file", lockBody)
	if left := f.lockPathsOnDisk(); len(left) > 0 {
		t.Errorf("locks on disk after a failed LOCK: %q", left)
	}
	f.e.disk.sync = sync
	f.expectStatus(204, "PUT", "/file", "free")
	token := f.acquireLock("/file", "Timeout: Second-100")
	f.e.disk.sync = func(*os.File) error { return errors.New("broken disk") }
	// The expiry on disk is later than this timeout, so the refresh needs no disk write.
	f.expectStatus(200, "LOCK", "/file", "", "If: ("+token+")", "Timeout: Second-100")
	f.expectStatus(500, "LOCK", "/file", "", "If: ("+token+")", "Timeout: Second-1000")
}

// TestLockCanBeRefreshedDuringUpload checks that a client can refresh its lock while it saves a
// large document.
func TestLockCanBeRefreshedDuringUpload(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.mustExport()
	token := f.acquireLock("/file", "Timeout: Second-100")
	w, response, err := startUpload(f.ctx, f.server, f.client, f.url("/file"), "new", "If: ("+token+")")
	f.must(err)
	res := f.expectStatus(200, "LOCK", "/file", "", "If: ("+token+")", "Timeout: Second-1234")
	for _, part := range []string{"Second-1234", strings.Trim(token, "<>"), "me"} {
		if !strings.Contains(res.body, part) {
			t.Errorf("the refreshed lock lacks %q: %s", part, res.body)
		}
	}
	f.expectStatus(423, "UNLOCK", "/file", "", "Lock-Token: "+token)
	f.expectStatus(423, "PUT", "/file", "x")
	f.must(w.Close())
	if res := <-response; res.status != 204 {
		t.Errorf("%d %s %v", res.status, res.body, res.err)
	}
	f.expectStatus(423, "PUT", "/file", "x")
	f.expectStatus(204, "UNLOCK", "/file", "", "Lock-Token: "+token)
	f.expectStatus(204, "PUT", "/file", "free")
}

// TestLockExpiry checks that a lock expires at its timeout unless it is refreshed, but never during
// a request that uses it.
func TestLockExpiry(t *testing.T) {
	start := time.Now()
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }
	client := identity{user: "alice"}
	for name, c := range map[string]struct {
		// Seconds at which the lock is refreshed (0 for never) and at which the request that uses
		// it ends. The lock is acquired at 0 s with a 60 s timeout, and the request starts at 10 s.
		refresh, release int
		free             map[int]bool
	}{
		"expires during the request":  {0, 100, map[int]bool{59: false, 61: false, 99: false, 101: true}},
		"expires after the request":   {0, 20, map[int]bool{21: false, 59: false, 61: true}},
		"refreshed":                   {50, 80, map[int]bool{61: false, 81: false, 109: false, 111: true}},
		"refreshed after the timeout": {70, 80, map[int]bool{81: false, 129: false, 131: true}},
	} {
		t.Run(name, func(t *testing.T) {
			var err error
			table, token := newLockTable(), ""
			locksFor := func(method string) *requestLocks {
				return &requestLocks{
					lockTable: table, method: method, path: "/file", ifHeader: "(<" + token + ">)", client: client, lockPath: func(name string) string { return name },
				}
			}
			token, err = locksFor("LOCK").Create(at(0), dav.LockDetails{Root: "/file", Duration: time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			release, err := locksFor("PUT").Confirm(at(10), "/file", "", dav.Condition{Token: token})
			if err != nil {
				t.Fatal(err)
			}
			for second := 11; second < 150; second++ {
				if second == c.refresh {
					if _, err := locksFor("LOCK").Refresh(at(second), token, time.Minute); err != nil {
						t.Fatal(err)
					}
				}
				if second == c.release {
					release()
				}
				free, check := c.free[second]
				if !check {
					continue
				}
				other, err := locksFor("PUT").Create(at(second), dav.LockDetails{Root: "/file", Duration: infiniteDuration})
				if (err == nil) != free {
					t.Errorf("after %d s: %v, want free: %v", second, err, free)
				}
				if err == nil && locksFor("PUT").Unlock(at(second), other) != nil {
					t.Error("cannot release the request's temporary lock")
				}
			}
		})
	}
}

// TestOnlyHolderCanUseLockToken checks that a lock is bound to the holder's identity, even if
// another client knows the token.
func TestOnlyHolderCanUseLockToken(t *testing.T) {
	f := newFixture(t)
	f.spec.Rules = []cairn.AccessRule{
		newRule(cairn.AccessIP, "127.0.0.2", cairn.AccessRW), newRule(cairn.AccessIP, "127.0.0.3", cairn.AccessRW),
		newUserRule("alice", "secret", cairn.AccessRW), newUserRule("bob", "secret", cairn.AccessRW),
	}
	f.writeFile("file", "old")
	f.mustExport()
	clients := map[string]struct{ address, login string }{
		"alice": {"127.0.0.1", "alice:secret"}, "bob": {"127.0.0.1", "bob:secret"},
		"a machine": {"127.0.0.2", ""}, "another machine": {"127.0.0.3", ""},
	}
	switchClient := func(name string) string {
		f.client = newHTTPClient(t, f.server, netip.MustParseAddr(clients[name].address))
		return "Test-User: " + clients[name].login
	}
	for holder := range clients {
		for other := range clients {
			if other == holder {
				continue
			}
			token := f.acquireLock("/file", switchClient(holder))
			f.expectStatus(412, "PUT", "/file", "x", "If: ("+token+")", switchClient(other))
			f.expectStatus(412, "LOCK", "/file", "", "If: ("+token+")", switchClient(other))
			f.expectStatus(403, "UNLOCK", "/file", "", "Lock-Token: "+token, switchClient(other))
			if locks := f.discoverLocks("/file", switchClient(other)); len(locks) != 1 || locks[0].Token != "" || locks[0].Owner.Text != "me" {
				t.Errorf("%s sees %+v", other, locks)
			}
			if locks := f.discoverLocks("/file", switchClient(holder)); len(locks) != 1 || "<"+locks[0].Token+">" != token {
				t.Errorf("%s sees %+v, holds %s", holder, locks, token)
			}
			f.expectStatus(204, "PUT", "/file", "mine", "If: ("+token+")", switchClient(holder))
			f.expectStatus(204, "UNLOCK", "/file", "", "Lock-Token: "+token, switchClient(holder))
		}
	}
}

type owner struct {
	Text string `xml:",chardata"`
	Href string `xml:"href"`
}

// activeLock is a lock as the lockdiscovery property reports it.
type activeLock struct {
	Owner owner  `xml:"owner"`
	Token string `xml:"locktoken>href"`
	Root  string `xml:"lockroot>href"`
	Depth string `xml:"depth"`
}

func (f *fixture) discoverLocks(path string, headers ...string) []activeLock {
	f.Helper()
	res := f.expectStatus(207, "PROPFIND", path, `<propfind xmlns="DAV:"><prop><lockdiscovery/></prop></propfind>`, append(headers, "Depth: 0")...)
	var response struct {
		Locks []activeLock `xml:"response>propstat>prop>lockdiscovery>activelock"`
	}
	if err := xml.Unmarshal([]byte(res.body), &response); err != nil {
		f.Fatalf("%v: %s", err, res.body)
	}
	return response.Locks
}

func TestLockDiscovery(t *testing.T) {
	f := newFixture(t)
	f.writeFile("a & b/file", "old")
	f.mustExport()
	if locks := f.discoverLocks("/a%20&%20b/file"); len(locks) > 0 {
		t.Errorf("without a lock: %+v", locks)
	}
	body := func(owner string) string { return strings.Replace(lockBody, "<owner>me</owner>", owner, 1) }
	for name, c := range map[string]struct {
		owner string
		want  owner
	}{
		"link":                     {`<owner><href>mailto:me</href></owner>`, owner{Href: "mailto:me"}},
		"text":                     {"<owner> Me &amp; you </owner>", owner{Text: "Me & you"}},
		"foreign namespace prefix": {`<owner xmlns:o="urn:o"><o:name>me</o:name></owner>`, owner{Text: "me"}},
		"none":                     {"", owner{Text: "127.0.0.1"}},
		"long":                     {"<owner>" + strings.Repeat("ä", 2000) + "</owner>", owner{Text: strings.Repeat("ä", maxOwner)}},
	} {
		t.Run(name, func(t *testing.T) {
			token := f.expectStatus(200, "LOCK", "/a%20&%20b", body(c.owner)).header.Get("Lock-Token")
			want := activeLock{Owner: c.want, Root: "/shares/share-1/a%20&%20b", Depth: "infinity", Token: strings.Trim(token, "<>")}
			if locks := f.discoverLocks("/a%20&%20b/file"); len(locks) != 1 || locks[0] != want {
				t.Errorf("%+v, want %+v", locks, want)
			}
			f.expectStatus(204, "UNLOCK", "/a%20&%20b", "", "Lock-Token: "+token)
		})
	}
}

// TestLockSymlinksAreHiddenFromClients checks that clients can neither list nor access the links
// that store locks.
func TestLockSymlinksAreHiddenFromClients(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.writeFile(lockNamePrefix+"of-a-user", "old")
	// Create a link that has a lock's target but an ordinary name. To releases from before locks
	// were stored, every lock looks like such an ordinary link.
	f.must(os.Symlink(lockTargetPrefix+"record", filepath.Join(f.spec.Root, "unknown")))
	f.mustExport()
	token := f.acquireLock("/file")
	name := "/" + lockNamePrefix + strings.TrimPrefix(strings.Trim(token, "<>"), tokenURN)
	if !pathExists(name)(f.spec.Root) {
		t.Fatalf("%s is not on disk", name)
	}
	for _, method := range []string{"GET", "PUT", "DELETE", "MOVE", "COPY", "MKCOL", "LOCK", "PROPFIND"} {
		f.expectStatus(403, method, name, "", "Destination: /elsewhere")
	}
	f.expectStatus(403, "COPY", "/file", "", "Destination: "+name)
	f.expectStatus(200, "GET", "/"+lockNamePrefix+"of-a-user", "")
	f.expectStatus(201, "COPY", "/", "", "Destination: /copy")
	if pathExists("copy" + name)(f.spec.Root) {
		t.Error("a lock was copied")
	}
	for _, path := range []string{"/", ""} {
		if listed := f.expectStatus(207, "PROPFIND", path, "", "Depth: 1").body; strings.Contains(listed, name) || strings.Contains(listed, "unknown") || !strings.Contains(listed, "of-a-user") {
			t.Errorf("listed at %q: %s", path, listed)
		}
	}
}

// TestExportDropsStaleLockRecords checks that Export restores only the lock records that are still
// valid.
func TestExportDropsStaleLockRecords(t *testing.T) {
	writeRecord := func(f *fixture, token string, edit func(*lockRecord)) {
		f.Helper()
		record := lockRecord{
			Share: f.spec.Share, Path: "/file", Holder: holder{cairn.AccessIP, "127.0.0.1"},
			Taken: time.Now().UnixMilli(), Until: time.Now().Add(time.Hour).Unix(),
		}
		edit(&record)
		text, err := json.Marshal(record)
		f.must(err)
		f.must(os.Symlink(lockTargetPrefix+string(text), filepath.Join(f.spec.Root, lockNamePrefix+token)))
	}
	for name, c := range map[string]struct {
		edit   func(*lockRecord)
		status int
	}{
		"held":    {func(*lockRecord) {}, 423},
		"expired": {func(r *lockRecord) { r.Until = time.Now().Unix() - 1 }, 204},
		// A share cloned from share-0 would contain this lock record.
		"lock of another share":  {func(r *lockRecord) { r.Share = "share-0" }, 204},
		"lock of a deleted file": {func(r *lockRecord) { r.Path = "/gone" }, 204},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.writeFile("file", "old")
			writeRecord(f, "one", c.edit)
			f.mustExport()
			f.expectStatus(c.status, "PUT", "/file", "x")
			if left := len(f.lockPathsOnDisk()); (left == 1) != (c.status == 423) {
				t.Errorf("%d locks on disk", left)
			}
		})
	}
	t.Run("released lock reappears after a power failure", func(t *testing.T) {
		f := newFixture(t)
		f.writeFile("file", "old")
		writeRecord(f, "older", func(r *lockRecord) { r.Taken-- })
		writeRecord(f, "newer", func(*lockRecord) {})
		f.mustExport()
		f.expectStatus(412, "PUT", "/file", "x", "If: (<"+tokenURN+"older>)")
		f.expectStatus(204, "PUT", "/file", "x", "If: (<"+tokenURN+"newer>)")
	})
	t.Run("ended", func(t *testing.T) {
		f := newFixture(t)
		f.writeFile("file", "old")
		writeRecord(f, "one", func(*lockRecord) {})
		f.must(f.e.EndLocks(f.ctx, f.spec.Root))
		if left := f.lockPathsOnDisk(); len(left) > 0 {
			t.Errorf("on disk: %q", left)
		}
		f.mustExport()
		f.expectStatus(204, "PUT", "/file", "x")
	})
}
