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

func needsSamba(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("smbd"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and smbd: apt-get install samba libnss-wrapper")
	}
}

// freePort is the first one from a port on that nobody listens on.
func freePort(t *testing.T, from uint16) uint16 {
	t.Helper()
	for port := from; port < from+1000; port++ {
		if listener, err := net.Listen("tcp", fmt.Sprintf(":%d", port)); err == nil {
			check(t, listener.Close())
			return port
		}
	}
	t.Fatal("no port is free")
	return 0
}

// account gives every user the password that its rule was made with.
func account(rule cairn.AccessRule) (samba.Account, error) {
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
	config.StateDir, config.RunDir, config.Port = t.TempDir(), "/tmp", freePort(t, 20000+uint16(os.Getpid()%10000)) // which no outgoing connection gets
	config.ServiceAddresses = []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	config.Cluster, config.Account, config.Guard = "test", account, guard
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

type anyone struct{}

func (anyone) Check(cairn.ReplicaID, uint64) error { return nil }

func TestExporterConformance(t *testing.T) {
	needsSamba(t)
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

// share is one of alice's, with what smbclient says of it.
type share struct {
	*testing.T
	e        *samba.Exporter
	spec     drivers.ExportSpec
	at       cairn.ExportLocation
	password string
}

func newShare(t *testing.T, options ...func(*samba.Config)) *share {
	t.Helper()
	needsSamba(t)
	rule, password := userRule(t, "alice", cairn.AccessRW)
	e, _ := newExporter(t, anyone{}, options...)
	s := &share{T: t, e: e, password: password, spec: drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"}, Share: "0198c000-0000-7000-8000-0000000000b1",
		Root: t.TempDir(), Epoch: 1, Rules: []cairn.AccessRule{rule},
	}}
	s.at = s.export(s.spec)[0]
	return s
}

func (s *share) export(spec drivers.ExportSpec) []cairn.ExportLocation {
	s.Helper()
	at, err := s.e.Export(s.Context(), spec)
	check(s.T, err)
	return at
}

func (s *share) smbclient(args ...string) *exec.Cmd {
	s.Helper()
	u, err := url.Parse(s.at.URL)
	check(s.T, err)
	cmd := exec.CommandContext(s.Context(), "smbclient", append([]string{"//" + u.Hostname() + u.Path, "-p", u.Port(), "-U", "alice%" + s.password}, args...)...)
	cmd.Dir = s.TempDir()
	return cmd
}

// client runs commands of smbclient.
func (s *share) client(commands string) string {
	s.Helper()
	out, err := s.smbclient("-c", commands).CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s%v", out, err)
	}
	return string(out)
}

// hold has a client open a file, and leave it open.
func (s *share) hold(name string) {
	s.Helper()
	cmd := s.smbclient()
	in, err := cmd.StdinPipe()
	check(s.T, err)
	check(s.T, cmd.Start())
	s.Cleanup(func() { check(s.T, in.Close()); _ = cmd.Wait() }) // its server has gone
	_, err = fmt.Fprintf(in, "open %s\n", name)
	check(s.T, err)
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for timeout := time.After(time.Minute); ; {
		links, err := filepath.Glob("/proc/[0-9]*/fd/*")
		check(s.T, err)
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

// TestPreviousVersions: clients see snapshots of a share with it, as long as they are exported, also with a file open there.
func TestPreviousVersions(t *testing.T) {
	s := newShare(t)
	check(t, os.WriteFile(filepath.Join(s.spec.Root, "plan"), []byte("new"), 0o666))
	cut := time.Date(2026, 12, 23, 8, 0, 0, 5, time.UTC)
	for i, text := range []string{"old", "older"} {
		version := s.spec
		version.ID.Snapshot = cairn.SnapshotID(fmt.Sprintf("0198c000-0000-7000-8000-0000000000c%d", i))
		version.Root, version.Rules, version.ReadOnly, version.Version = t.TempDir(), nil, true, cut.UnixNano()
		check(t, os.WriteFile(filepath.Join(version.Root, "plan"), []byte(text), 0o444))
		if at := s.export(version); len(at) != 0 {
			t.Errorf("a snapshot without rules is at %v", at)
		}
	}
	listed := s.client("allinfo plan")
	for _, want := range []string{"@GMT-2026.12.23-08.00.00", "@GMT-2026.12.23-08.00.01"} { // two of one second are told apart
		if !strings.Contains(listed, want) {
			t.Errorf("no version %s in\n%s", want, listed)
		}
	}
	if out := s.client("get @GMT-2026.12.23-08.00.00/plan -"); !strings.HasPrefix(out, "old") {
		t.Errorf("the version of a file: %q", out)
	}
	s.hold("@GMT-2026.12.23-08.00.00/plan")
	check(t, s.e.Unexport(t.Context(), drivers.ExportID{Replica: s.spec.ID.Replica, Snapshot: "0198c000-0000-7000-8000-0000000000c0"}))
	if listed := s.client("allinfo plan"); strings.Contains(listed, "08.00.00") || !strings.Contains(listed, "08.00.01") {
		t.Errorf("after one of two snapshots is gone, clients see\n%s", listed)
	}
}
