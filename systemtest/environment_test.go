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

// replaceInConfig replaces a string in a server's configuration file.
func (c *cluster) replaceInConfig(s *local.Server, old, changed string) {
	c.t.Helper()
	text, err := os.ReadFile(writeModifiedConfig(c.t, s, old, changed))
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(s.File, text, 0o600))
}

// TestShareURLUsesConfiguredHostName sets a host name in the http option. The share's URL must use
// that name and pass certificate verification. File modes must not depend on the umask that the
// server inherited.
func TestShareURLUsesConfiguredHostName(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s, err := c.Prepare()
	c.mustSucceed(err)
	address := fmt.Sprintf("localhost:%d", freePort(t))
	c.replaceInConfig(s, s.HTTPAddress(), address)
	c.mustSucceed(c.Start(t.Context(), 1))
	docs := c.createShare("docs", "10MiB")
	if url := docs.GetLocations()[0].GetUrl(); !strings.HasPrefix(url, "https://"+address+"/") {
		t.Errorf("URL %s, want one at %s", url, address)
	}
	c.putFile(docs, "file", []byte("hello"))
	files, err := filepath.Glob(filepath.Join(s.PoolDir(), "*", "*", "file"))
	if err != nil || len(files) != 1 {
		t.Fatalf("files %q, %v", files, err)
	}
	info, err := os.Stat(files[0])
	c.mustSucceed(err)
	if info.Mode().Perm() != 0o644 {
		t.Errorf("the file has mode %v", info.Mode())
	}
}

// TestAddedProtocolIsUsableAfterRestart checks that the first request after a restart can use a
// protocol that was just added to the server's configuration.
func TestAddedProtocolIsUsableAfterRestart(t *testing.T) {
	if _, err := exec.LookPath("smbd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and smbd: apt-get install samba libnss-wrapper")
	}
	t.Parallel()
	c := startCluster(t, 1)
	s := c.Servers()[0]
	c.mustSucceed(s.Stop(t.Context()))
	c.replaceInConfig(s, "[[pool]]", fmt.Sprintf("[smb]\nport = %d\nignore_size = true\n\n[[pool]]", freePort(t)))
	c.mustSucceed(s.Start())
	defer func() { c.mustSucceed(s.Stop(t.Context())) }() // A killed server would leave its mounts behind.
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB", "--proto", "smb")
}
