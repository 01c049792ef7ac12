package sandbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
)

const memberName = "files1"

// member is a sandbox with the part of its actor that stores the identity.
type member struct {
	*fixture
	tenant   tenant
	box      *Sandbox
	identity []byte
}

// newMember starts a sandbox. At the end of the test, it searches the log and the disk for the
// services' password.
func newMember(t *testing.T) *member {
	f := newFixture(t)
	log, err := os.Create(filepath.Join(f.config.StateDir, "log"))
	must(t, err)
	t.Cleanup(func() {
		must(t, log.Close())
		must(t, filepath.WalkDir(f.config.StateDir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			text, err := os.ReadFile(path)
			if hasPassword(string(text)) || strings.HasSuffix(path, "keytab") || strings.HasSuffix(path, ".tdb") {
				t.Errorf("%s has a secret", path)
			}
			return err
		}))
	})
	f.config.Logger = slog.New(slog.NewTextHandler(io.MultiWriter(log, t.Output()), &slog.HandlerOptions{Level: slog.LevelDebug}))
	f.openHost()
	return &member{fixture: f, tenant: f.newTenant(flat("a")), box: f.start(newSpec(memberName, flat("a")))}
}

// hasPassword looks for a part of the password that no quoting changes.
func hasPassword(text string) bool { return strings.Contains(text, "#4711") }

// restart replaces the sandbox with one that has only the identity, as on another node.
func (m *member) restart() {
	m.Helper()
	must(m, m.box.Stop(m.Context()))
	must(m, m.host.RemoveState(func(id cairn.ShareServerID) bool { return id == "log" }))
	m.box = m.start(newSpec(memberName, flat("a")))
}

// configure also searches the arguments and environments of the sandbox's processes meanwhile.
func (m *member) configure(services ...directory.Service) (err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		m.identity, err = m.box.Configure(m.Context(), directory.Config{Services: services, Identity: m.identity})
	}()
	for {
		for _, name := range []string{"cmdline", "environ"} {
			paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/proc/[0-9]*/%s", m.box.process.Pid(), name))
			for _, path := range paths {
				if text, _ := os.ReadFile(path); hasPassword(string(text)) {
					m.Errorf("%s has the password: %q", path, text)
				}
			}
		}
		select {
		case <-done:
			return err
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// expectFailure checks that Configure names the cause soon, and whether the server keeps serving.
func (m *member) expectFailure(cause string, serves bool, services ...directory.Service) {
	m.Helper()
	start := time.Now()
	err := m.configure(services...)
	m.Logf("after %v: %v", time.Since(start), err)
	if text := fmt.Sprint(err); !strings.Contains(text, cause) || strings.Contains(text, "\n") || hasPassword(text) || time.Since(start) > 30*time.Second {
		m.Errorf("got %v after %v; want one line with %q", err, time.Since(start), cause)
	}
	if degraded := errors.As(err, new(*directory.DegradedError)); degraded != serves {
		m.Errorf("%v: keeps serving: %v; want %v", err, degraded, serves)
	}
}

func (m *member) leave(services ...directory.Service) error {
	return m.box.Leave(m.Context(), directory.Config{Services: services, Identity: m.identity})
}

func (m *member) tryExport(protocol cairn.Protocol, spec drivers.ExportSpec) error {
	_, err := m.box.Exporter(protocol).Export(m.Context(), spec)
	return err
}

func (m *member) ownerOf(spec drivers.ExportSpec, name string) uint32 {
	m.Helper()
	info, err := os.Stat(filepath.Join(spec.Root, name))
	must(m, err)
	return info.Sys().(*syscall.Stat_t).Uid
}

func (m *member) expectNoAuthSys(at cairn.ExportLocation) {
	m.Helper()
	if _, err := m.tenant.read(at, ""); err == nil || !strings.Contains(err.Error(), "10016") {
		m.Errorf("AUTH_SYS: got %v; want NFS4ERR_WRONGSEC", err)
	}
}

// lookUp returns the server's addresses in the domain's DNS.
func (m *member) lookUp() ([]string, error) {
	resolver := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return m.tenant.dial(directorytest.Address+":53", patience)
	}}
	return resolver.LookupHost(m.Context(), memberName+"."+directorytest.Domain+".")
}

