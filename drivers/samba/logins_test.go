package samba_test

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
)

// tryLogin reads a file of a share from newNamedSpec in a new session. from may be empty.
func tryLogin(t *testing.T, at cairn.ExportLocation, user, password, from string) error {
	t.Helper()
	client := &smbtest.Client{User: user, Password: password}
	if from != "" {
		client.From = netip.MustParseAddr(from)
	}
	defer client.Close()
	_, err := client.Read(t.Context(), at, "owner")
	return err
}

func TestPlainNameLogsIn(t *testing.T) {
	rule, password := userRule(t, "team+alice", cairn.AccessRW)
	s := newTestShare(t) // has alice of the default project
	atNode := s.mustExport(newNamedSpec(t, "2", "node", rule))[0]
	spec := newNamedSpec(t, "3", "docs", rule)
	spec.Address = netip.MustParsePrefix("127.0.0.3/8")
	atAddress := s.mustExport(spec)[0]

	server := newTestShare(t)
	must(t, server.e.Unexport(t.Context(), server.spec.ID))
	served := newNamedSpec(t, "4", "docs", rule)
	served.Server = "server"
	atServer := server.mustExport(served)[0]

	for _, c := range []struct {
		name           string
		at             cairn.ExportLocation
		user, password string
		want           error
	}{
		{"plain name at a service address", atAddress, "alice", password, nil},
		{"in another case", atAddress, "Alice", password, nil},
		{"login at a service address", atAddress, "team+alice", password, nil},
		{"namesake of the default project", atAddress, "alice", s.password, cairn.ErrUnauthenticated},
		{"plain name at the node", atNode, "alice", password, cairn.ErrUnauthenticated},
		{"namesake at the node", atNode, "alice", s.password, cairn.ErrDenied},
		{"login at the node", atNode, "team+alice", password, nil},
		{"plain name in a share server", atServer, "alice", password, nil},
		{"login in a share server", atServer, "team+alice", password, nil},
	} {
		if err := tryLogin(t, c.at, c.user, c.password, ""); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}

	// Both names are one user for access lists, and for a revocation.
	plain, full := &smbtest.Client{User: "alice", Password: password}, &smbtest.Client{User: "team+alice", Password: password}
	defer plain.Close()
	defer full.Close()
	must(t, full.Write(t.Context(), atAddress, "hers", nil))
	must(t, full.RestrictToOwner(t.Context(), atAddress, "hers"))
	must(t, plain.Write(t.Context(), atAddress, "hers", []byte("changed")))
	upload, err := plain.Begin(t.Context(), atAddress, "open", nil)
	must(t, err)
	bob, _ := userRule(t, "team+bob", cairn.AccessRW)
	spec.Rules = append(spec.Rules, bob)
	s.mustExport(spec)
	spec.Rules = spec.Rules[:1]
	s.mustExport(spec)
	if _, err := upload.Write([]byte("x")); err != nil {
		t.Errorf("a write after another user was denied: %v", err)
	}
	spec.Rules = []cairn.AccessRule{bob}
	s.mustExport(spec)
	if _, err := upload.Write([]byte("x")); err == nil {
		t.Error("a denied user writes to an open file")
	}
}

func TestGuestIsAdmittedUnderAnyName(t *testing.T) {
	for _, c := range []struct {
		name, network, address string
		wantTypo               error // for a user with a wrong password, outside the network
	}{
		{"one host", "127.0.1.9", "", cairn.ErrUnauthenticated},
		{"small network", "127.0.1.0/24", "", cairn.ErrUnauthenticated},
		{"large network", "127.0.0.0/23", "", cairn.ErrDenied},
		{"service address", "127.0.1.9", "127.0.0.3/8", cairn.ErrUnauthenticated},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newTestShare(t)
			spec := newNamedSpec(t, "2", "scans", cairn.AccessRule{ID: "host", Kind: cairn.AccessIP, Who: c.network, Level: cairn.AccessRW})
			if c.address != "" {
				spec.Address = netip.MustParsePrefix(c.address)
			}
			at := s.mustExport(spec)[0]
			for _, user := range []string{"", "alice", "root", "nobody", "stranger"} {
				if err := tryLogin(t, at, user, "wrong", "127.0.1.9"); err != nil {
					t.Errorf("guest with the name %q: %v", user, err)
				}
			}
			if err := tryLogin(t, at, "alice", "wrong", "127.0.9.9"); err == nil {
				t.Error("a host without a rule is admitted")
			}
			if err := tryLogin(t, s.at, "alice", "wrong", "127.0.1.9"); err == nil || errors.Is(err, cairn.ErrNotFound) {
				t.Errorf("a guest in a share with user rules: %v", err)
			}
			if err := tryLogin(t, s.at, "alice", "wrong", "127.0.9.9"); !errors.Is(err, c.wantTypo) {
				t.Errorf("a user's wrong password: %v, want %v", err, c.wantTypo)
			}
		})
	}
}
