package samba_test

import (
	"context"
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"path"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cloudsoda/go-smb2"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// editor is a client with one TCP connection. It never reconnects.
type editor struct {
	*testing.T
	session *smb2.Session
	name    string
}

// newEditor logs in as a user, or as a guest from an address.
func (s *testShare) newEditor(who string) editor {
	s.Helper()
	user := who
	from, err := netip.ParseAddr(who)
	if err == nil {
		user = ""
	}
	server, _ := path.Split(s.at.URL)
	session, _, err := samba.Connect(s.Context(), server+"IPC$", user, "password of "+user, from)
	must(s.T, err)
	return editor{s.T, session.WithContext(s.Context()), who}
}

func (e editor) mount(name string) *smb2.Share {
	e.Helper()
	share, err := e.session.Mount(name)
	must(e.T, err)
	return share
}

// edit opens the editor's document through a new connection to the share.
func (e editor) edit(share string) *smb2.File {
	e.Helper()
	file, err := e.mount(share).Create(e.name)
	must(e.T, err)
	return file
}

func expectWritable(t *testing.T, what string, file *smb2.File, want bool) {
	t.Helper()
	if _, err := file.WriteString("text"); (err == nil) != want {
		t.Errorf("write to %s: error %v; want success: %t", what, err, want)
	}
}

func writerRule(t *testing.T, who string) cairn.AccessRule {
	if _, err := netip.ParseAddr(who); err == nil {
		return cairn.AccessRule{ID: cairn.RuleID(who), Kind: cairn.AccessIP, Who: who, Level: cairn.AccessRW}
	}
	rule, _ := userRule(t, who, cairn.AccessRW)
	return rule
}

func TestRevocationLeavesOtherClientsAlone(t *testing.T) {
	remove := func(spec *drivers.ExportSpec) { spec.Rules = spec.Rules[:1] }
	for name, test := range map[string]struct {
		stays, leaves string
		change        func(*drivers.ExportSpec)
		endsSession   bool
	}{
		"user removed":  {stays: "web+ann", leaves: "web+ann.b", change: remove},
		"host removed":  {stays: "127.0.0.2", leaves: "127.0.0.3", change: remove},
		"level lowered": {stays: "ann", leaves: "carl", change: func(spec *drivers.ExportSpec) { spec.Rules[1].Level = cairn.AccessRO }},
		"new password":  {stays: "ann", leaves: "carl", change: func(spec *drivers.ExportSpec) { spec.Rules[1].Secret.Salt = []byte("x") }, endsSession: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestShare(t, func(c *samba.Config) {
				c.Account = func(rule cairn.AccessRule) (samba.Account, error) {
					return samba.Account{Name: rule.Who, Password: "password of " + string(rule.Secret.Salt)}, nil
				}
			})
			s.spec.Name, s.spec.Rules = "docs", []cairn.AccessRule{writerRule(t, test.stays), writerRule(t, test.leaves)}
			s.mustExport(s.spec)
			s.mustExport(newNamedSpec(t, "2", "photos", s.spec.Rules[1]))
			stays, leaves := s.newEditor(test.stays), s.newEditor(test.leaves)
			kept, elsewhere := stays.edit("docs"), leaves.edit("photos")
			revoked := map[string]*smb2.File{
				"by name": leaves.edit("docs"), "by ID": leaves.edit(string(s.spec.Share)), "with one share": s.newEditor(test.leaves).edit("docs"),
			}
			must(t, leaves.mount("docs").Umount()) // The first connection must stay recorded.

			s.spec.Rules = slices.Clone(s.spec.Rules)
			test.change(&s.spec)
			s.mustExport(s.spec)
			for how, file := range revoked {
				expectWritable(t, "the file of the revoked client "+how, file, false)
			}
			if share, err := leaves.session.Mount("docs"); err == nil && share.WriteFile("new", nil, 0o666) == nil {
				t.Error("the revoked client writes through a new connection")
			}
			expectWritable(t, "the revoked client's other share", elsewhere, !test.endsSession)
			expectWritable(t, "the other client's file", kept, true)
			expectWritable(t, "the other client's new connection", stays.edit("docs"), true)

			s.spec.Rules = []cairn.AccessRule{writerRule(t, test.leaves)}
			s.mustExport(s.spec)
			expectWritable(t, "the other client's file after its own revocation", kept, false)
		})
	}
}

