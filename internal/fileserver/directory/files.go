package directory

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// All secrets are below runDir.
const (
	runDir     = "/run/directory"
	keytabPath = runDir + "/nfs.keytab"
	// scratchKeytab holds keys that are being created or checked, which Ganesha must not see.
	scratchKeytab = runDir + "/new.keytab"
)

// CheckInMemory returns an error unless a directory that is to receive secrets is on tmpfs.
func CheckInMemory(dir string) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if stat.Type != unix.TMPFS_MAGIC {
		return failf(cairn.ErrPrecondition, "%s is not on tmpfs, so secrets would reach a disk", dir)
	}
	return nil
}

// writeSystemFiles writes the files through which libraries find the services.
func (m *Member) writeSystemFiles(ctx context.Context, wanted services) error {
	if err := joinErrors(os.MkdirAll(runDir, 0o711), CheckInMemory(runDir)); err != nil {
		return err
	}
	m.nameServers = wanted.orderNameServers(ctx)
	for path, text := range wanted.renderSystemFiles(m.nameServers) {
		if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, []byte(text)) {
			continue
		}
		if err := record.WriteFile(path, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func (w services) renderSystemFiles(nameServers []string) map[string]string {
	resolver := "options timeout:2 attempts:1\n"
	for _, address := range nameServers {
		resolver += "nameserver " + address + "\n"
	}
	sources, domain := "files", "localdomain"
	if w.usesDomainForNFS() {
		sources += " winbind"
	}
	if w.ldap != nil {
		sources += " ldap"
	}
	if s := w.nfsRealm(); s != nil {
		domain = s.Domain
	}
	return map[string]string{
		"/etc/resolv.conf":   resolver,
		"/etc/nsswitch.conf": fmt.Sprintf("passwd: %[1]s\ngroup: %[1]s\nhosts: files dns\nservices: files\nprotocols: files\n", sources),
		"/etc/krb5.conf":     w.renderKerberosConfig(),
		"/etc/idmapd.conf":   fmt.Sprintf("[General]\nDomain = %s\nLocal-Realms = %s\n[Translation]\nMethod = nsswitch\n", domain, strings.ToUpper(domain)),
	}
}

// renderKerberosConfig returns krb5.conf. Without kdc_timesync = 0, the tools would hide a clock
// skew that makes Ganesha reject all clients.
func (w services) renderKerberosConfig() string {
	var out strings.Builder
	out.WriteString("[libdefaults]\n\tdns_canonicalize_hostname = false\n\trdns = false\n\tkdc_timesync = 0\n\tudp_preference_limit = 1\n" +
		"\tdefault_rcache_name = file2:" + runDir + "/replay\n")
	realms := []*Service{w.kerberos, w.domain}
	for _, s := range realms {
		if s != nil {
			fmt.Fprintf(&out, "\tdefault_realm = %s\n", s.realm())
			break
		}
	}
	out.WriteString("[realms]\n")
	for _, s := range realms {
		if s == nil {
			continue
		}
		fmt.Fprintf(&out, "\t%s = {\n", s.realm())
		for _, e := range s.endpoints() {
			if s == w.domain {
				e.port = "88"
			}
			fmt.Fprintf(&out, "\t\tkdc = %s\n\t\tadmin_server = %s\n", e.address(), net.JoinHostPort(e.host, "749"))
		}
		out.WriteString("\t}\n")
	}
	return out.String()
}

// writeOrRemove writes a secret file, or removes it if data is nil.
func writeOrRemove(path string, data []byte) error {
	if data != nil {
		return record.WriteFile(path, data, 0o600)
	}
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// createKeytab returns the keys that a function writes to scratchKeytab.
func createKeytab(write func() error) (keytab []byte, err error) {
	if err := writeOrRemove(scratchKeytab, nil); err != nil {
		return nil, err
	}
	if err = write(); err == nil {
		keytab, err = os.ReadFile(scratchKeytab)
	}
	if err == nil {
		err = checkSecretSize(keytab)
	}
	if err = joinErrors(err, writeOrRemove(scratchKeytab, nil)); err != nil {
		return nil, err
	}
	return keytab, nil
}
