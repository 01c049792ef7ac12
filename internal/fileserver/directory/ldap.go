package directory

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/cairn-storage/cairn"
)

const (
	// nslcd reads only nslcdLink, which points to tmpfs because the file has the password.
	nslcdLink   = "/etc/nslcd.conf"
	nslcdConfig = runDir + "/nslcd.conf"
	nslcdDir    = "/run/nslcd"
	trustedCAs  = "/etc/ssl/certs/ca-certificates.crt"
)

// setUpLDAP runs nslcd, and checks that the directory accepts its login and has the search base.
// While the directory does not answer, Ganesha finds no users and rejects them.
func (m *Member) setUpLDAP(ctx context.Context, s *Service) error {
	if s == nil {
		m.nslcd.stop()
		return writeOrRemove(nslcdConfig, nil)
	}
	if err := m.startNSLCD(ctx, renderNSLCDConfig(s)); err != nil {
		return s.describe(err)
	}
	server, err := m.findServer(ctx, s)
	if err != nil {
		return s.describe(err)
	}
	args := []string{"ldapsearch", "-x", "-H", s.formatEndpoint(server), "-s", "base", "-b", s.OU}
	if server.tls {
		args = append(args, "-o", "tls_cacert="+trustedCAs)
	}
	if s.User != "" {
		args = append(args, "-D", s.User, "-y", "/proc/self/fd/0")
	}
	output, err := command{action: "search " + s.OU, user: s.User, password: s.Password, args: append(args, "-LLL", "1.1")}.run(ctx)
	if err != nil && strings.Contains(output, "No such object") {
		err = failf(cairn.ErrNotFound, "search base (OU) %s does not exist, or the user may not read it", s.OU)
	}
	return s.describe(err)
}

func (m *Member) startNSLCD(ctx context.Context, config string) error {
	if m.nslcd.runs(config) {
		return nil
	}
	m.nslcd.stop()
	err := joinErrors(writeOrRemove(nslcdConfig, []byte(config)), writeOrRemove(nslcdLink, nil), os.Symlink(nslcdConfig, nslcdLink),
		os.RemoveAll(nslcdDir), os.Mkdir(nslcdDir, 0o755))
	if err != nil {
		return err
	}
	return m.nslcd.start(ctx, m.host.Logger, config, nslcdDir+"/socket", "nslcd", "--nofork")
}

// renderNSLCDConfig returns nslcd.conf. Referrals are off, so that only the listed servers get the
// password.
func renderNSLCDConfig(s *Service) string {
	var out strings.Builder
	out.WriteString("threads 2\nreferrals no\nnss_min_uid 1\nbind_timelimit 4\ntimelimit 10\nreconnect_retrytime 2\n")
	if len(s.Servers) == 0 {
		fmt.Fprintf(&out, "uri DNS:%s\n", s.Domain)
	}
	for _, e := range s.endpoints() {
		fmt.Fprintf(&out, "uri %s\n", s.formatEndpoint(e))
		if e.tls {
			fmt.Fprintf(&out, "tls_reqcert demand\ntls_cacertfile %s\n", trustedCAs)
		}
	}
	fmt.Fprintf(&out, "base %s\n", s.OU)
	if s.User != "" {
		fmt.Fprintf(&out, "binddn %s\nbindpw %s\n", s.User, s.Password)
	}
	return out.String()
}
