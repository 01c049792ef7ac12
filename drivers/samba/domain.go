package samba

import (
	"context"
	"fmt"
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
}

const standaloneSettings = "\tserver role = standalone server\n\tnetbios name = cairn\n\tworkgroup = CAIRN\n"

// qualify returns the name in a domain rule as WORKGROUP\name. d is nil for a standalone server.
func (d *Domain) qualify(who string) (string, error) {
	if d == nil {
		return "", fmt.Errorf("a domain rule needs a share network with an Active Directory service: %w", cairn.ErrNotSupported)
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
// collapses spaces, which would turn a name into that of another account.
func checkDomainName(who string) error {
	name := who[strings.IndexByte(who, '\\')+1:]
	if name == "" || name != strings.Join(strings.Fields(name), " ") || strings.ContainsAny(name, `\"%@+&,;/[]:|=*?<>`) ||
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
			return fmt.Errorf("access rule for %s: %w", who, err)
		}
	}
	return nil
}

// checkDomainRules is checkRules for the current domain. While smbd is suspended, the domain is
// unknown, and so no rule is rejected. The caller must hold e.mu.
func (e *Exporter) checkDomainRules(a accessList) error {
	if e.suspended {
		return nil
	}
	return e.domain.checkRules(a)
}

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
	e.server.updateState(func() { e.server.failure, e.server.group = cause, 0 })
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
	e.server.updateState(func() { e.server.failure, e.server.domain = nil, domain })
	if !e.daemon.Resume() {
		return nil
	}
	return e.server.waitUntilReady(ctx)
}

// setLocalSID gives a member's own users the same SIDs as on a standalone server. MACHINE.SID
// cannot do that, because Samba would also store it as the SID of the domain.
func (s *server) setLocalSID(ctx context.Context, config string) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "net", Args: []string{"--configfile=" + config, "setlocalsid", domainSID(s.cluster)}})
	return err
}
