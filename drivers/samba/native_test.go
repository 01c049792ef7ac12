package samba_test

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
)

func requireSamba(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("smbd"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and smbd: apt-get install samba libnss-wrapper")
	}
}

// freePort returns the first unused TCP port at or above from.
func freePort(t *testing.T, from uint16) uint16 {
	t.Helper()
	for port := from; port < from+1000; port++ {
		if listener, err := net.Listen("tcp", fmt.Sprintf(":%d", port)); err == nil {
			must(t, listener.Close())
			return port
		}
	}
	t.Fatal("no port is free")
	return 0
}

// accountForTestRule returns the login for a rule that userRule has created.
func accountForTestRule(rule cairn.AccessRule) (samba.Account, error) {
	if password := "password of " + rule.Who; rule.Secret.Matches(password) {
		return samba.Account{Name: rule.Who, Password: password}, nil
	}
	return samba.Account{}, fmt.Errorf("user %s: another secret: %w", rule.Who, cairn.ErrNotSupported)
}

func userRule(_ *testing.T, user string, level cairn.AccessLevel) (cairn.AccessRule, string) {
	password := "password of " + user
	return cairn.AccessRule{
		ID: cairn.RuleID("rule-" + user), Kind: cairn.AccessUser, Who: user, Level: level, Secret: cairn.HashSecret([]byte(user), password),
	}, password
}

func newExporter(t *testing.T, guard drivers.Guard, options ...func(*samba.Config)) (*samba.Exporter, samba.Config) {
	t.Helper()
	config := samba.DefaultConfig()
	// These ports are below the ephemeral range.
	config.StateDir, config.RunDir, config.Port = t.TempDir(), "/tmp", freePort(t, 20000+uint16(os.Getpid()%10000))
	config.ServiceAddresses = []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	config.Cluster, config.Account, config.Guard = "test", accountForTestRule, guard
	config.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	for _, option := range options {
		option(&config)
	}
	e, err := samba.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
	return e, config
}

type allowAllGuard struct{}

func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

func TestExporterConformance(t *testing.T) {
	requireSamba(t)
	clients := make(map[drivertest.Identity]*smbtest.Client)
	drivertest.ExporterConformance(t, drivertest.ExporterHarness{
		New: func(t *testing.T, guard drivers.Guard) drivers.Exporter {
			clear(clients)
			e, _ := newExporter(t, guard)
			return e
		},
		Dial: func(t *testing.T, _ drivers.Exporter, as drivertest.Identity) drivertest.Client {
			if clients[as] == nil {
				clients[as] = &smbtest.Client{User: as.User, Password: as.Password, From: as.From}
				t.Cleanup(clients[as].Close)
			}
			return clients[as]
		},
		UserRule: userRule, GuardOnExport: true, OneLevel: true, RefusesSize: true,
	})
}

// testShare is a share that the user alice accesses with smbclient.
type testShare struct {
	*testing.T
	e        *samba.Exporter
	spec     drivers.ExportSpec
	at       cairn.ExportLocation
	password string
}

func newTestShare(t *testing.T, options ...func(*samba.Config)) *testShare {
	t.Helper()
	requireSamba(t)
	rule, password := userRule(t, "alice", cairn.AccessRW)
	e, _ := newExporter(t, allowAllGuard{}, options...)
	s := &testShare{T: t, e: e, password: password, spec: drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"}, Share: "0198c000-0000-7000-8000-0000000000b1",
		Root: t.TempDir(), Epoch: 1, Rules: []cairn.AccessRule{rule},
	}}
	s.at = s.mustExport(s.spec)[0]
	return s
}

func (s *testShare) mustExport(spec drivers.ExportSpec) []cairn.ExportLocation {
	s.Helper()
	at, err := s.e.Export(s.Context(), spec)
	must(s.T, err)
	return at
}

func (s *testShare) smbclientCommand(args ...string) *exec.Cmd {
	s.Helper()
	u, err := url.Parse(s.at.URL)
	must(s.T, err)
	cmd := exec.CommandContext(s.Context(), "smbclient", append([]string{"//" + u.Hostname() + u.Path, "-p", u.Port(), "-U", "alice%" + s.password}, args...)...)
	cmd.Dir = s.TempDir()
	return cmd
}

