package samba_test

import (
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
)

// newNamedSpec returns a share whose file "owner" contains the suffix of its IDs.
func newNamedSpec(t *testing.T, suffix, name string, rule cairn.AccessRule) drivers.ExportSpec {
	spec := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: cairn.ReplicaID("0198c000-0000-7000-8000-0000000000a" + suffix)}, Share: cairn.ShareID("0198c000-0000-7000-8000-0000000000b" + suffix),
		Name: name, Root: t.TempDir(), Epoch: 1, Rules: []cairn.AccessRule{rule},
	}
	must(t, os.WriteFile(filepath.Join(spec.Root, "owner"), []byte(suffix), 0o666))
	return spec
}

// browse returns the shares that smbclient lists with the given login options.
func (s *testShare) browse(login ...string) (names []string) {
	s.Helper()
	u, err := url.Parse(s.at.URL)
	must(s.T, err)
	out, err := exec.CommandContext(s.Context(), "smbclient", append([]string{"-g", "-L", u.Hostname(), "-p", u.Port()}, login...)...).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "IPC$") {
		s.Fatalf("smbclient -L: %v: %s", err, out)
	}
	for line := range strings.Lines(string(out)) {
		if fields := strings.Split(line, "|"); fields[0] == "Disk" {
			names = append(names, fields[1])
		}
	}
	slices.Sort(names)
	return names
}

func TestBrowseListHasOnlyAccessibleNames(t *testing.T) {
	s := newTestShare(t)
	s.spec.Name = "docs"
	s.mustExport(s.spec)
	bob, password := userRule(t, "bob", cairn.AccessRO)
	s.mustExport(newNamedSpec(t, "2", "web~secret", bob))
	s.mustExport(newNamedSpec(t, "3", "web~hosts", cairn.AccessRule{ID: "ip", Kind: cairn.AccessIP, Who: "127.0.0.9", Level: cairn.AccessRW}))
	expect := func(want []string, login ...string) {
		t.Helper()
		if got := s.browse(login...); !slices.Equal(got, want) {
			t.Errorf("browse list with %q = %q, want %q", login, got, want)
		}
	}
	expect([]string{"docs"}, "-U", "alice%"+s.password)
	expect([]string{"web~secret"}, "-U", "bob%"+password)
	s.spec.Name = "papers"
	s.mustExport(s.spec)
	expect([]string{"papers"}, "-U", "alice%"+s.password)

	// Guests can browse only in a share server that has something for them.
	public := newNamedSpec(t, "4", "public", cairn.AccessRule{ID: "all", Kind: cairn.AccessIP, Who: "127.0.0.1", Level: cairn.AccessRO})
	public.Server = "server"
	s.mustExport(public)
	s.browse("-U", "alice%"+s.password) // Samba's RPC process reloads only for a client that it admits.
	expect([]string{"public"}, "-N")
}

func TestNameFollowsItsShare(t *testing.T) {
	s := newTestShare(t)
	first, second := newNamedSpec(t, "2", "docs", s.spec.Rules[0]), newNamedSpec(t, "3", "Docs", s.spec.Rules[0])
	at := s.mustExport(first)
	if len(at) != 2 || !at[0].Preferred || at[1].Preferred || !strings.HasSuffix(at[1].URL, "/docs") {
		t.Fatalf("locations = %v, want the ID and then the name", at)
	}
	connected := &smbtest.Client{User: "alice", Password: s.password}
	t.Cleanup(connected.Close)
	expectOwner := func(when, want string) {
		t.Helper()
		if got, err := connected.Read(t.Context(), at[1], "owner"); string(got) != want {
			t.Fatalf("%s: the name leads to share %q (%v), want %q", when, got, err, want)
		}
	}
	expectOwner("at first", "2")
	upload, err := connected.Begin(t.Context(), at[0], "by-id", []byte("x"))
	must(t, err)

	s.mustExport(second)
	s.at = at[1]
	if out := s.runSMBClient("ls"); !strings.Contains(out, "tree connect failed") {
		t.Errorf("a name that two shares claim admits a client: %s", out)
	}
	first.Name = "old"
	s.mustExport(first)
	expectOwner("after the first share was renamed", "3")
	if err := upload.Close(); err != nil {
		t.Errorf("the rename interrupted a client that uses the ID: %v", err)
	}

	bob, _ := userRule(t, "bob", cairn.AccessRW)
	second.Rules = []cairn.AccessRule{bob}
	s.mustExport(second)
	expectOwner("after the user's rule was removed", "")
	second.Rules = s.spec.Rules
	s.mustExport(second)
	expectOwner("after the rule was added again", "3")
	must(t, s.e.Fence(t.Context(), second.ID.Replica, 2))
	expectOwner("after a fence", "")
}
