package systemtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
)

// reconfigure replaces a text in the configuration of a server.
func (c *cluster) reconfigure(s *local.Server, old, changed string) {
	c.t.Helper()
	text, err := os.ReadFile(rewrite(c.t, s, old, changed))
	c.check(err)
	c.check(os.WriteFile(s.File, text, 0o600))
}

// TestHostNameInURL: with a name in http, the URL of a share has that name, and passes the
// certificate check. The modes of files do not depend on the umask that the server inherited.
func TestHostNameInURL(t *testing.T) {
	t.Parallel()
	c := prepare(t)
	s, err := c.Prepare()
	c.check(err)
	address := fmt.Sprintf("localhost:%d", freePort(t))
	c.reconfigure(s, s.HTTPAddress(), address)
	c.check(c.Start(t.Context(), 1))
	docs := c.makeShare("docs", "10MiB")
	if url := docs.GetLocations()[0].GetUrl(); !strings.HasPrefix(url, "https://"+address+"/") {
		t.Errorf("URL %s, want one at %s", url, address)
	}
	c.put(docs, "file", []byte("hello"))
	files, err := filepath.Glob(filepath.Join(s.PoolDir(), "*", "*", "file"))
	if err != nil || len(files) != 1 {
		t.Fatalf("files %q, %v", files, err)
	}
	info, err := os.Stat(files[0])
	c.check(err)
	if info.Mode().Perm() != 0o644 {
		t.Errorf("the file has mode %v", info.Mode())
	}
}

// TestNewProtocolAfterRestart: the first request that a restarted server answers can use a
// protocol that was added to its configuration.
func TestNewProtocolAfterRestart(t *testing.T) {
	if _, err := exec.LookPath("smbd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and smbd: apt-get install samba libnss-wrapper")
	}
	t.Parallel()
	c := start(t, 1)
	s := c.Servers()[0]
	c.check(s.Stop(t.Context()))
	c.reconfigure(s, "[[pool]]", fmt.Sprintf("[smb]\nport = %d\nignore_size = true\n\n[[pool]]", freePort(t)))
	c.check(s.Start())
	defer func() { c.check(s.Stop(t.Context())) }() // a killed server leaves its mounts
	c.must(nil, "share", "create", "docs", "--size", "1GiB", "--proto", "smb")
}
