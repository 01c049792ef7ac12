package directorytest

import (
	"fmt"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

// The KDC and the LDAP server have the user alice, who is also a member of the group TeamID.
const (
	UnixDomain = "unix.test"
	UnixRealm  = "UNIX.TEST"
	AliceID    = 5001
	TeamID     = 6001
)

// StartKDC starts a KDC with kadmind, and returns it with its security service.
func StartKDC(t testing.TB, network string) (*Server, directory.Service) {
	t.Helper()
	s := newServer(t, network, "krb5-kdc krb5-admin-server krb5-user", "krb5kdc", "kadmind", "kadmin")
	s.writeFile("krb5.conf", kerberosConfig(UnixRealm))
	s.writeFile("kdc.conf", fmt.Sprintf("[realms]\n%s = {\ndatabase_name = %[2]s/db\nkey_stash_file = %[2]s/stash\nacl_file = %[2]s/acl\n}\n", UnixRealm, dataDir))
	s.writeFile("acl", "cairn/admin *\n")
	s.MustRun("kdb5_util", "create", "-s", "-P", UserPassword)
	s.MustRun("kadmin.local", "addprinc", "+requires_preauth", "-pw", AdminPassword, "cairn/admin")
	s.MustRun("kadmin.local", "addprinc", "-pw", UserPassword, "alice")
	s.script, s.ports = "krb5kdc -n & exec kadmind -nofork", []string{"88", "749"}
	s.Start(0)
	return s, directory.Service{
		Kind: cairn.SecurityKerberos, Password: AdminPassword,
		Directory: cairn.Directory{Domain: UnixDomain, Servers: []string{Address}, User: "cairn/admin"},
	}
}

// StartLDAP starts an LDAP server that needs a login, and returns it with its security service.
func StartLDAP(t testing.TB, network string) (*Server, directory.Service) {
	t.Helper()
	s := newServer(t, network, "slapd ldap-utils nslcd libnss-ldapd", "slapd", "ldapsearch", "nslcd")
	s.writeFile("slapd.conf", `include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
database ldif
directory `+dataDir+`
suffix dc=unix,dc=test
access to * by users read by anonymous auth
`)
	s.writeFile("entries", fmt.Sprintf(`dn: dc=unix,dc=test
objectClass: domain

dn: cn=reader,dc=unix,dc=test
objectClass: person
sn: reader
userPassword: %s

dn: uid=alice,dc=unix,dc=test
objectClass: account
objectClass: posixAccount
cn: alice
uidNumber: %[2]d
gidNumber: %[2]d
homeDirectory: /

dn: cn=team,dc=unix,dc=test
objectClass: posixGroup
gidNumber: %d
memberUid: alice
`, AdminPassword, AliceID, TeamID))
	s.MustRun("slapadd", "-f", "slapd.conf", "-l", "entries")
	s.script, s.ports = "exec slapd -d 0 -f slapd.conf -h ldap://"+Address+":1389", []string{"1389"}
	s.Start(0)
	return s, directory.Service{
		Kind: cairn.SecurityLDAP, Password: AdminPassword,
		Directory: cairn.Directory{Domain: UnixDomain, Servers: []string{Address + ":1389"}, User: "cn=reader,dc=unix,dc=test"},
	}
}