// startEmptyNameServer returns the address of a name server that knows no name.
func (m *member) startEmptyNameServer() string {
	const address = "fd09::2"
	// The controller has bound the port on all addresses.
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) })
		return errors.Join(controlErr, err)
	}}
	var conn net.PacketConn
	must(m, m.tenant.run(func() (err error) {
		conn, err = config.ListenPacket(m.Context(), "udp", net.JoinHostPort(address, "53"))
		return err
	}))
	m.Cleanup(func() { must(m, conn.Close()) })
	go func() {
		for message := make([]byte, 1500); ; {
			n, from, err := conn.ReadFrom(message)
			if err != nil {
				return
			}
			message[2], message[3] = 0x85, 0x83    // an authoritative NXDOMAIN
			_, _ = conn.WriteTo(message[:n], from) // The client repeats a query that gets no response.
		}
	}()
	return address
}

func with(s directory.Service, change func(*directory.Service)) directory.Service {
	change(&s)
	return s
}

func domainRule(who string, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{ID: cairn.RuleID(who), Kind: cairn.AccessDomain, Who: who, Level: level}
}

func expectText(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v; want %q", err, text)
	}
}

func TestNativeDomainLogins(t *testing.T) {
	if runIsolated(t) {
		return
	}
	m := newMember(t)
	dc := directorytest.StartController(t, pathOf(m.tenant.namespace))
	service := dc.Service()
	share, local, guest := m.newExport(cairn.ProtocolSMB, ""), m.newExport(cairn.ProtocolSMB, "local"), m.newExport(cairn.ProtocolNFS, "guest")
	share.Rules = []cairn.AccessRule{domainRule("alice", cairn.AccessRW), domainRule(`corp\`+directorytest.Group, cairn.AccessRO)}
	expectError(t, m.tryExport(cairn.ProtocolSMB, share), cairn.ErrNotSupported, "Active Directory")
	// The domain's carol must retain her groups, although her name is also a login's plain name.
	namesake := local.Rules[0]
	namesake.ID, namesake.Who = "namesake", "team+carol"
	local.Server, local.Rules = "server", append(local.Rules, namesake)
	localURL, guestURL := m.export(m.box, cairn.ProtocolSMB, local)[0].URL, m.export(m.box, cairn.ProtocolSMB, guest)[0].URL
	asLocal := func(domain, commands string) error {
		_, err := dc.Run("smbclient", "-s", "client.conf", strings.TrimPrefix(localURL, "smb:"), "-U", domain+`\alice%`+password+"local", "-c", commands)
		return err
	}
	must(t, asLocal("WORKGROUP", "put client.conf before"))
	must(t, dc.SMB(guestURL, "", "nobody-at-all", "put client.conf guest"))

	must(t, m.configure(service))
	account, identity := dc.Account(memberName), m.identity
	if account == "" {
		t.Fatal("the OU has no machine account")
	}
	if addresses, err := m.lookUp(); !slices.Contains(addresses, serverIP) || !slices.Contains(addresses, serverIP6) {
		t.Errorf("DNS has %v, %v; want the server's addresses", addresses, err)
	}
	at := m.export(m.box, cairn.ProtocolSMB, share)[0]
	must(t, dc.SMB(at.URL, memberName, "alice", "put client.conf kerberos"))
	must(t, dc.SMB(at.URL, "", "alice", "put client.conf ntlm"))
	must(t, dc.SMB(at.URL, memberName, "carol", "get kerberos /dev/null"))
	must(t, dc.SMB(at.URL, "", "carol", "get kerberos /dev/null"))
	expectText(t, dc.SMB(at.URL, memberName, "carol", "put client.conf carol"), "ACCESS_DENIED")
	expectText(t, dc.SMB(at.URL, memberName, "bob", "ls"), "ACCESS_DENIED")
	expectText(t, dc.SMB(at.URL, "", "nobody-at-all", "ls"), "ACCESS_DENIED")
	owner := m.ownerOf(share, "kerberos")
	if owner < 1_000_000 || owner >= cairn.LoginGID || m.ownerOf(share, "ntlm") != owner {
		t.Errorf("owners are %d and %d", owner, m.ownerOf(share, "ntlm"))
	}

	// Earlier exports are back, and the domain's alice is not Cairn's.
	for _, domain := range []string{"WORKGROUP", "CAIRN", memberName} {
		must(t, asLocal(domain, "get before /dev/null"))
	}
	must(t, dc.SMB(guestURL, "", "nobody-at-all", "put client.conf guest"))
	expectText(t, dc.SMB(localURL, memberName, "alice", "ls"), "ACCESS_DENIED")

	// A revocation also ends an open connection, but not that of another user.
	connected := &smbtest.Client{User: "carol", Password: directorytest.UserPassword}
	defer connected.Close()
	read := func() error {
		return m.tenant.run(func() error { _, err := connected.Read(t.Context(), at, "ntlm"); return err })
	}
	must(t, read())
	alice := &smbtest.Client{User: "alice", Password: directorytest.UserPassword}
	defer alice.Close()
	var upload io.Writer
	must(t, m.tenant.run(func() (err error) { upload, err = alice.Begin(t.Context(), at, "open", []byte("x")); return err }))
	share.Rules = share.Rules[:1]
	m.export(m.box, cairn.ProtocolSMB, share)
	expectError(t, read(), cairn.ErrDenied, "")
	_, err := upload.Write([]byte("x"))
	must(t, err)
	lowered := share
	lowered.Rules = []cairn.AccessRule{domainRule("alice", cairn.AccessRO)}
	m.export(m.box, cairn.ProtocolSMB, lowered)
	if _, err := upload.Write([]byte("x")); err == nil {
		t.Error("a user whose level was lowered writes to an open file")
	}

	m.restart()
	anonymous := with(service, func(s *directory.Service) { s.User, s.Password = "", "" })
	must(t, m.configure(anonymous))
	m.export(m.box, cairn.ProtocolSMB, share)
	must(t, dc.SMB(at.URL, memberName, "alice", "put client.conf moved; rm kerberos"))
	if now := dc.Account(memberName); now != account || m.ownerOf(share, "moved") != owner || !bytes.Equal(m.identity, identity) {
		t.Errorf("after a restart: account %q, owner %d; want %q, %d and the same identity", now, m.ownerOf(share, "moved"), account, owner)
	}

	files := m.newExport(cairn.ProtocolNFS, "")
	must(t, os.Chmod(files.Root, 0o777))
	filesAt := m.export(m.box, cairn.ProtocolNFS, files)[0]
	anonymous.NFSSecurity = []string{"krb5p"}
	must(t, m.configure(anonymous))
	m.expectNoAuthSys(filesAt)
	must(t, m.tenant.mkdirWithKerberos(dc.Server, memberName+"."+directorytest.Domain, krb5p, filesAt, "nfs"))
	if got := m.ownerOf(files, "nfs"); got != owner {
		t.Errorf("owner over NFS is %d; want %d as over SMB", got, owner)
	}

	expectText(t, m.leave(anonymous), "the user is missing")
	for range 2 {
		must(t, m.leave(service))
	}
	if addresses, _ := m.lookUp(); dc.Account(memberName) != "" || len(addresses) > 0 {
		t.Errorf("after leaving: account %q, addresses %v", dc.Account(memberName), addresses)
	}
}

func TestNativeDomainFailures(t *testing.T) {
	if runIsolated(t) {
		return
	}
	m := newMember(t)
	dc := directorytest.StartController(t, pathOf(m.tenant.namespace))
	service := with(dc.Service(), func(s *directory.Service) { s.Servers, s.DNS = []string{directorytest.Address}, nil })
	share, guest := m.newExport(cairn.ProtocolSMB, ""), m.newExport(cairn.ProtocolNFS, "guest")
	share.Rules = []cairn.AccessRule{domainRule("alice", cairn.AccessRW)}
	guestURL := m.export(m.box, cairn.ProtocolSMB, guest)[0].URL

	wrong := with(service, func(s *directory.Service) { s.Password += "x" })
	m.expectFailure("wrong password for Administrator", false, wrong)
	expectError(t, m.tryExport(cairn.ProtocolSMB, share), cairn.ErrUnavailable, "wrong password")
	expectText(t, dc.SMB(guestURL, "", "nobody-at-all", "ls"), "CONNECTION_REFUSED")
	must(t, m.leave(wrong))
	empty := m.startEmptyNameServer()
	for cause, change := range map[string]func(*directory.Service){
		empty + " does not know _ldap":         func(s *directory.Service) { s.Servers, s.DNS = nil, []string{empty} },
		"the password is missing":              func(s *directory.Service) { s.Password = "" },
		"server 10.9.0.99:389 is unreachable":  func(s *directory.Service) { s.Servers = []string{"10.9.0.99"} },
		"DNS server 10.9.0.99 does not answer": func(s *directory.Service) { s.Servers, s.DNS = nil, []string{"10.9.0.99"} },
		"does not know dc9.corp.test":          func(s *directory.Service) { s.Servers, s.DNS = []string{"dc9"}, s.Servers },
		"account in ou OU=None":                func(s *directory.Service) { s.OU = "OU=None,DC=corp,DC=test" },
	} {
		m.expectFailure(cause, false, with(service, change))
	}
	must(t, m.configure(with(service, func(s *directory.Service) {
		s.Servers, s.DNS = nil, []string{empty, directorytest.Address}
	})))
	must(t, m.configure(service))
	at := m.export(m.box, cairn.ProtocolSMB, share)[0]
	connected := &smbtest.Client{User: "alice", Password: directorytest.UserPassword}
	defer connected.Close()
	write := func() error {
		return m.tenant.run(func() error { return connected.Write(t.Context(), at, "file", nil) })
	}
	must(t, write())

	dc.Stop()
	m.expectFailure("is unreachable", true, service)
	must(t, write())
	dc.Start(time.Hour)
	m.expectFailure("clock skew", true, service)
	dc.Start(0)
	must(t, m.configure(service))
	must(t, dc.SMB(at.URL, "", "alice", "ls"))

	// A server that starts during an outage serves local users, and domain users afterwards. Its
	// name server is silent, as that of a controller that is switched off.
	silent := with(service, func(s *directory.Service) { s.Servers, s.DNS = nil, []string{"10.9.0.99"} })
	m.restart()
	m.expectFailure("only local users can log in", true, silent)
	localURL := m.export(m.box, cairn.ProtocolSMB, m.newExport(cairn.ProtocolSMB, "local"))[0].URL
	_, err := dc.Run("smbclient", "-s", "client.conf", strings.TrimPrefix(localURL, "smb:"), "-U", `CAIRN\alice%`+password+"local", "-c", "put client.conf outage")
	must(t, err)
	m.export(m.box, cairn.ProtocolSMB, share)
	must(t, m.configure(service))
	must(t, dc.SMB(at.URL, "", "alice", "ls"))

	// A server whose account was deleted joins again.
	dc.LDAP("ldapdelete", "CN="+memberName+","+directorytest.OU)
	m.restart()
	must(t, m.configure(service))
	m.export(m.box, cairn.ProtocolSMB, share)
	must(t, dc.SMB(at.URL, memberName, "alice", "ls"))

	must(t, m.configure())
	if account := dc.Account(memberName); account != "" || m.identity != nil {
		t.Errorf("after detaching: account %q, identity of %d bytes", account, len(m.identity))
	}
	expectText(t, dc.SMB(at.URL, "", "alice", "ls"), "LOGON_FAILURE")
	if specs, err := m.box.Exporter(cairn.ProtocolSMB).Exports(t.Context()); err != nil || len(specs) != 1 || specs[0].Rules != nil {
		t.Errorf("exports: %v, %v; want one without rules", specs, err)
	}

	// The server's deleted DNS record belongs to an earlier account.
	expectName := func(when string, want bool) {
		t.Helper()
		if addresses, err := m.lookUp(); slices.Contains(addresses, serverIP) != want {
			t.Errorf("%s: DNS has %v, %v", when, addresses, err)
		}
	}
	expectName("after detaching", false)
	must(t, m.configure(service))
	expectName("after attaching again", true)

	const record = "DC=" + memberName + ",DC=corp.test,CN=MicrosoftDNS,DC=DomainDnsZones,DC=corp,DC=test"
	anonymous := with(service, func(s *directory.Service) { s.User, s.Password = "", "" })
	dc.LDAP("ldapdelete", record)
	must(t, m.configure(anonymous))
	expectName("after scavenging", true)

	// Only the service's user can write to the administrator's empty record.
	dc.LDAP("ldapdelete", record)
	ldif := filepath.Join(t.TempDir(), "record")
	must(t, os.WriteFile(ldif, []byte("dn: "+record+"\nobjectClass: dnsNode\n"), 0o600))
	dc.LDAP("ldapadd", "-f", ldif)
	err = m.configure(anonymous)
	if expectText(t, err, "does not know files1.corp.test; register in DNS"); !directory.IsWarning(err) {
		t.Errorf("%v is no warning", err)
	}
	must(t, m.configure(service))
	expectName("with the user's password", true)
}

func TestNativeKerberosAndLDAP(t *testing.T) {
	if runIsolated(t) {
		return
	}
	const host = memberName + "." + directorytest.UnixDomain
	m := newMember(t)
	kdc, kerberos := directorytest.StartKDC(t, pathOf(m.tenant.namespace))
	_, ldap := directorytest.StartLDAP(t, pathOf(m.tenant.namespace))
	share := m.newExport(cairn.ProtocolNFS, "")
	team := filepath.Join(share.Root, "team")
	must(t, errors.Join(os.Chmod(share.Root, 0o755), os.Mkdir(team, 0o700), os.Chmod(team, 0o770), os.Chown(team, 0, directorytest.TeamID)))
	at := m.export(m.box, cairn.ProtocolNFS, share)[0]

	m.expectFailure("wrong password for cairn/admin", false, with(kerberos, func(s *directory.Service) { s.Password += "x" }))
	expectError(t, m.tryExport(cairn.ProtocolNFS, share), cairn.ErrUnavailable, "wrong password")
	if _, err := m.tenant.dial(serverIP+":2049", patience); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("NFS without a keytab: %v; want no server", err)
	}
	kdc.Start(time.Hour)
	m.expectFailure("clock skew", false, kerberos)
	kdc.Start(0)
	m.expectFailure("wrong password for cn=reader", true, kerberos, with(ldap, func(s *directory.Service) { s.Password += "x" }))
	m.expectFailure("search base (OU) ou=none", true, kerberos, with(ldap, func(s *directory.Service) { s.OU = "ou=none,dc=unix,dc=test" }))
	must(t, m.configure(kerberos, ldap))
	m.expectNoAuthSys(at)
	// Another export makes Ganesha reload its configuration, which must not add a flavour.
	m.expectNoAuthSys(m.export(m.box, cairn.ProtocolNFS, m.newExport(cairn.ProtocolNFS, ""))[0])
	m.expectNoAuthSys(at)
	for service := uint32(krb5); service <= krb5p; service++ {
		path := fmt.Sprint("team/", service)
		must(t, m.tenant.mkdirWithKerberos(kdc, host, service, at, path))
		if owner := m.ownerOf(share, path); owner != directorytest.AliceID {
			t.Errorf("%s: owner is %d; want alice's ID", path, owner)
		}
	}

	// The next node needs neither the password nor the KDC.
	identity := m.identity
	m.restart()
	kdc.Stop()
	strict := with(kerberos, func(s *directory.Service) { s.Password, s.NFSSecurity = "", []string{"krb5p"} })
	m.expectFailure("is unreachable", true, strict, ldap)
	m.export(m.box, cairn.ProtocolNFS, share)
	kdc.Start(0)
	must(t, m.tenant.mkdirWithKerberos(kdc, host, krb5p, at, "team/moved"))
	expectError(t, m.tenant.mkdirWithKerberos(kdc, host, krb5i, at, "team/weak"), errWrongSecurity, "")
	must(t, m.configure(strict, ldap))
	if !bytes.Equal(m.identity, identity) {
		t.Error("the identity has changed")
	}

	kdc.MustRun("kadmin.local", "cpw", "-randkey", "nfs/"+host)
	must(t, m.configure(kerberos, ldap))
	must(t, m.tenant.mkdirWithKerberos(kdc, host, krb5, at, "team/rekeyed"))

	for range 2 {
		must(t, m.leave(kerberos, ldap))
	}
	if list := kdc.MustRun("kadmin.local", "listprincs"); strings.Contains(list, "nfs/") {
		t.Errorf("after leaving: %s", list)
	}
}
