package samba_test

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloudsoda/go-smb2"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
)

// mountAs connects a user of userRule to the share.
func (s *testShare) mountAs(user string) *smb2.Share {
	s.Helper()
	session, share, err := samba.Connect(s.Context(), s.at.URL, user, "password of "+user, netip.Addr{})
	must(s.T, err)
	s.Cleanup(func() { _ = session.WithContext(context.Background()).Logoff() }) // The server may have closed it.
	return share
}

func (s *testShare) admitBob() {
	rule, _ := userRule(s.T, "bob", cairn.AccessRW)
	s.spec.Rules = append(s.spec.Rules, rule)
	s.mustExport(s.spec)
}

func (s *testShare) expectContent(name, want string) {
	s.Helper()
	if got := s.runSMBClient("get " + name + " -"); !strings.HasPrefix(got, want) {
		s.Errorf("%s = %.100q, want %.100q", name, got, want)
	}
}

func (s *testShare) put(name, content string) string {
	s.Helper()
	local := filepath.Join(s.TempDir(), "file")
	must(s.T, os.WriteFile(local, []byte(content), 0o600))
	return s.runSMBClient("put " + local + " " + name)
}

// exportCopy exports a copy of the share's files as a previous version, and returns its prefix.
func (s *testShare) exportCopy(day int) string {
	s.Helper()
	at, version := time.Date(2026, 12, day, 8, 0, 0, 0, time.UTC), s.spec
	version.ID.Snapshot = cairn.SnapshotID(at.Format("0198c000-0000-7000-8000-000000000c02"))
	version.Root, version.Rules, version.ReadOnly, version.Version, version.SMB = s.TempDir(), nil, true, at.UnixNano(), cairn.SMBOptions{}
	must(s.T, exec.CommandContext(s.Context(), "cp", "-a", s.spec.Root+"/.", version.Root).Run())
	s.mustExport(version)
	return at.Format("@GMT-2006.01.02-15.04.05/")
}

func TestStreamsOfMacs(t *testing.T) {
	s := newTestShare(t)
	finderInfo := "AFP\x00\x00\x00\x01\x00\x00\x00\x00\x00\x80\x00\x00\x00TEXTttxt" + strings.Repeat("\x00", 36)
	streams := map[string]string{"AFP_AfpInfo": finderInfo, "AFP_Resource": "old fork", "note": "other stream"}
	s.put("doc", "data")
	for name, content := range streams { // as a release without Apple's extensions has stored them
		must(t, unix.Setxattr(filepath.Join(s.spec.Root, "doc"), "user.DosStream."+name+":$DATA", []byte(content+"\x00"), 0))
	}
	s.put("._plain", "a client's file")
	s.expectContent("._plain", "a client's file")
	before := s.exportCopy(1)
	for name, content := range streams {
		s.expectContent("doc:"+name, content)
		s.expectContent(before+"doc:"+name, content)
	}

	s.spec.SMB.HasLargeForks = true
	s.mustExport(s.spec)
	for name, content := range streams {
		s.expectContent("doc:"+name, content)
	}
	large := strings.Repeat("fork", 1<<18)
	s.put("doc:AFP_Resource", large)
	after := s.exportCopy(2)
	s.put("doc:AFP_Resource", "new"+large)
	s.expectContent(after+"doc:AFP_Resource", large)

	s.spec.SMB.HasLargeForks = false // as in a share that is restored from a backup
	s.mustExport(s.spec)
	s.runSMBClient("rename doc moved")
	s.expectContent("moved:AFP_Resource", "new"+large)
	if out := s.runSMBClient("get ._moved -"); !strings.Contains(out, "NT_STATUS_OBJECT_NAME") {
		t.Errorf("a client has opened the file of a fork, which has no access list: %.100q", out)
	}
}

