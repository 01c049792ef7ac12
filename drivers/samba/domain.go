package samba

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Domain is the membership of a server in an Active Directory domain. The caller joins the domain
// and runs winbindd, which must map the group Everyone to cairn.LoginGID.
type Domain struct {
	Workgroup, Realm string // the domain's short name and its DNS name
	// Settings holds the lines of smb.conf that smbd shares with winbindd, including the server's
	// role and name. The exporter trusts them.
	Settings string
	Secrets  []byte // contents of secrets.tdb, with the machine password
	// WinbindSocketDir replaces the default, at which the machine's own winbindd may listen.
	WinbindSocketDir string
}

const standaloneSettings = "\tserver role = standalone server\n\tnetbios name = cairn\n\tworkgroup = CAIRN\n"

// renderSettings returns a member's lines of smb.conf, with which Cairn's own users log in as on a
// standalone server. Clients put a domain before the name, and a member checks the password itself
// only if that is one of its own names, or if the controller knows no such domain. For the latter,
// smbd must allow trusted domains. winbindd still rejects their users.
func (d *Domain) renderSettings() string {
	text := d.Settings + "\tallow trusted domains = yes\n\tnetbios aliases ="
	for _, alias := range []string{"CAIRN", "WORKGROUP"} {
		if !strings.EqualFold(alias, d.Workgroup) {
			text += " " + alias
		}
	}
	return text + "\n"
}

