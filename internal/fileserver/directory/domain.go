package directory

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
)

const (
	maxSkew = 5 * time.Minute // Kerberos's default
	// netDir holds Samba's files for net(8), apart from winbindd's, so that a failed join cannot
	// damage a working server.
	netDir = runDir + "/net"
)

// workgroupPattern is narrower than what Windows allows, because the name reaches smb.conf.
var workgroupPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,14}$`)

// setUpDomain joins the domain or checks the membership, and runs winbindd. It returns the settings
// for smbd if users can log in, even with an error.
func (m *Member) setUpDomain(ctx context.Context, wanted services) (*samba.Domain, error) {
	s := wanted.domain
	if s == nil {
		return nil, m.stopWinbind()
	}
	err := joinErrors(m.checkOrJoin(ctx, s, wanted.usesDomainForNFS()), os.RemoveAll(netDir))
	a := m.identity.Domain
	if !a.belongsTo(s) {
		return nil, s.describe(joinErrors(err, m.stopWinbind()))
	}
	if startErr := m.ensureWinbind(ctx, s, err); !m.winbind.ready {
		return nil, s.describe(joinErrors(err, startErr))
	} else if err == nil {
		err = startErr
	} else if m.isWinbindOffline() {
		err = fmt.Errorf("%w; only local users can log in until a controller responds", err)
	}
	domain, secretsErr := newSambaDomain(m.host.Name, s, a)
	return domain, s.describe(joinErrors(err, secretsErr))
}

// SambaDomain returns the settings for the smbd of the named host, or nil if the identity has no
// account in the configured domain. It does not contact the domain.
func (c Config) SambaDomain(name string) (*samba.Domain, error) {
	id, err := decodeIdentity(c.Identity)
	if err != nil {
		return nil, err
	}
	wanted, err := parseServices(c.Services)
	if err != nil || !id.Domain.belongsTo(wanted.domain) {
		return nil, err
	}
	return newSambaDomain(name, wanted.domain, id.Domain)
}

func newSambaDomain(name string, s *Service, a account) (*samba.Domain, error) {
	secrets, err := decompress(a.Secrets)
	if err != nil {
		return nil, err
	}
	return &samba.Domain{Workgroup: a.Workgroup, Realm: a.Realm, Settings: renderSambaSettings(name, s, a.Workgroup), Secrets: secrets}, nil
}

// outageError means that no controller responds.
type outageError struct{ error }

func (e outageError) Unwrap() error { return e.error }

func (m *Member) checkOrJoin(ctx context.Context, s *Service, needsKeytab bool) error {
	joined := m.identity.Domain.belongsTo(s)
	if err := s.requireLogin(); err != nil && !joined {
		return err
	}
	c, err := m.findController(ctx, s)
	if errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrTimeout) {
		return outageError{err}
	} else if err != nil {
		return err
	}
	if joined {
		_, err = c.runAsMachine(ctx, "check the machine account", "testjoin")
	}
	if !joined || m.shouldRejoin(s, err) {
		err = m.join(ctx, c)
	}
	if err != nil {
		return err
	}
	m.nameWarning = m.maintainName(ctx, c)
	if needsKeytab && m.identity.Domain.Keytab == nil {
		m.identity.Domain.Keytab, err = m.createDomainKeytab(ctx, c)
	}
	return err
}

// controller runs net(8) against one domain controller.
type controller struct {
	service         *Service
	name, workgroup string
	machine         string // the name of the machine account
}

// findController selects a domain controller, checks its clock, and prepares netDir.
func (m *Member) findController(ctx context.Context, s *Service) (*controller, error) {
	server, err := m.findServer(ctx, s)
	if err != nil {
		return nil, err
	}
	a := m.identity.Domain
	if !a.belongsTo(s) {
		a = account{Workgroup: "UNKNOWN"}
	}
	c := &controller{service: s, workgroup: a.Workgroup, machine: strings.ToUpper(m.host.Name) + "$"}
	if len(s.Servers) > 0 { // Otherwise Samba selects a controller of the server's site.
		c.name = server.host
	}
	if err := m.createSambaDir(netDir, s, a); err != nil {
		return nil, err
	}
	info, err := c.run(ctx, command{action: "query the domain controller"}, "info")
	if err != nil {
		return nil, err
	}
	c.name = strings.ToLower(field(info, "LDAP server name"))
	offset, err := strconv.Atoi(field(info, "Server time offset"))
	switch realm := field(info, "Realm"); {
	case err != nil || !isHostName(c.name):
		return nil, failf(cairn.ErrUnavailable, "the domain controller reports no valid name and time: %s", summarize(info, ""))
	case !strings.EqualFold(realm, s.Domain):
		return nil, failf(cairn.ErrInvalid, "server %s belongs to the domain %.80q", c.name, realm)
	case (time.Duration(offset) * time.Second).Abs() > maxSkew:
		return nil, errSkew
	}
	// Kerberos needs the controller's name, even if the service lists its address.
	if err := connect(ctx, m.nameServers, endpoint{host: c.name, port: server.port}); err != nil {
		return nil, err
	}
	if a.belongsTo(s) {
		return c, nil
	}
	if info, err = c.run(ctx, command{action: "query the domain's short name"}, "workgroup"); err != nil {
		return nil, err
	}
	if c.workgroup = field(info, "Workgroup"); !workgroupPattern.MatchString(c.workgroup) {
		return nil, failf(cairn.ErrNotSupported, "the domain's short name %.80q has characters other than letters, digits and ._-", c.workgroup)
	}
	return c, m.createSambaDir(netDir, s, account{Workgroup: c.workgroup})
}

// field returns the value in the first line of the form "name: value".
func field(output, name string) string {
	for line := range strings.Lines(output) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func (c *controller) run(ctx context.Context, cmd command, args ...string) (string, error) {
	cmd.args = append([]string{"net", "--configfile=" + netDir + "/smb.conf", "ads"}, args...)
	if c.name != "" {
		cmd.args = append(cmd.args, "--server="+c.name)
	}
	return cmd.run(ctx)
}

func (c *controller) runAsMachine(ctx context.Context, action string, args ...string) (string, error) {
	return c.run(ctx, command{action: action, user: c.machine}, append(args, "--machine-pass")...)
}

func (c *controller) runAsUser(ctx context.Context, action string, args ...string) (string, error) {
	s := c.service
	if err := s.requireLogin(); err != nil {
		return "", err
	}
	return c.run(ctx, command{action: action, user: s.User, password: s.Password, timeout: joinTimeout}, append(args, "--user="+s.User)...)
}

// join creates the machine account, or resets its password if it exists.
func (m *Member) join(ctx context.Context, c *controller) error {
	s, a := c.service, account{Realm: c.service.realm(), Workgroup: c.workgroup}
	if err := m.createSambaDir(netDir, s, a); err != nil {
		return err
	}
	args := []string{"join", "--no-dns-updates", "dnshostname=" + m.fullName(s)}
	if s.OU != "" {
		args = append(args, "createcomputer="+s.OU)
	}
	if _, err := c.runAsUser(ctx, "join", args...); err != nil {
		return err
	}
	secrets, err := os.ReadFile(netDir + secretsFile)
	if err == nil {
		a.Secrets, err = compress(secrets)
	}
	if err != nil {
		return fmt.Errorf("machine secrets: %w", err)
	}
	m.identity.Domain, m.joinedAt[s.Kind], m.registration = a, time.Now(), registration{}
	m.host.Logger.Info("directory: joined the domain", "domain", s.Domain, "account", c.machine)
	return m.smb.close(ctx, nil)
}

// createDomainKeytab adds the service "nfs" to the machine account, and returns its keys.
func (m *Member) createDomainKeytab(ctx context.Context, c *controller) ([]byte, error) {
	service := "nfs/" + m.fullName(c.service)
	if output, err := c.runAsMachine(ctx, "register "+service, "setspn", "add", m.host.Name, service); err != nil && !strings.Contains(output, "Duplicate SPN") {
		return nil, err
	}
	keytab, err := createKeytab(func() error {
		// This needs more processor time than the join, so toolTimeout is too short on a busy node.
		_, err := c.run(ctx, command{action: "create the keytab", user: c.machine, timeout: joinTimeout},
			"keytab", "create", "--option=kerberos method=dedicated keytab", "--option=dedicated keytab file="+scratchKeytab, "--machine-pass")
		return err
	})
	if err != nil {
		return nil, err
	}
	return keytab, m.nfs.close(ctx, nil)
}

// leaveDomain deletes the machine account and its DNS records. "net ads leave" would need the
// machine's secrets, which are lost if a node dies just after the join.
func (m *Member) leaveDomain(ctx context.Context, s *Service) (err error) {
	defer func() { err = joinErrors(err, os.RemoveAll(netDir)) }()
	c, err := m.findController(ctx, s)
	if err != nil {
		return err
	}
	found, err := c.runAsUser(ctx, "find the machine account", "search", "(sAMAccountName="+c.machine+")", "sAMAccountName")
	if err != nil || strings.Contains(found, "Got 0 replies") {
		return err
	}
	if m.identity.Domain.belongsTo(s) {
		if err := m.unregisterName(ctx, c); err != nil {
			m.host.Logger.Warn("directory: the server's DNS records may remain", "name", m.fullName(s), "error", err)
		}
	}
	_, err = c.runAsUser(ctx, "delete the machine account", "user", "delete", c.machine)
	return err
}
