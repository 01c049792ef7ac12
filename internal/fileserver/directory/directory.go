// Package directory connects a share server to its security services: Active Directory, Kerberos
// and LDAP.
package directory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// Service is a security service with its password in clear text.
type Service struct {
	Kind cairn.SecurityServiceKind
	cairn.Directory
	Password string
}

// Config specifies the security services of one share server.
type Config struct {
	Services []Service
	// Identity is what an earlier Configure returned, perhaps on another node. It is nil at first.
	Identity []byte
}

// String omits the password, so that formatting a Config cannot reveal it.
func (s Service) String() string { return string(s.Kind) + " " + s.Domain }

// DegradedError reports a failure that does not keep the server from serving its shares, such as an
// unreachable controller of a domain that it has joined.
type DegradedError struct {
	Err error
	// Warning means that the services work, but that clients cannot find the server in DNS.
	Warning bool
}

func (e *DegradedError) Error() string { return e.Err.Error() }
func (e *DegradedError) Unwrap() error { return e.Err }

// IsWarning reports whether an error of Configure is only a warning.
func IsWarning(err error) bool {
	degraded, ok := errors.AsType[*DegradedError](err)
	return ok && degraded.Warning
}

// Server is a protocol server whose authentication is configured by settings of type S.
type Server[S any] interface {
	// Suspend stops serving, and makes exports fail with the cause.
	Suspend(ctx context.Context, cause error) error
	// Resume serves all exports again.
	Resume(ctx context.Context, settings S) error
}

// Host describes the share server. Its process must have a private /etc, a private /run on tmpfs,
// and its own PID namespace.
type Host struct {
	Name      string // the host name, and so the name of the machine account
	Addresses []netip.Addr
	SMB       Server[*samba.Domain]    // nil if disabled
	NFS       Server[ganesha.Security] // nil if disabled
	// WinbindDir holds winbindd's files, including secrets. It is needed only for an smbd in
	// another mount namespace, which must see the directory at the same path.
	WinbindDir string
	Logger     *slog.Logger
}

// Member connects one share server to its security services.
type Member struct {
	host Host

	lock     *semaphore.Weighted // guards the fields below
	identity identity
	// loaded is set once identity is newer than any that the caller can have stored.
	loaded bool
	// previous holds the services of the last Configure, whose passwords can remove an account
	// after its service is detached.
	previous    services
	nameServers []string // those in resolv.conf
	// joinedAt holds when this process last created an account of each kind.
	joinedAt     map[cairn.SecurityServiceKind]time.Time
	registration registration
	nameWarning  error // why clients cannot find the server in DNS, as of the last Configure

	smb            gate[*samba.Domain]
	nfs            gate[ganesha.Security]
	winbind, nslcd daemon
}

// New returns a member without services. It changes nothing until Configure gets one.
func New(host Host) *Member {
	host.WinbindDir = cmp.Or(host.WinbindDir, runDir+"/winbind")
	return &Member{
		host: host, lock: semaphore.NewWeighted(1), joinedAt: make(map[cairn.SecurityServiceKind]time.Time),
		smb: gate[*samba.Domain]{server: host.SMB}, nfs: gate[ganesha.Security]{server: host.NFS},
	}
}

// Configure sets up the services and checks that they work. It is idempotent. It returns the
// current identity even with an error, or nil if the server has no account.
//
// A protocol is suspended until its services have been set up. If a later check fails, the server
// keeps serving, and the error is a *DegradedError.
func (m *Member) Configure(ctx context.Context, config Config) ([]byte, error) {
	if err := m.lock.Acquire(ctx, 1); err != nil {
		return config.Identity, fmt.Errorf("security services: another call is in progress: %w", err)
	}
	defer m.lock.Release(1)
	wanted, err := m.load(config)
	if err != nil {
		err = joinErrors(err, m.smb.close(ctx, err), m.nfs.close(ctx, err))
	} else if err = m.configure(ctx, wanted); err != nil && !m.smb.closed && !m.nfs.closed {
		err = &DegradedError{Err: err}
	} else if err == nil && wanted.domain != nil && m.nameWarning != nil {
		err = &DegradedError{Err: m.nameWarning, Warning: true}
	}
	if !m.loaded {
		return config.Identity, err
	}
	encoded, encodeErr := m.identity.encode()
	if encodeErr != nil {
		return config.Identity, joinErrors(err, encodeErr)
	}
	return encoded, err
}

// load adopts the stored identity at the first call, and validates the services.
func (m *Member) load(config Config) (_ services, err error) {
	if !m.loaded {
		if m.identity, err = decodeIdentity(config.Identity); err != nil {
			return services{}, err
		}
		m.loaded = true
	}
	return parseServices(config.Services)
}