// blockRead starts a read, and returns once it waits in the server's kernel, as for a slow disk.
func blockRead(t *testing.T, share *smb2.Share, local string) (release func() error) {
	t.Helper()
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC, unix.O_RDONLY|unix.O_CLOEXEC)
	must(t, err)
	events := os.NewFile(uintptr(fd), "fanotify")
	t.Cleanup(func() { _ = events.Close() })
	must(t, unix.FanotifyMark(fd, unix.FAN_MARK_ADD, unix.FAN_ACCESS_PERM, unix.AT_FDCWD, local))
	go func() { _, _ = share.ReadFile(path.Base(local)) }()
	var event unix.FanotifyEventMetadata
	must(t, binary.Read(events, binary.NativeEndian, &event))
	must(t, unix.Close(int(event.Fd)))
	return events.Close
}

func TestDomainRevocationAwaitsStartedRequests(t *testing.T) {
	s := newTestShare(t)
	name := string(s.spec.Share)
	share := s.newEditor("alice").mount(name)
	must(t, share.WriteFile("plan", []byte("text"), 0o666))
	release := blockRead(t, share, path.Join(s.spec.Root, "plan"))
	must(t, s.e.RecheckAsDomain(t.Context(), name, false)) // The requests of other users delay nothing.

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := s.e.RecheckAsDomain(ctx, name, true); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("revocation during a read: %v, want a timeout", err)
	}
	must(t, release())
	must(t, s.e.RecheckAsDomain(t.Context(), name, true))
}

func TestUnexportLeavesOtherSharesAlone(t *testing.T) {
	for name, test := range map[string]struct {
		snapshot cairn.SnapshotID
		isHung   bool
	}{
		"share":                    {},
		"mounted snapshot":         {snapshot: "0198c000-0000-7000-8000-0000000000c1"},
		"unless the process hangs": {isHung: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestShare(t)
			other := newNamedSpec(t, "2", "", s.spec.Rules[0])
			other.ID.Snapshot = test.snapshot
			at := s.mustExport(other)[0]
			alice := s.newEditor("alice")
			kept := alice.edit(string(s.spec.Share))
			file, err := alice.mount(path.Base(at.URL)).Open("owner")
			must(t, err)
			if test.isHung {
				must(t, syscall.Kill(-s.e.PID(), syscall.SIGSTOP))
			}
			must(t, s.e.Unexport(t.Context(), other.ID))
			if _, err := file.Read(make([]byte, 1)); err == nil {
				t.Error("a file of the removed export is still readable")
			}
			expectWritable(t, "the remaining share", kept, !test.isHung)
		})
	}
}

// A process that outlives its connection must not retain the parameters of the old section.
func TestLoweredHostLevelAppliesToSurvivingProcess(t *testing.T) {
	s := newTestShare(t)
	rule := writerRule(t, "127.0.0.2")
	docs := newNamedSpec(t, "2", "docs", rule)
	s.mustExport(docs)
	s.mustExport(newNamedSpec(t, "3", "photos", rule))
	guest := s.newEditor(rule.Who)
	file, kept := guest.edit("docs"), guest.edit("photos")
	rule.Level = cairn.AccessRO
	docs.Rules = []cairn.AccessRule{rule}
	s.mustExport(docs)
	expectWritable(t, "the read-only share", file, false)
	expectWritable(t, "the other share", kept, true)
	if err := guest.mount("docs").WriteFile("new", nil, 0o666); err == nil {
		t.Error("a new connection writes to the read-only share")
	}
}

func TestServiceAddressOffersOnlyItsShare(t *testing.T) {
	s := newTestShare(t)
	s.spec.Name = "home"
	node := s.mustExport(s.spec)[0]
	expect := func(at cairn.ExportLocation, want ...string) {
		t.Helper()
		s.at = at
		if got := s.browse("-U", "alice%"+s.password); !slices.Equal(got, want) {
			t.Errorf("browse list beside %s = %q, want %q", at.URL, got, want)
		}
		alice := s.newEditor("alice")
		for _, name := range []string{"docs", "home", "photos"} {
			if _, err := alice.session.Mount(name); (err == nil) != slices.Contains(want, name) {
				t.Errorf("connect to %s beside %s: error %v; want only %q", name, at.URL, err, want)
			}
		}
	}
	docs, photos := newNamedSpec(t, "2", "docs", s.spec.Rules[0]), newNamedSpec(t, "3", "photos", s.spec.Rules[0])
	docs.Address, photos.Address = netip.MustParsePrefix("127.0.0.2/8"), netip.MustParsePrefix("127.0.0.3/8")
	first, second := s.mustExport(docs)[0], s.mustExport(photos)[0]
	expect(first, "docs")
	expect(node, "docs", "home", "photos")
	expect(second, "photos")

	must(t, s.e.Unexport(t.Context(), docs.ID))
	photos.Address = docs.Address
	expect(s.mustExport(photos)[0], "photos")
}