// runSMBClient runs smbclient commands and returns their output.
func (s *testShare) runSMBClient(commands string) string {
	s.Helper()
	out, err := s.smbclientCommand("-c", commands).CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s%v", out, err)
	}
	return string(out)
}

// keepFileOpen starts a client that opens a file and keeps it open until the test ends.
func (s *testShare) keepFileOpen(name string) {
	s.Helper()
	cmd := s.smbclientCommand()
	in, err := cmd.StdinPipe()
	must(s.T, err)
	must(s.T, cmd.Start())
	s.Cleanup(func() { must(s.T, in.Close()); _ = cmd.Wait() }) // Wait fails if the server has gone.
	_, err = fmt.Fprintf(in, "open %s\n", name)
	must(s.T, err)
	s.waitUntilOpen(name)
}

// waitUntilOpen waits until a process has a file open whose path ends with the name.
func (s *testShare) waitUntilOpen(name string) {
	s.Helper()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for timeout := time.After(time.Minute); ; {
		links, err := filepath.Glob("/proc/[0-9]*/fd/*")
		must(s.T, err)
		if slices.ContainsFunc(links, func(link string) bool { at, _ := os.Readlink(link); return strings.HasSuffix(at, "/"+name) }) {
			return
		}
		select {
		case <-ticker.C:
		case <-timeout:
			s.Fatalf("%s: is not opened", name)
		}
	}
}

// TestSnapshotsAppearAsPreviousVersions checks that clients see exported snapshots as previous
// versions, and that a snapshot can be unexported while a file in it is open.
func TestSnapshotsAppearAsPreviousVersions(t *testing.T) {
	s := newTestShare(t)
	must(t, os.WriteFile(filepath.Join(s.spec.Root, "plan"), []byte("new"), 0o666))
	// The link keeps a new file from getting the same inode.
	must(t, os.Link(s.e.ConfigPath(), s.e.ConfigPath()+"-before"))
	snapshotTime := time.Date(2026, 12, 23, 8, 0, 0, 5, time.UTC)
	for i, text := range []string{"old", "older"} {
		version := s.spec
		version.ID.Snapshot = cairn.SnapshotID(fmt.Sprintf("0198c000-0000-7000-8000-0000000000c%d", i))
		version.Root, version.Rules, version.ReadOnly, version.Version = t.TempDir(), nil, true, snapshotTime.UnixNano()
		must(t, os.WriteFile(filepath.Join(version.Root, "plan"), []byte(text), 0o444))
		if at := s.mustExport(version); len(at) != 0 {
			t.Errorf("a snapshot without rules has locations %v, want none", at)
		}
	}
	before, err := os.Stat(s.e.ConfigPath() + "-before")
	must(t, err)
	if after, err := os.Stat(s.e.ConfigPath()); err != nil || !os.SameFile(before, after) {
		t.Errorf("previous versions have rewritten smb.conf (%v)", err)
	}
	listed := s.runSMBClient("allinfo plan")
	// Two snapshots from the same second get distinct names.
	for _, want := range []string{"@GMT-2026.12.23-08.00.00", "@GMT-2026.12.23-08.00.01"} {
		if !strings.Contains(listed, want) {
			t.Errorf("no version %s in\n%s", want, listed)
		}
	}
	if out := s.runSMBClient("get @GMT-2026.12.23-08.00.00/plan -"); !strings.HasPrefix(out, "old") {
		t.Errorf("previous version of the file = %q", out)
	}
	s.keepFileOpen("@GMT-2026.12.23-08.00.00/plan")
	must(t, s.e.Unexport(t.Context(), drivers.ExportID{Replica: s.spec.ID.Replica, Snapshot: "0198c000-0000-7000-8000-0000000000c0"}))
	if listed := s.runSMBClient("allinfo plan"); strings.Contains(listed, "08.00.00") || !strings.Contains(listed, "08.00.01") {
		t.Errorf("versions after one of two snapshots was unexported:\n%s", listed)
	}
}
