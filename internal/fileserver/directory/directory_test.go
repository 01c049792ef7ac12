package directory

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/samba"
)

const (
	domain   = cairn.SecurityActiveDirectory
	kerberos = cairn.SecurityKerberos
	ldap     = cairn.SecurityLDAP
)

func newService(kind cairn.SecurityServiceKind, flavours ...string) Service {
	return Service{Kind: kind, Password: "s3cret", Directory: cairn.Directory{
		Domain: "Corp.Test.", Servers: []string{"dc"}, DNS: []string{"10.0.0.2"}, User: "admin", OU: "dc=corp", NFSSecurity: flavours,
	}}
}

func TestNoFieldCanAddLines(t *testing.T) {
	for _, kind := range []cairn.SecurityServiceKind{domain, kerberos, ldap} {
		if _, err := parseServices([]Service{newService(kind)}); err != nil {
			t.Fatal(err)
		}
		for _, suffix := range []string{"\ninclude /x", "\r", "\x00", strings.Repeat("a", 2000)} {
			for i := range 7 {
				s := newService(kind, "sys")
				*[]*string{&s.Domain, &s.Servers[0], &s.DNS[0], &s.User, &s.OU, &s.NFSSecurity[0], &s.Password}[i] += suffix
				if _, err := parseServices([]Service{s}); !errors.Is(err, cairn.ErrInvalid) || strings.Contains(err.Error(), "s3cret") {
					t.Errorf("%s, field %d with %.20q: %v", kind, i, suffix, err)
				}
			}
		}
	}
}

func TestRejectedServices(t *testing.T) {
	for name, c := range map[string]struct {
		kind   cairn.SecurityServiceKind
		change func(*Service)
		want   string
	}{
		"no domain":            {kerberos, func(s *Service) { s.Domain = "" }, "the domain is missing"},
		"no DNS":               {domain, func(s *Service) { s.DNS = nil }, "the DNS server is missing"},
		"no server":            {ldap, func(s *Service) { s.Domain, s.Servers = "", nil }, "the server is missing"},
		"no base":              {ldap, func(s *Service) { s.Domain, s.OU = "", "" }, "search base"},
		"bind without secret":  {ldap, func(s *Service) { s.Password = "" }, "the password is missing"},
		"substitution":         {domain, func(s *Service) { s.Domain = "%U.test" }, "want a DNS name"},
		"password in user":     {domain, func(s *Service) { s.User = "a%b" }, "must not contain %"},
		"option as server":     {domain, func(s *Service) { s.Servers = []string{"-s"} }, "want a host name"},
		"address with zone":    {domain, func(s *Service) { s.DNS = []string{"fe80::1%x y"} }, "want an IP address"},
		"option as principal":  {kerberos, func(s *Service) { s.User = "-q" }, "want a principal"},
		"local socket":         {ldap, func(s *Service) { s.Servers = []string{"ldapi://run/x"} }, "want a host name"},
		"keyword in base":      {ldap, func(s *Service) { s.OU = "passwd dc=x" }, "distinguished name"},
		"flavour without KDC":  {ldap, func(s *Service) { s.NFSSecurity = []string{"krb5p"} }, "needs a Kerberos"},
		"kind that is unknown": {"nis", func(*Service) {}, "at most one each"},
	} {
		s := newService(c.kind)
		c.change(&s)
		if _, err := parseServices([]Service{s}); !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v; want %q", name, err, c.want)
		}
	}
}

func TestServersAreNormalized(t *testing.T) {
	for _, c := range []struct {
		kind       cairn.SecurityServiceKind
		text, want string
	}{
		{domain, "DC", "dc.corp.test"},
		{domain, "fd00::2", "fd00::2"},
		{kerberos, "fd00::2", "[fd00::2]:88"},
		{kerberos, "kdc.example.com.:750", "kdc.example.com:750"},
		{ldap, "10.0.0.2", "ldap://10.0.0.2:389"},
		{ldap, "ldaps://[fd00::2]/", "ldaps://[fd00::2]:636"},
	} {
		s := newService(c.kind)
		s.Servers = []string{c.text}
		if err := s.normalize(); err != nil || s.Servers[0] != c.want || s.formatEndpoint(s.endpoints()[0]) != c.want {
			t.Errorf("%s %s: got %s, %v; want %s", c.kind, c.text, s.Servers, err, c.want)
		}
	}
}