// qualify returns the name in a domain rule as WORKGROUP\name. d is nil for a standalone server.
func (d *Domain) qualify(who string) (string, error) {
	if d == nil {
		return "", fmt.Errorf("a domain rule needs Active Directory; attach it to the share's network (without one, configure the node's [smb.domain]), or remove all domain rules: %w", cairn.ErrNotSupported)
	}
	prefix, name, qualified := strings.Cut(who, `\`)
	if !qualified {
		name = who
	} else if !strings.EqualFold(prefix, d.Workgroup) && !strings.EqualFold(prefix, d.Realm) {
		return "", fmt.Errorf("domain %q: the server is a member of %s, and admits no other domain: %w", prefix, d.Workgroup, cairn.ErrNotSupported)
	}
	return d.Workgroup + `\` + name, nil
}

// checkDomainName rejects a name that smb.conf would read as something else. Its parser also
// collapses spaces, which would turn a name into that of another account. An & is special only at
// the start of a list's entry (do_group_checks in Samba), where formatNames puts the domain.
func checkDomainName(who string) error {
	name := who[strings.IndexByte(who, '\\')+1:]
	if name == "" || name != strings.Join(strings.Fields(name), " ") || strings.ContainsAny(name, `\"%@+,;/[]:|=*?<>`) ||
		strings.ContainsFunc(name, unicode.IsControl) {
		return fmt.Errorf(`name %q: want a user or group, as name or DOMAIN\name, with single spaces: %w`, who, cairn.ErrInvalid)
	}
	return nil
}

// formatNames formats the names of domain rules for a list in smb.conf, each as a user and as a
// group. It omits names that are not in the domain.
func (d *Domain) formatNames(names []string) string {
	var list strings.Builder
	for _, who := range names {
		if name, err := d.qualify(who); err == nil {
			list.WriteString(` "` + name + `" "+` + name + `"`)
		}
	}
	return list.String()
}

// checkRules returns an error if a domain rule of the list can match no client.
func (d *Domain) checkRules(a accessList) error {
	for _, who := range a.domainNames() {
		if _, err := d.qualify(who); err != nil {
			return err
		}
	}
	return nil
}

// checkDomainRules is checkRules for the current domain. While smbd is suspended or waits for a
// join, the domain is unknown, and so no rule is rejected. The caller must hold e.mu.
func (e *Exporter) checkDomainRules(a accessList) error {
	if e.suspended || e.domain == nil && e.domainFailure != nil {
		return nil
	}
	return e.domain.checkRules(a)
}

// checkDomainWorks returns an error if the list has domain rules whose users cannot log in now. The
// caller must hold e.mu.
func (e *Exporter) checkDomainWorks(a accessList) error {
	if e.domainFailure == nil || len(a.domainNames()) == 0 {
		return nil
	}
	// The cause loses its type, because cairn.ErrInvalid would reject the rules.
	return fmt.Errorf("%s: %w", e.domainFailure.Error(), cairn.ErrUnavailable)
}

// SetDomainFailure sets why the users of the domain cannot log in, or nil once they can. Meanwhile,
// Export records exports with domain rules, but returns cairn.ErrUnavailable with the cause. Other
// exports are not affected.
func (e *Exporter) SetDomainFailure(cause error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.domainFailure = cause
}

// DomainDir returns a path for the files that smbd shares with winbindd. Only root and SMB users
// can reach it. Close removes it, and so does the next exporter after a crash.
func (e *Exporter) DomainDir() string { return filepath.Join(e.server.dir, "domain") }

// Suspend stops smbd and disconnects all clients until Resume. The exports stay recorded and can be
// changed, but Export returns cairn.ErrUnavailable with the cause. Suspend and Resume must not run
// concurrently.
func (e *Exporter) Suspend(ctx context.Context, cause error) error {
	e.mu.Lock()
	e.suspended = true
	e.mu.Unlock()
	if err := e.daemon.Suspend(ctx); err != nil {
		return fmt.Errorf("samba: %w", err)
	}
	_, group := e.server.pids()
	if err := killSambaProcesses(ctx, e.server.dir, group); err != nil {
		return err
	}
	e.server.updateState(func() { e.server.failure, e.server.isPaused, e.server.group = cause, true, 0 })
	return nil
}

// Resume serves the recorded exports again after Suspend, as a member of the domain, or as a
// standalone server if domain is nil.
func (e *Exporter) Resume(ctx context.Context, domain *Domain) error {
	e.mu.Lock()
	e.domain, e.suspended = domain, false
	err := e.writeConfigFiles()
	e.mu.Unlock()
	if err != nil {
		return fmt.Errorf("samba: %w", err)
	}
	e.server.updateState(func() { e.server.failure, e.server.isPaused, e.server.domain = nil, false, domain })
	if !e.daemon.Resume() {
		return nil
	}
	return e.server.waitUntilReady(ctx)
}

const kerberosFile = "krb5.conf"

// environment returns the variables that keep smbd from using the machine's own Kerberos settings
// and winbindd. Samba reads the socket's variable only under libnss_wrapper (nsswitch/wb_common.c).
func (d *Domain) environment(dir string) []string {
	env := []string{"NSS_WRAPPER_MODULE_SO_PATH=libnss_winbind.so.2", "NSS_WRAPPER_MODULE_FN_PREFIX=winbind"}
	if d.WinbindSocketDir != "" {
		env = append(env, "SELFTEST_WINBINDD_SOCKET_DIR="+d.WinbindSocketDir, "KRB5_CONFIG="+filepath.Join(dir, kerberosFile))
	}
	return env
}

// writeFiles writes the files that smbd reads at its start.
func (d *Domain) writeFiles(dir string) error {
	kerberos := "[libdefaults]\n\tdefault_realm = " + d.Realm + "\n\tdns_canonicalize_hostname = false\n"
	return errors.Join(os.WriteFile(filepath.Join(dir, kerberosFile), []byte(kerberos), 0o644),
		os.WriteFile(filepath.Join(dir, "private", "secrets.tdb"), d.Secrets, 0o600))
}

// setLocalSID gives a member's own users the same SIDs as on a standalone server. MACHINE.SID
// cannot do that, because Samba would also store it as the SID of the domain.
func (s *server) setLocalSID(ctx context.Context, config string) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "net", Args: []string{"--configfile=" + config, "setlocalsid", domainSID(s.cluster)}})
	return err
}
