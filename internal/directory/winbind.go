package directory

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

const (
	winbindDir    = runDir + "/winbind"
	winbindSocket = "/run/samba/winbindd/pipe" // compiled into Samba's libraries
	secretsFile   = "/private/secrets.tdb"
)

// The ID of a domain's user or group is firstDomainID plus its relative ID, on every node. Changing
// these numbers would change the owners of existing files. Samba allocates IDs below firstDomainID
// to built-in groups, and Cairn's own logins start at cairn.LoginGID.
const (
	firstBuiltinID = 900_000
	firstDomainID  = 1_000_000
	lastDomainID   = cairn.LoginGID - 1
)

// renderSambaSettings returns the lines of smb.conf that all of Samba's programs share. Trusted
// domains are off, because their IDs would be allocated per node. The machine password never
// changes, because a change that was not stored would lock the server out after a failover.
func (m *Member) renderSambaSettings(s *Service, workgroup string) string {
	servers := "*"
	if len(s.Servers) > 0 {
		servers = strings.Join(s.Servers, " ")
	}
	return fmt.Sprintf(`	server role = member server
	security = ads
	netbios name = %s
	realm = %s
	workgroup = %[3]s
	password server = %s
	name resolve order = host
	kerberos method = secrets only
	machine password timeout = 0
	allow trusted domains = no
	winbind reconnect delay = 5
	winbind request timeout = 20
	idmap config * : backend = tdb
	idmap config * : range = %d-%d
	idmap config %[3]s : backend = rid
	idmap config %[3]s : range = %[7]d-%d
`, m.host.Name, s.realm(), workgroup, servers, firstBuiltinID, firstDomainID-1, firstDomainID, lastDomainID)
}

// createSambaDir replaces a directory with one that has smb.conf, the account's secrets, and no
// caches.
func (m *Member) createSambaDir(dir string, s *Service, a account) error {
	config := "[global]\n" + m.renderSambaSettings(s, a.Workgroup) + "\tdisable netbios = yes\n\tlog file = /dev/null\n"
	if err := joinErrors(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	for _, option := range []string{"private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir"} {
		path := filepath.Join(dir, strings.Fields(option)[0])
		if err := os.Mkdir(path, 0o755); err != nil {
			return err
		}
		config += "\t" + option + " = " + path + "\n"
	}
	if a.Secrets != nil {
		secrets, err := decompress(a.Secrets)
		if err != nil {
			return err
		}
		if err := os.WriteFile(dir+secretsFile, secrets, 0o600); err != nil {
			return err
		}
	}
	return os.WriteFile(dir+"/smb.conf", []byte(config), 0o600)
}

// ensureWinbind runs winbindd. If the domain is known to work, it also checks that winbindd reaches
// it, and restarts one that still remembers an outage. During an outage it must not restart, because
// its cache then keeps known users working.
func (m *Member) ensureWinbind(ctx context.Context, s *Service, domainWorks bool) error {
	a := m.identity.Domain
	config := m.renderSambaSettings(s, a.Workgroup) + string(a.Secrets)
	ping := func() error {
		if !domainWorks {
			return nil
		}
		_, err := command{action: "connect winbindd to the domain", user: m.host.Name, args: []string{"wbinfo", "--ping-dc"}}.run(ctx)
		return err
	}
	if m.winbind.runs(config) {
		if err := ping(); err == nil || ctx.Err() != nil {
			return err
		}
	}
	m.winbind.stop()
	if err := joinErrors(m.createSambaDir(winbindDir, s, a), os.MkdirAll(filepath.Dir(winbindSocket), 0o755), writeOrRemove(winbindSocket, nil)); err != nil {
		return err
	}
	// Only the group of all SMB users may enter shares. Every user who has logged in has this SID.
	option := "--configfile=" + winbindDir + "/smb.conf"
	_, err := command{action: "map the group of SMB users", args: []string{
		"net", option, "groupmap", "add", "sid=S-1-5-11", "type=builtin", "ntgroup=Authenticated Users", "unixgroup=" + strconv.Itoa(cairn.LoginGID),
	}}.run(ctx)
	if err != nil {
		return err
	}
	if err := m.winbind.start(ctx, m.host.Logger, config, winbindSocket, "winbindd", "--foreground", "--no-process-group", "--debug-stdout", option); err != nil {
		return err
	}
	return ping()
}

func (m *Member) stopWinbind() error {
	m.winbind.stop()
	return os.RemoveAll(winbindDir)
}
