package directory

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
)

const (
	// WinbindSocketDir is where winbindd listens. The path is compiled into Samba's libraries.
	WinbindSocketDir = "/run/samba/winbindd"

	winbindSocket = WinbindSocketDir + "/pipe"
	secretsFile   = "/private/secrets.tdb"
)

// The ID of a domain's user or group is firstDomainID plus its relative ID, on every node. Changing
// these numbers would change the owners of existing files. Samba allocates the IDs from
// firstBuiltinID to built-in groups, which own no files. Cairn's own logins follow cairn.LoginGID.
const (
	firstDomainID  = 1_000_000
	firstBuiltinID = cairn.LoginGID - 100_000
)

// renderSambaSettings returns the lines of smb.conf that all of Samba's programs share. Trusted
// domains are off, because their IDs would be allocated per node. The machine password never
// changes, because a change that was not stored would lock the server out after a failover.
func renderSambaSettings(name string, s *Service, workgroup string) string {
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
`, name, s.realm(), workgroup, servers, firstBuiltinID, cairn.LoginGID, firstDomainID, firstBuiltinID-1)
}

// createSambaDir replaces a directory with one that has smb.conf, the account's secrets, and no
// caches. The extra lines of smb.conf override the others.
func (m *Member) createSambaDir(dir string, s *Service, a account, extra ...string) error {
	config := "[global]\n" + renderSambaSettings(m.host.Name, s, a.Workgroup) + "\tdisable netbios = yes\n\tlog file = /dev/null\n" + strings.Join(extra, "")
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

// offlineSettings keep winbindd from searching for a controller (get_dc_list in Samba's
// source3/libsmb/namequery.c). A new winbindd maps no ID, not even of a local user, before it has
// looked up its domain, and that takes minutes to fail.
const offlineSettings = "\tname resolve order = lmhosts\n\tpassword server = *\n"

// ensureWinbind runs winbindd. domainErr is the result of the domain's check. If the domain works,
// it also checks that winbindd reaches it, and restarts one that still remembers an outage. During
// an outage it must not restart, because its cache then keeps known users working. One that has to
// start during an outage serves only local users, and is replaced afterwards.
func (m *Member) ensureWinbind(ctx context.Context, s *Service, domainErr error) error {
	a, dir := m.identity.Domain, m.host.WinbindDir
	config := renderSambaSettings(m.host.Name, s, a.Workgroup) + string(a.Secrets)
	ping := func() error {
		if domainErr != nil {
			return nil
		}
		_, err := command{action: "connect winbindd to the domain", user: m.host.Name, args: []string{"wbinfo", "--ping-dc"}}.run(ctx)
		return err
	}
	extra := ""
	if errors.As(domainErr, new(outageError)) && !m.winbind.runs(config) {
		extra = offlineSettings
	}
	if config += extra; m.winbind.runs(config) {
		if err := ping(); err == nil || ctx.Err() != nil {
			return err
		}
	}
	m.winbind.stop()
	if err := joinErrors(m.createSambaDir(dir, s, a, extra), os.MkdirAll(WinbindSocketDir, 0o755), writeOrRemove(winbindSocket, nil)); err != nil {
		return err
	}
	option := "--configfile=" + dir + "/smb.conf"
	if err := os.WriteFile(dir+"/groups", renderFixedGroups(), 0o600); err != nil {
		return err
	}
	if _, err := (command{action: "map the group of SMB users", args: []string{"net", option, "idmap", "restore", dir + "/groups"}}).run(ctx); err != nil {
		return err
	}
	if err := m.winbind.start(ctx, m.host.Logger, config, winbindSocket, "winbindd", "--foreground", "--no-process-group", "--debug-stdout", option); err != nil {
		return err
	}
	return ping()
}

// isWinbindOffline reports whether winbindd runs without its domain.
func (m *Member) isWinbindOffline() bool { return strings.HasSuffix(m.winbind.config, offlineSettings) }

// renderFixedGroups returns the IDs of the well-known groups in users' tokens. The first,
// Everyone, is the group of all SMB users, which may enter shares. Samba 4.17 cannot allocate an ID
// to some of the others, and then maps none of a token's groups.
func renderFixedGroups() (text []byte) {
	for i, sid := range []string{
		"1-0", "5-2", "5-11", "5-15", "5-64-10", "18-1", "18-2", "18-3", "18-4", "18-5", "18-6", "5-21-0-0-0-496", "5-21-0-0-0-497",
	} {
		text = fmt.Appendf(text, "GID %d S-1-%s\n", cairn.LoginGID-i, sid)
	}
	return text
}

func (m *Member) stopWinbind() error {
	m.winbind.stop()
	return os.RemoveAll(m.host.WinbindDir)
}
