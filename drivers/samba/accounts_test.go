package samba_test

import (
	"log/slog"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// A session that logged in but is connected to no share must not be able to open one after the
// password has changed.
func TestPasswordChangeRevokesIdleSession(t *testing.T) {
	requireSamba(t)
	config := samba.DefaultConfig()
	config.StateDir, config.RunDir, config.Port = t.TempDir(), "/tmp", freePort(t, 20000+uint16(os.Getpid()%10000))
	config.ServiceAddresses, config.Guard = []netip.Addr{netip.MustParseAddr("127.0.0.1")}, allowAllGuard{}
	config.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	config.Account = func(rule cairn.AccessRule) (samba.Account, error) {
		return samba.Account{Name: rule.Who, Password: string(rule.Secret.Salt)}, nil
	}
	e, err := samba.New(config)
	must(t, err)
	t.Cleanup(func() { must(t, e.Close()) })
	spec := newSpec(t, "1")
	export := func(password string) string {
		spec.Rules = []cairn.AccessRule{{ID: "a", Kind: cairn.AccessUser, Who: "shop+ann", Level: cairn.AccessRW, Secret: cairn.Secret{Salt: []byte(password)}}}
		at, err := e.Export(t.Context(), spec)
		must(t, err)
		return at[0].URL
	}
	at := export("old")
	u, err := url.Parse(at)
	must(t, err)
	logIn := func() (mount func() error) {
		idle, _, err := samba.Connect(t.Context(), "smb://"+u.Host+"/IPC$", "shop+ann", "old", netip.Addr{})
		must(t, err)
		return func() error {
			_, err := idle.WithContext(t.Context()).Mount(strings.TrimPrefix(u.Path, "/"))
			return err
		}
	}
	before, after := logIn(), logIn()
	must(t, before())

	export("new")
	// Try repeatedly: until smbd reloads, it rejects every client, which would hide a missing
	// password check.
	for range 20 {
		if after() == nil {
			t.Fatal("a session with the old password opens the share")
		}
	}
	session, _, err := samba.Connect(t.Context(), at, "shop+ann", "new", netip.Addr{})
	must(t, err)
	must(t, session.Logoff())
}

// Until every node is upgraded, the cluster may hold user names that Samba cannot tell apart,
// because they differ only in case or map to one user ID.
func TestAmbiguousLoginsAreRejected(t *testing.T) {
	requireSamba(t)
	for name, users := range map[string][2]string{"case": {"shop+ann", "Shop+ann"}, "user ID": {"web+u47568", "api+u1895"}} {
		t.Run(name, func(t *testing.T) {
			e, _ := newExporter(t, allowAllGuard{})
			victim, _ := userRule(t, users[0], cairn.AccessRW)
			other, password := userRule(t, users[1], cairn.AccessRW)
			bob, bobsPassword := userRule(t, "bob", cairn.AccessRW)
			at, err := e.Export(t.Context(), newSpec(t, "1", victim, bob))
			must(t, err)
			_, err = e.Export(t.Context(), newSpec(t, "2", other))
			must(t, err)
			if _, _, err := samba.Connect(t.Context(), at[0].URL, users[1], password, netip.Addr{}); err == nil {
				t.Errorf("%s opens the share of %s", users[1], users[0])
			}
			session, _, err := samba.Connect(t.Context(), at[0].URL, "bob", bobsPassword, netip.Addr{})
			must(t, err)
			must(t, session.Logoff())
		})
	}
}

func newSpec(t *testing.T, digit string, rules ...cairn.AccessRule) drivers.ExportSpec {
	return drivers.ExportSpec{
		ID:    drivers.ExportID{Replica: cairn.ReplicaID("0198c000-0000-7000-8000-0000000000a" + digit)},
		Share: cairn.ShareID("0198c000-0000-7000-8000-0000000000b" + digit), Root: t.TempDir(), Epoch: 1, Rules: rules,
	}
}
