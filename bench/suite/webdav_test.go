package suite

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// File sizes and the number of concurrent clients for the WebDAV benchmarks.
const (
	smallFile = 4 << 10
	largeFile = 1 << 30
	uploaders = 8
)

// benchWebDAV compares Cairn with Apache on the same disk. Apache responds before data is durable,
// so the benchmark fsyncs each file that it uploads to Apache.
func (r *report) benchWebDAV(b *testing.B) {
	if _, err := exec.LookPath("apache2"); err != nil {
		b.Fatal("needs apache2: apt-get install apache2-bin")
	}
	direct, forwarded := startWebDAVShare(b)
	peer, dir := startApache(b)
	for i, c := range []struct {
		name           string
		size           int64
		clients, files int
		goal           float64
		why            string
	}{
		{"4 KiB, 1 client", smallFile, 1, 1000, 1, "small-files"}, {"4 KiB, 8 clients", smallFile, uploaders, 1000, 1, "small-files"}, {"1 GiB", largeFile, 1, 1, 1.5, "large-files"},
	} {
		b.Run(c.name, func(b *testing.B) {
			var up, down []workload
			for n, config := range []dav.Config{peer, direct, forwarded} {
				files, err := dav.New(config)
				mustSucceed(b, err)
				defer files.Close()
				t := &transfers{files: files, prefix: fmt.Sprint(i, "-", n), size: c.size}
				if n == 0 {
					t.syncDir = dir
				}
				up, down = append(up, t.newUploadCall), append(down, t.newDownloadCall)
			}
			for n, workloads := range [][]workload{up, down} {
				what, samples := "WebDAV "+[]string{"upload", "download"}[n]+" of "+c.name, measureInterleaved(b, c.clients, c.files, func() {}, workloads...)
				here, there := compareRates(what, samples[1], "Apache", samples[0]), compareRates(what+", through another node", samples[2], "Apache", samples[0])
				here.goal, here.missAnchor, there.goal, there.missAnchor = goalAtLeast(c.goal), c.why, goalAtLeast(0.9), c.why
				r.addRow(here)
				r.addRow(there)
			}
		})
	}
}

// startWebDAVShare creates an unreplicated share and returns two client configurations: one for the
// share's node, and one for a node that forwards requests.
func startWebDAVShare(b *testing.B) (direct, forwarded dav.Config) {
	b.Helper()
	s := startFailoverCluster(b, "10GiB")
	api := s.clientFor(s.Servers()[0])
	_, err := api.Shares().CreateShare(b.Context(), &cairnv1.CreateShareRequest{Name: "bench", Size: 8 << 30})
	s.mustSucceed(err)
	access, err := api.Access().AllowAccess(b.Context(), &cairnv1.AllowAccessRequest{
		Target: &cairnv1.AccessTarget{Share: "bench"}, Kind: "user", Who: "bench", Level: "rw",
	})
	s.mustSucceed(err)
	ca, err := s.CA()
	s.mustSucceed(err)
	var locations []*cairnv1.ExportLocation
	s.mustSucceed(local.Await(b.Context(), "a share", func(ctx context.Context) (bool, error) {
		response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: "bench"})
		locations = response.GetShare().GetLocations()
		return len(locations) > 1, err
	}))
	direct = dav.Config{
		URL: locations[0].GetUrl(), CA: ca, User: "bench", Password: access.GetPassword().GetPassword(), Connections: uploaders, Timeout: time.Minute,
	}
	forwarded = direct
	forwarded.URL = locations[1].GetUrl()
	return direct, forwarded
}

// transfers uploads files of one size to a server and downloads them again.
type transfers struct {
	files   *dav.Client
	prefix  string
	size    int64
	syncDir string // directory to fsync after uploads; empty if the server syncs itself
}

// fileName returns a unique name for each small file. Large files reuse one name to save disk
// space.
func (t *transfers) fileName(round, n int) string {
	if t.size == largeFile {
		return t.prefix
	}
	return fmt.Sprintf("%s-%d-%d", t.prefix, round, n)
}

func (t *transfers) newUploadCall(round int) func(context.Context, int) error {
	block := strings.Repeat("x", int(min(t.size, 1<<20)))
	return func(ctx context.Context, n int) error {
		blocks := make([]io.Reader, t.size/int64(len(block)))
		for i := range blocks {
			blocks[i] = strings.NewReader(block)
		}
		name, body := t.fileName(round, n), blocks[0]
		if len(blocks) > 1 {
			body = io.MultiReader(blocks...)
		}
		if err := t.files.Put(ctx, name, body, t.size); err != nil || t.syncDir == "" {
			return err
		}
		return errors.Join(fsyncPath(filepath.Join(t.syncDir, name)), fsyncPath(t.syncDir))
	}
}

