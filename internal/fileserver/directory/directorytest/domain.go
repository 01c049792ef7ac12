package directorytest

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

// The domain has the users alice, bob and carol. Only carol is in Group.
const (
	Domain = "corp.test"
	Realm  = "CORP.TEST"
	Group  = "R&D Team"
	OU     = "OU=Servers,DC=corp,DC=test"
)

// provisionScript creates the domain. Its passwords never expire, because the result is cached.
const provisionScript = `mkdir etc; : > etc/smb.conf
samba-tool domain provision -s etc/smb.conf --targetdir=` + dataDir + ` --realm=` + Realm + ` --domain=CORP --server-role=dc \
	--host-name=dc --host-ip=` + Address + ` --adminpass='` + AdminPassword + `'
tool() { samba-tool "$@" -s etc/smb.conf; }
tool domain passwordsettings set --max-pwd-age=0
tool spn add ldap/dc.` + Domain + ` 'DC$'
tool ou add OU=Servers
for user in alice bob carol; do tool user create $user ` + UserPassword + `; done
tool group add '` + Group + `'
tool group addmembers '` + Group + `' carol`

// Controller is a domain controller and name server.
type Controller struct{ *Server }

// StartController starts a copy of the domain in the network namespace at the given path.
func StartController(t testing.TB, network string) Controller {
	t.Helper()
	s := newServer(t, network, "samba-ad-provision samba-dsdb-modules winbind libnss-winbind smbclient ldap-utils", "samba", "samba-tool", "winbindd", "smbclient", "ldapsearch")
	s.MustRun("cp", "-a", s.provision()+"/.", ".")
	s.writeFile("krb5.conf", kerberosConfig(Realm))
	s.writeFile("client.conf", "[global]\nworkgroup = CORP\nrealm = "+Realm+"\n")
	s.ports = []string{"53", "88", "135", "389", "445"}
	// faketime reaches the modules of Samba's database only without RTLD_DEEPBIND.
	s.script = `LDB_MODULES_DISABLE_DEEPBIND=1 exec samba -i -M single -s etc/smb.conf --option='server services=rpc ldap cldap kdc dns winbindd s3fs' \
		--option='tls enabled=no' --option='dns forwarder=' --option='ldap server require strong auth=no'`
	s.Start(0)
	return Controller{s}
}

// provision returns the cached directory of a new domain. Creating it takes half a minute.
func (s *Server) provision() string {
	s.t.Helper()
	cache, err := os.UserCacheDir()
	s.must(err)
	sum := sha256.Sum256([]byte(s.MustRun("samba", "--version") + provisionScript))
	dir := filepath.Join(cache, "cairn", fmt.Sprintf("domain-%x", sum[:8]))
	s.must(os.MkdirAll(filepath.Dir(dir), 0o755))
	lock, err := os.Create(dir + ".lock")
	s.must(err)
	defer lock.Close()
	s.must(syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		s.must(err)
		return dir
	}
	builder := &Server{t: s.t, network: s.network, dir: dir + ".new"}
	s.must(errors.Join(os.RemoveAll(builder.dir), os.Mkdir(builder.dir, 0o755)))
	builder.MustRun("sh", "-ec", provisionScript)
	s.must(os.Rename(builder.dir, dir))
	return dir
}

// Service returns a security service that joins the domain.
func (Controller) Service() directory.Service {
	return directory.Service{
		Kind: cairn.SecurityActiveDirectory, Password: AdminPassword,
		Directory: cairn.Directory{Domain: Domain, DNS: []string{Address}, User: "Administrator", OU: OU},
	}
}

// Account returns the distinguished name and key version of a host's account, or "" if it has none.
func (c Controller) Account(host string) string {
	c.t.Helper()
	return strings.TrimSpace(c.LDAP("ldapsearch", "-LLL", "-b", OU, "(sAMAccountName="+host+"$)", "msDS-KeyVersionNumber"))
}

// LDAP runs one of OpenLDAP's clients as the administrator.
func (c Controller) LDAP(program string, args ...string) string {
	c.t.Helper()
	return c.MustRun(append([]string{program, "-x", "-H", "ldap://" + Address, "-D", "Administrator@" + Domain, "-w", AdminPassword}, args...)...)
}

// SMB runs commands of smbclient on the share at an smb:// URL. It logs in to the named host with
// Kerberos, or with NTLM if host is "".
func (c Controller) SMB(url, host, user, commands string) error {
	address, share, _ := strings.Cut(strings.TrimPrefix(url, "smb://"), "/")
	server, kerberos := address, "off"
	if host != "" {
		server, kerberos = host+"."+Domain, "required"
	}
	_, err := c.Run("smbclient", "-s", "client.conf", "//"+server+"/"+share, "-I", address, "--use-kerberos="+kerberos, "-U", user+"%"+UserPassword, "-c", commands)
	return err
}
