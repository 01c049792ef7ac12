package directory

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// registerInterval keeps the DNS records from being scavenged, as on Windows.
	registerInterval = 24 * time.Hour
	// registerRetry is the pause after a failed registration.
	registerRetry = 15 * time.Minute
)

// registration is the last attempt of this process to register the server's name in DNS.
type registration struct {
	at             time.Time
	user, password string // of the service at that time
	err            error
}

// isDue reports whether to register again. A rejected password is not retried early, because that
// would lock the user's account.
func (r registration) isDue(s *Service, resolves bool) bool {
	age := time.Since(r.at)
	mayRetry := r.err == nil || r.user != s.User || r.password != s.Password || age >= registerRetry && !errors.Is(r.err, cairn.ErrUnauthenticated)
	return age >= registerInterval || !resolves && mayRetry
}

// maintainName registers the server's name if that is due. It returns an error only if the name
// neither resolves nor can be registered: many domains allow no dynamic updates, and their
// administrators create the records.
func (m *Member) maintainName(ctx context.Context, c *controller) error {
	s, r := c.service, &m.registration
	// The first attempt precedes any query, whose negative response a name server would cache.
	if r.at.IsZero() || r.isDue(s, m.checkName(ctx, s) == nil) {
		*r = registration{time.Now(), s.User, s.Password, m.registerName(ctx, c)}
	}
	if r.err == nil {
		return nil
	}
	if err := m.checkName(ctx, s); err != nil {
		// The causes lose their types, because callers would take them for those of a failed join.
		return fmt.Errorf("clients cannot use Kerberos until DNS has the server's name; create the record: %s; %s", err.Error(), r.err.Error())
	}
	return nil
}

// checkName returns an error unless the server's name resolves to one of its addresses.
func (m *Member) checkName(ctx context.Context, s *Service) error {
	found, err := lookUpHost(ctx, m.nameServers, m.fullName(s))
	if err != nil || slices.ContainsFunc(m.host.Addresses, func(a netip.Addr) bool { return slices.Contains(found, a.String()) }) {
		return err
	}
	return fmt.Errorf("%s resolves to %.80s", m.fullName(s), strings.Join(found, ", "))
}

// registerName registers as the machine, or else as the service's user, because a deleted record
// still belongs to the account that created it. The user may be an administrator, and so must not
// replace the record of another host.
func (m *Member) registerName(ctx context.Context, c *controller) error {
	args := []string{"dns", "register", m.fullName(c.service)}
	for _, address := range m.host.Addresses {
		args = append(args, address.String())
	}
	_, err := c.runAsMachine(ctx, "register in DNS", args...)
	if errors.Is(err, cairn.ErrUnavailable) && c.service.requireLogin() == nil && errors.As(m.checkName(ctx, c.service), new(unknownNameError)) {
		_, err = c.runAsUser(ctx, "register in DNS", args...)
	}
	return err
}

func (m *Member) unregisterName(ctx context.Context, c *controller) error {
	args := []string{"dns", "unregister", m.fullName(c.service)}
	_, err := c.runAsMachine(ctx, "unregister from DNS", args...)
	if errors.Is(err, cairn.ErrUnavailable) && m.checkName(ctx, c.service) == nil {
		_, err = c.runAsUser(ctx, "unregister from DNS", args...)
	}
	return err
}