func TestRecycleBin(t *testing.T) {
	s := newTestShare(t)
	must(t, os.MkdirAll(filepath.Join(s.spec.Root, "#deleted", "of a user"), 0o777))
	s.spec.SMB.RecycleDays, s.spec.Size = 7, 1<<30 // With a size, the usage of the test machine does not count.
	s.admitBob()
	if aside, _ := filepath.Glob(filepath.Join(s.spec.Root, "#deleted-*", "of a user")); len(aside) != 1 {
		t.Errorf("a user's folder with the bin's name was moved to %q", aside)
	}
	alice, bob := s.mountAs("alice"), s.mountAs("bob")
	must(t, alice.Mkdir("plans", 0o777))
	for _, name := range []string{`plans\a`, `plans\a`, `plans\~$a`} {
		must(t, errors.Join(alice.WriteFile(name, []byte("hers"), 0o666), alice.Remove(name)))
	}
	must(t, alice.Remove("plans"))
	if names, err := alice.Glob(`#deleted\alice\plans\*`); len(names) != 2 {
		t.Errorf("alice's bin has %q (%v), want two versions and no temporary file", names, err)
	}

	_, readErr := bob.ReadFile(`#deleted\alice\plans\a`)
	_, listErr := bob.ReadDir(`#deleted\alice`)
	for what, err := range map[string]error{
		"read her file": readErr, "list her bin": listErr, "rename her bin": bob.Rename(`#deleted\alice`, "mine"),
		"delete her file": bob.Remove(`#deleted\alice\plans\a`), "create a bin": bob.Mkdir(`#deleted\carol`, 0o777),
		"change her bin's list": (&smbtest.Client{User: "bob", Password: "password of bob"}).RestrictToOwner(t.Context(), s.at, `#deleted\alice`),
	} {
		if !errors.Is(err, os.ErrPermission) {
			t.Errorf("bob can %s: %v", what, err)
		}
	}

	must(t, bob.Rename("#deleted", "renamed"))
	s.mustExport(s.spec)
	must(t, alice.Rename(`#deleted\alice\plans\a`, "restored"))
	s.expectContent("restored", "hers")
	must(t, alice.Remove(`#deleted\alice\plans\Copy #1 of a`))
	if names, err := alice.Glob(`#deleted\alice\*\*`); len(names) != 0 || err != nil {
		t.Errorf("alice's bin has %q (%v), want nothing", names, err)
	}

	s.spec.SMB.RecycleDays = 0
	s.mustExport(s.spec)
	must(t, s.mountAs("alice").Remove("restored"))
	if _, err := os.Stat(filepath.Join(s.spec.Root, "#deleted", "alice", "restored")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a share without a bin has retained a file: %v", err)
	}
}

func TestListAndCloseOpenFiles(t *testing.T) {
	s := newTestShare(t)
	s.admitBob()
	alice, bob := s.mountAs("alice"), s.mountAs("bob")
	must(t, alice.Mkdir("dir", 0o777))
	create := func(share *smb2.Share, name string) *smb2.File {
		file, err := share.Create(name)
		must(t, err)
		t.Cleanup(func() { _ = file.Close() }) // The finalizer would close it earlier.
		return file
	}
	closed, other := create(alice, `dir\plan`), create(alice, "dir2")
	create(bob, `dir\his`)
	expect := func(query drivers.OpenFilesQuery, want ...string) {
		t.Helper()
		query.Share = s.spec.Share
		files, err := s.e.OpenFiles(t.Context(), query)
		must(t, err)
		var got []string
		for _, f := range files {
			if f.Client != "127.0.0.1" || time.Since(f.OpenedAt).Abs() > 10*time.Minute || f.Path == "dir2" && !f.CanWrite {
				t.Errorf("wrong details: %+v", f)
			}
			got = append(got, f.User+" "+f.Path)
		}
		if got = slices.Compact(got); !slices.Equal(got, want) {
			t.Errorf("%+v: got %q, want %q", query, got, want)
		}
	}
	expect(drivers.OpenFilesQuery{}, "bob dir/his", "alice dir/plan", "alice dir2")
	// A write that is in progress must not make smbd abort.
	writing := make(chan error)
	go func() {
		var err error
		for data := make([]byte, 1<<16); err == nil; {
			_, err = closed.WriteAt(data, 0)
		}
		writing <- err
	}()
	expect(drivers.OpenFilesQuery{Path: "DIR", User: "Alice", ShouldClose: true}, "alice dir/plan")
	t.Log("the closed file:", <-writing)
	expect(drivers.OpenFilesQuery{}, "bob dir/his", "alice dir2")
	_, err := other.Write([]byte("still open"))
	must(t, err)

	create(bob, `dir\his:note`)
	expect(drivers.OpenFilesQuery{Path: "dir/his", ShouldClose: true}, "bob dir/his", "bob dir/his:note")
	expect(drivers.OpenFilesQuery{}, "alice dir2")

	s.keepFileOpen(s.exportCopy(1) + "dir/plan")
	expect(drivers.OpenFilesQuery{Path: "dir", ShouldClose: true}, "alice dir/plan")
	expect(drivers.OpenFilesQuery{}, "alice dir2")
}
