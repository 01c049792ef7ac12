package directory

import (
	"context"
	"strings"
	"time"
)

func (m *Member) fullName(s *Service) string { return strings.ToLower(m.host.Name) + "." + s.Domain }

func (m *Member) principal(s *Service) string { return "nfs/" + m.fullName(s) + "@" + s.realm() }

// setUpKerberos creates the server's principal, or checks that the KDC still accepts its keys.
func (m *Member) setUpKerberos(ctx context.Context, s *Service) (err error) {
	if s == nil {
		return nil
	}
	defer func() { err = s.describe(err) }()
	joined := m.identity.Kerberos.belongsTo(s)
	if err := s.requireLogin(); err != nil && !joined {
		return err
	}
	if _, err := m.findServer(ctx, s); err != nil {
		return err
	}
	if joined {
		if err := m.checkPrincipal(ctx, s); !m.shouldRejoin(s, err) {
			return err
		}
	}
	output, err := m.runKadmin(ctx, s, "create "+m.principal(s), "addprinc", "-randkey", m.principal(s))
	if err != nil && !strings.Contains(output, "already exists") {
		return err
	}
	keytab, err := createKeytab(func() error {
		_, err := m.runKadmin(ctx, s, "get the keys of "+m.principal(s), "ktadd", "-k", scratchKeytab, m.principal(s))
		return err
	})
	if err != nil {
		return err
	}
	m.identity.Kerberos, m.joinedAt[s.Kind] = account{Realm: s.realm(), Keytab: keytab}, time.Now()
	return m.nfs.close(ctx, nil)
}

func (m *Member) checkPrincipal(ctx context.Context, s *Service) error {
	if err := writeOrRemove(scratchKeytab, m.identity.Kerberos.Keytab); err != nil {
		return err
	}
	_, err := command{action: "check the server's keys", user: m.principal(s), args: []string{"kinit", "-k", "-t", scratchKeytab, "-c", "MEMORY:", m.principal(s)}}.run(ctx)
	return joinErrors(err, writeOrRemove(scratchKeytab, nil))
}

func (m *Member) deletePrincipal(ctx context.Context, s *Service) error {
	if _, err := m.findServer(ctx, s); err != nil {
		return err
	}
	output, err := m.runKadmin(ctx, s, "delete "+m.principal(s), "delprinc", "-force", m.principal(s))
	if strings.Contains(output, "Principal does not exist") {
		return nil
	}
	return err
}

// runKadmin passes the query as arguments. Unlike with -q, kadmin then does not parse it, and its
// exit status reports a failure.
func (m *Member) runKadmin(ctx context.Context, s *Service, action string, query ...string) (string, error) {
	if err := s.requireLogin(); err != nil {
		return "", err
	}
	return command{action: action, user: s.User, password: s.Password, args: append([]string{"kadmin", "-r", s.realm(), "-p", s.User}, query...)}.run(ctx)
}