func (m *Member) configure(ctx context.Context, wanted services) error {
	// The old authentication must end before anything can fail or wait for the network.
	if err := joinErrors(m.smb.require(ctx, wanted.smbKey()), m.nfs.require(ctx, wanted.nfsKey())); err != nil {
		return err
	}
	m.leaveDetached(ctx, wanted)
	if wanted.isEmpty() && m.previous.isEmpty() {
		return joinErrors(m.smb.open(ctx, nil), m.nfs.open(ctx, ganesha.Security{}))
	}
	if err := m.writeSystemFiles(ctx, wanted); err != nil {
		return err
	}
	m.previous = wanted

	domain, domainErr := m.setUpDomain(ctx, wanted)
	var smbErr error
	if wanted.domain != nil && domain == nil {
		smbErr = m.smb.close(ctx, domainErr)
	} else {
		smbErr = m.smb.open(ctx, domain)
	}
	kerberosErr := m.setUpKerberos(ctx, wanted.kerberos)
	ldapErr := m.setUpLDAP(ctx, wanted.ldap)
	err := joinErrors(domainErr, kerberosErr, ldapErr)
	return joinErrors(err, smbErr, m.updateNFS(ctx, wanted, domain != nil, err))
}

// updateNFS resumes NFS if it has everything that the services require. If not, setUpErr is why.
func (m *Member) updateNFS(ctx context.Context, wanted services, hasDomain bool, setUpErr error) error {
	ready := wanted.ldap == nil || m.nslcd.ready
	var keytab []byte
	switch {
	case wanted.kerberos != nil:
		keytab = m.identity.Kerberos.Keytab
		ready = ready && keytab != nil
	case wanted.usesDomainForNFS():
		keytab = m.identity.Domain.Keytab
		ready = ready && keytab != nil && hasDomain
	}
	if !ready {
		return m.nfs.close(ctx, setUpErr)
	}
	if !m.nfs.closed {
		return nil
	}
	if err := writeOrRemove(keytabPath, keytab); err != nil {
		return err
	}
	return m.nfs.open(ctx, ganesha.Security{Flavours: wanted.flavours, Keytab: keytabPath, LookUpGroups: wanted.ldap != nil})
}

// rejoinDelay is how long a new account may be rejected before it is created again. The servers of
// a directory need time to replicate it.
const rejoinDelay = 15 * time.Minute

// shouldRejoin reports whether the error of a health check calls for a new account.
func (m *Member) shouldRejoin(s *Service, err error) bool {
	joined, ok := m.joinedAt[s.Kind]
	return errors.Is(err, cairn.ErrUnauthenticated) && (!ok || time.Since(joined) > rejoinDelay)
}

// leaveDetached forgets the accounts whose services are gone, and tries once to remove them. A
// directory that no longer exists must not keep the server from using its new one.
func (m *Member) leaveDetached(ctx context.Context, wanted services) {
	leave := func(a *account, previous, next *Service, remove func(context.Context, *Service) error) {
		if a.Realm == "" || a.belongsTo(next) {
			return
		}
		err := errors.New("its service was detached while the server was not running")
		if a.belongsTo(previous) {
			err = remove(ctx, previous)
		}
		if err != nil {
			m.host.Logger.Warn("directory: the server's old account remains; remove it by hand", "realm", a.Realm, "error", err)
		}
		*a = account{}
	}
	leave(&m.identity.Domain, m.previous.domain, wanted.domain, m.leaveDomain)
	leave(&m.identity.Kerberos, m.previous.kerberos, wanted.kerberos, m.deletePrincipal)
}

// Leave stops serving and removes the server's accounts. It succeeds if they do not exist.
func (m *Member) Leave(ctx context.Context, config Config) error {
	if err := m.lock.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("security services: another call is in progress: %w", err)
	}
	defer m.lock.Release(1)
	wanted, err := m.load(config)
	if err != nil && m.loaded && m.identity.isEmpty() {
		return nil
	} else if err != nil || wanted.isEmpty() {
		return err
	}
	cause := errors.New("the server has left its security services")
	if err := joinErrors(m.smb.close(ctx, cause), m.nfs.close(ctx, cause), m.writeSystemFiles(ctx, wanted)); err != nil {
		return err
	}
	m.winbind.stop()
	m.nslcd.stop()
	leave := func(a *account, s *Service, remove func(context.Context, *Service) error) error {
		if s == nil {
			return nil
		}
		// Without an identity, an account exists only if a node died just after a join. A server
		// that could never join, perhaps for a wrong password, must still be deletable.
		if err := remove(ctx, s); err != nil && a.belongsTo(s) {
			return s.describe(err)
		}
		*a = account{}
		return nil
	}
	return joinErrors(leave(&m.identity.Domain, wanted.domain, m.leaveDomain), leave(&m.identity.Kerberos, wanted.kerberos, m.deletePrincipal))
}