func TestNFSFlavours(t *testing.T) {
	for name, c := range map[string]struct {
		services []Service
		want     string
	}{
		"domain alone":         {[]Service{newService(domain)}, "[]"},
		"domain with Kerberos": {[]Service{newService(domain, "sys", "krb5p")}, "[krb5p sys]"},
		"sys does not weaken":  {[]Service{newService(domain, "sys"), newService(kerberos), newService(ldap, "sys")}, "[krb5 krb5i krb5p]"},
		"lists that differ":    {[]Service{newService(kerberos), newService(ldap, "krb5p")}, "different flavours"},
		"two sources of keys":  {[]Service{newService(domain, "krb5"), newService(kerberos, "krb5")}, "not both"},
		"two of one kind":      {[]Service{newService(ldap), newService(ldap)}, "at most one each"},
	} {
		if w, err := parseServices(c.services); err == nil && fmt.Sprint(w.flavours) != c.want || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, %v; want %s", name, w.flavours, err, c.want)
		}
	}
}

// recorder is a Server that records its calls.
type recorder[S any] struct{ calls []string }

func (r *recorder[S]) Suspend(_ context.Context, cause error) error {
	r.calls = append(r.calls, fmt.Sprint("suspend, invalid: ", errors.Is(cause, cairn.ErrInvalid)))
	return nil
}

func (r *recorder[S]) Resume(context.Context, S) error {
	r.calls = append(r.calls, "resume")
	return nil
}

// TestUnusableConfigSuspendsServers uses only configurations for which no file is written.
func TestUnusableConfigSuspendsServers(t *testing.T) {
	for name, config := range map[string]Config{
		"incomplete service": {Services: []Service{{Kind: kerberos}}},
		"corrupt identity":   {Identity: []byte("s3cret")},
	} {
		smb, nfs := &recorder[*samba.Domain]{}, &recorder[ganesha.Security]{}
		m := New(Host{Name: "files", SMB: smb, NFS: nfs, Logger: slog.New(slog.DiscardHandler)})
		identity, err := m.Configure(t.Context(), config)
		if err == nil || errors.As(err, new(*DegradedError)) || !slices.Equal(identity, config.Identity) {
			t.Errorf("%s: got %q, %v", name, identity, err)
		}
		for range 2 {
			if identity, err := m.Configure(t.Context(), Config{}); identity != nil || err != nil {
				t.Errorf("%s: without services: %q, %v", name, identity, err)
			}
		}
		if want := []string{"suspend, invalid: false", "resume"}; !slices.Equal(smb.calls, want) || !slices.Equal(nfs.calls, want) {
			t.Errorf("%s: calls %q and %q; want %q", name, smb.calls, nfs.calls, want)
		}
	}
}

func TestLargestIdentityFitsLimit(t *testing.T) {
	secret, realm := make([]byte, maxSecret), strings.Repeat("A", 253)
	encoded, err := identity{account{realm, realm[:15], secret, secret}, account{Realm: realm, Keytab: secret}}.encode()
	if err != nil || len(encoded) > 32<<10 {
		t.Errorf("%d bytes, %v", len(encoded), err)
	}
}

func TestToolErrorOmitsPassword(t *testing.T) {
	_, err := command{action: "log in", password: "s3cret", args: []string{"sh", "-c", "echo no; cat; exit 1"}}.run(t.Context())
	if want := "log in: sh: exit 1: no ***"; fmt.Sprint(err) != want {
		t.Errorf("got %v; want %s", err, want)
	}
}

func TestRegistrationIsDue(t *testing.T) {
	s := newService(domain)
	for name, c := range map[string]struct {
		age           time.Duration
		password      string
		err           error
		resolves, due bool
	}{
		"record exists":     {time.Hour, s.Password, cairn.ErrUnavailable, true, false},
		"daily refresh":     {registerInterval, s.Password, nil, true, true},
		"record is gone":    {0, s.Password, nil, false, true},
		"recent failure":    {time.Minute, s.Password, cairn.ErrUnavailable, false, false},
		"old failure":       {time.Hour, s.Password, cairn.ErrUnavailable, false, true},
		"rejected password": {time.Hour, s.Password, cairn.ErrUnauthenticated, false, false},
		"new password":      {0, "old", cairn.ErrUnauthenticated, false, true},
	} {
		if due := (registration{time.Now().Add(-c.age), s.User, c.password, c.err}).isDue(&s, c.resolves); due != c.due {
			t.Errorf("%s: due is %v", name, due)
		}
	}
}