func (t *transfers) newDownloadCall(round int) func(context.Context, int) error {
	return func(ctx context.Context, n int) error {
		body, err := t.files.Get(ctx, t.fileName(round, n))
		if err != nil {
			return err
		}
		size, err := io.Copy(io.Discard, body)
		if err == nil && size != t.size {
			err = fmt.Errorf("download: has %d of %d bytes", size, t.size)
		}
		return errors.Join(err, body.Close())
	}
}

func fsyncPath(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// apacheConfig uses Debian's module paths. Apache rejects writes without a lock database.
const apacheConfig = `ServerRoot %[1]s
ServerName localhost
Listen %[2]s
PidFile %[1]s/pid
ErrorLog %[1]s/error.log
%[3]s
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authn_core_module /usr/lib/apache2/modules/mod_authn_core.so
LoadModule authn_file_module /usr/lib/apache2/modules/mod_authn_file.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule authz_user_module /usr/lib/apache2/modules/mod_authz_user.so
LoadModule auth_basic_module /usr/lib/apache2/modules/mod_auth_basic.so
LoadModule dav_module /usr/lib/apache2/modules/mod_dav.so
LoadModule dav_fs_module /usr/lib/apache2/modules/mod_dav_fs.so
LoadModule ssl_module /usr/lib/apache2/modules/mod_ssl.so
Mutex file:%[1]s default
DavLockDB %[1]s/locks
DocumentRoot %[1]s/files
SSLEngine on
SSLCertificateFile %[1]s/cert.pem
SSLCertificateKeyFile %[1]s/key.pem
MaxKeepAliveRequests 0
KeepAliveTimeout 600
<Directory %[1]s/files>
  Dav On
  AuthType Basic
  AuthName peer
  AuthUserFile %[1]s/users
  Require valid-user
</Directory>
`

// startApache serves a password-protected directory over WebDAV and TLS, on the same disk as the
// servers' pools.
func startApache(b *testing.B) (config dav.Config, dir string) {
	b.Helper()
	home, err := os.MkdirTemp("", "cairn-bench-apache") // Apache's user cannot access b.TempDir.
	mustSucceed(b, err)
	b.Cleanup(func() { mustSucceed(b, os.RemoveAll(home)) })
	dir = filepath.Join(home, "files")
	mustSucceed(b, errors.Join(os.Mkdir(dir, 0o777), os.Chmod(home, 0o777), os.Chmod(dir, 0o777)))
	ca := writeCertificate(b, home)
	// The password is "secret", hashed as by htpasswd -s.
	mustSucceed(b, os.WriteFile(filepath.Join(home, "users"), []byte("bench:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n"), 0o644))
	address := freeAddresses(b, 1)[0]
	user := ""
	if os.Getuid() == 0 {
		user = "User www-data\nGroup www-data"
	}
	file := filepath.Join(home, "httpd.conf")
	mustSucceed(b, os.WriteFile(file, fmt.Appendf(nil, apacheConfig, home, address, user), 0o644))
	server := exec.CommandContext(b.Context(), "apache2", "-f", file, "-DFOREGROUND")
	server.Cancel = func() error { return server.Process.Signal(syscall.SIGTERM) }
	mustSucceed(b, server.Start())
	b.Cleanup(func() { _ = server.Wait() }) // Cancelling the context has already sent SIGTERM.
	mustSucceed(b, local.Await(b.Context(), "Apache", func(ctx context.Context) (bool, error) {
		connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
		if err == nil {
			err = connection.Close()
		}
		return err == nil, err
	}))
	return dav.Config{URL: "https://" + address + "/", CA: ca, User: "bench", Password: "secret", Connections: uploaders, Timeout: time.Minute}, dir
}

func mustSucceed(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// writeCertificate writes a certificate for 127.0.0.1 and its key to dir, and returns the
// certificate as PEM.
func writeCertificate(b *testing.B, dir string) []byte {
	b.Helper()
	created, _ := newSelfSignedCert(b)
	secret, err := x509.MarshalPKCS8PrivateKey(created.PrivateKey)
	mustSucceed(b, err)
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: created.Certificate[0]})
	mustSucceed(b, os.WriteFile(filepath.Join(dir, "cert.pem"), cert, 0o644))
	mustSucceed(b, os.WriteFile(filepath.Join(dir, "key.pem"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
	return cert
}
