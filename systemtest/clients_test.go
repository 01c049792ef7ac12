package systemtest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestDocumentedRcloneCommands runs the rclone commands from docs/clients.md verbatim, and checks
// that the server preserves modification times.
func TestDocumentedRcloneCommands(t *testing.T) {
	t.Parallel()
	skipUnlessInstalled(t, "rclone")
	c := startCluster(t, 1)
	docs, url, password := c.createShareForAlice("docs")
	page, err := os.ReadFile("../docs/clients.md")
	c.mustSucceed(err)
	block := regexp.MustCompile("(?s)<!-- client: rclone -->\n```sh\n(.*?)```").FindSubmatch(page)
	if block == nil {
		t.Fatal("the page has no commands for rclone")
	}
	dir, modTime := t.TempDir(), time.Date(2020, 2, 3, 4, 5, 6, 0, time.UTC)
	ca, err := c.CA()
	c.mustSucceed(err)
	photo := filepath.Join(dir, "photos", "a")
	c.mustSucceed(errors.Join(os.WriteFile(filepath.Join(dir, "cairn-ca.pem"), ca, 0o600), os.Mkdir(filepath.Dir(photo), 0o700), os.WriteFile(photo, []byte("photo"), 0o600), os.Chtimes(photo, modTime, modTime)))
	runShell(t, dir, string(block[1]), "HOME="+dir, "URL="+url, "PASSWORD="+password)
	if got := c.getFile(docs, "photos/a"); string(got) != "photo" {
		t.Errorf("unexpected file content %q", got)
	}
	stored, err := filepath.Glob(filepath.Join(c.Servers()[0].PoolDir(), "*", "data", "photos", "a"))
	if err != nil || len(stored) != 1 {
		t.Fatalf("%v, %v", stored, err)
	}
	if info, err := os.Stat(stored[0]); err != nil || !info.ModTime().UTC().Truncate(time.Second).Equal(modTime) {
		t.Errorf("file info is %v, want modification time %s", info, modTime)
	}
}

// TestLitmusWebDAVSuite runs the litmus WebDAV test suite through the node that serves the share
// and through another node.
func TestLitmusWebDAVSuite(t *testing.T) {
	t.Parallel()
	skipUnlessInstalled(t, "litmus")
	c := startCluster(t, 2)
	_, url, password := c.createShareForAlice("docs")
	for _, server := range c.Servers() {
		at := "https://" + server.HTTPAddress() + url[strings.Index(url, "/files/"):]
		suite := exec.CommandContext(t.Context(), "litmus", "-k", at+"/", "alice", password)
		suite.Dir = t.TempDir() // litmus writes its logs to the working directory.
		out, err := suite.CombinedOutput()
		text := strings.ReplaceAll(string(out), "\r", "\n")
		failed := regexp.MustCompile(`(?m)^.*\bFAIL\b.*$`).FindAllString(text, -1)
		if len(failed) > 0 || !strings.Contains(text, "<- summary for `locks'") {
			t.Errorf("%s: %v: %s\n%.2000s", at, err, strings.Join(failed, "\n"), text)
		}
	}
}

func skipUnlessInstalled(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%s is missing; run: apt-get install %s", program, program)
	}
}

// createShareForAlice creates a share that the user alice may write. It also returns the share's
// name-based URL and her password.
func (c *cluster) createShareForAlice(name string) (docs share, url, password string) {
	c.t.Helper()
	docs = c.createShare(name, "1GiB")
	var access cairnv1.AllowAccessResponse
	c.mustRun(&access, "access", "allow", name, "user", "alice", "rw")
	return docs, "https://" + c.Servers()[0].HTTPAddress() + "/files/default/" + name, access.GetPassword().GetPassword()
}
