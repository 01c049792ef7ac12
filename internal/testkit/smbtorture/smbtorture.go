// Package smbtorture compares Cairn's SMB shares with a plain Samba, using Samba's own tests.
package smbtorture

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// suites lists the smbtorture suites that test file serving. The scans and stress tests are
// omitted, because their results are not reproducible.
var suites = []string{
	"acls", "compound", "connect", "create", "credits", "delete-on-close-perms", "dir", "durable-open", "durable-v2-open", "ea", "getinfo", "ioctl", "lease",
	"lock", "maximum_allowed", "mkdir", "notify", "openattr", "oplock", "read", "rename", "rw", "session", "setinfo", "sharemode", "streams", "tcon", "timestamps", "winattr",
	AppleSuite,
}

// AppleSuite tests Apple's extensions. The shares with this word in their names need large resource
// forks.
const AppleSuite = "fruit"

// racyTest counts the notifications in one response, which depends on timing. It also fails at
// random on a plain Samba.
const racyTest = "notify.valid-req"

// comparesAllocation reports whether a test wants a file to occupy only the blocks of its data. On
// ext4, the access list that Cairn stores with each file takes another block.
func comparesAllocation(test string) bool {
	return test == "durable-open.alloc-size" || test == "durable-open.file-position"
}

// suiteTimeout stops a suite in which a test hangs.
const suiteTimeout = 45 * time.Second

// maxConcurrentSuites leaves each suite enough processor time before its timeout on a slow machine.
const maxConcurrentSuites = 12

// User is the login that must have write access to the shares.
const User = "alice"

// Server is the Samba under test.
type Server struct {
	// StateDir belongs to an exporter that knows User. CreateShare may set it and Password.
	StateDir string
	Password string
	// CreateShare returns the URL of a new share.
	CreateShare func(name string) string
}

// Compare runs smbtorture against the server and against a Samba with a minimal configuration,
// which it starts at the port. Every test that passes on the latter must pass on the server.
// CAIRN_SMBTORTURE is a regular expression that selects the suites.
func Compare(t *testing.T, server *Server, port uint16) {
	if _, err := tool.Find("smbtorture"); err != nil {
		t.Skip("needs smbtorture: apt-get install samba-testsuite")
	}
	selected, err := regexp.Compile(os.Getenv("CAIRN_SMBTORTURE"))
	must(t, err)
	locations := make(map[string]string)
	for _, suite := range suites {
		if selected.MatchString(suite) {
			locations[suite] = server.CreateShare(suite)
		}
	}
	plain := startBaselineSamba(t, filepath.Join(server.StateDir, "run"), port)
	var group sync.WaitGroup
	var mu sync.Mutex
	ours, theirs := make(map[string]string), make(map[string]string)
	slots := make(chan struct{}, maxConcurrentSuites)
	for suite, share := range locations {
		for location, results := range map[string]map[string]string{share: ours, plain(suite): theirs} {
			slots <- struct{}{}
			group.Go(func() {
				defer func() { <-slots }()
				found := runSMBTorture(t, location, suite, server.Password)
				mu.Lock()
				defer mu.Unlock()
				maps.Copy(results, found)
			})
		}
	}
	group.Wait()
	passed := 0
	for i, test := range slices.Sorted(maps.Keys(theirs)) {
		switch {
		case theirs[test] != success, test == racyTest, comparesAllocation(test):
		case ours[test] == success:
			passed++
		default:
			// A test may have failed or timed out under load. The retry needs a new share, because
			// an interrupted test leaves files that make it fail the next time.
			suite, _, _ := strings.Cut(test, ".")
			retried := runSMBTorture(t, server.CreateShare(fmt.Sprint(suite, "-retry-", i)), test, server.Password)
			if result := retried[test]; result != success {
				t.Errorf("%s: %q, then %q; passes on a Samba without Cairn", test, ours[test], result)
			}
		}
	}
	t.Logf("smbtorture: %d tests pass on both servers, %d of %d on Cairn", passed, countSuccesses(ours), len(ours))
	if passed == 0 {
		t.Error("smbtorture has run nothing")
	}
}

const success = "success"

func countSuccesses(results map[string]string) (n int) {
	for _, result := range results {
		if result == success {
			n++
		}
	}
	return n
}

// runSMBTorture runs a suite or a single test, and returns the result of each test.
func runSMBTorture(t *testing.T, location, what, password string) map[string]string {
	ctx, cancel := context.WithTimeout(t.Context(), suiteTimeout)
	defer cancel()
	u, err := url.Parse(location)
	if err != nil {
		t.Error(err)
		return nil
	}
	suite, _, _ := strings.Cut(what, ".")
	family := "smb2."
	if suite == AppleSuite {
		family = "vfs."
	}
	var out strings.Builder
	process, err := tool.Start(tool.Spec{
		Name: "smbtorture", Args: []string{"//" + u.Hostname() + u.Path, "-p", cmp.Or(u.Port(), "445"), "-U", User + "%" + password, family + what},
		Dir: t.TempDir(), Stdout: &out, Stderr: &out,
	})
	if err != nil {
		t.Error(err)
		return nil
	}
	// The output has the results, and lacks those of the tests that a timeout has prevented.
	defer context.AfterFunc(ctx, func() { _ = process.Kill() })()
	<-process.Done()
	results := make(map[string]string)
	for line := range strings.Lines(out.String()) {
		for _, result := range []string{success, "failure", "error", "skip"} {
			if test, ok := strings.CutPrefix(line, result+": "); ok {
				test, _, _ = strings.Cut(strings.TrimSpace(test), " [")
				results[suite+"."+test] = result
			}
		}
	}
	return results
}

// startBaselineSamba starts a Samba with a minimal configuration and a share for each suite. It
// reads the user files in another Samba's runtime directory.
func startBaselineSamba(t *testing.T, users string, port uint16) (location func(suite string) string) {
	t.Helper()
	users, err := filepath.EvalSymlinks(users)
	must(t, err)
	dir, err := os.MkdirTemp("/tmp", "plain-smb-") // The directory holds sockets, so its path must be short.
	must(t, err)
	var text strings.Builder
	fmt.Fprintf(&text, "[global]\nserver role = standalone server\ndisable netbios = yes\nsmb ports = %d\npassdb backend = smbpasswd:%s/smbpasswd\n", port, users)
	text.WriteString("server multi channel support = no\n") // Cairn does not offer it.
	text.WriteString("fruit:copyfile = yes\n")              // A third of AppleSuite requires it.
	for _, key := range []string{"private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir"} {
		fmt.Fprintf(&text, "%s = %s\n", key, dir)
	}
	for _, suite := range suites {
		path := filepath.Join(dir, "share-"+suite)
		must(t, errors.Join(os.Mkdir(path, 0o777), os.Chmod(path, 0o777)))
		fmt.Fprintf(&text, "[%s]\npath = %s\nread only = no\nvalid users = %s\n", suite, path, User)
		if suite == AppleSuite {
			text.WriteString("vfs objects = fruit streams_xattr\nfruit:metadata = stream\n")
		}
	}
	must(t, errors.Join(os.Chmod(dir, 0o755), os.WriteFile(filepath.Join(dir, "smb.conf"), []byte(text.String()), 0o600)))
	smbd, err := tool.Start(tool.Spec{
		Name: "smbd", Args: []string{"--foreground", "--no-process-group", "--debug-stdout", "--configfile=" + filepath.Join(dir, "smb.conf")},
		Env:    []string{"LD_PRELOAD=libnss_wrapper.so", "NSS_WRAPPER_PASSWD=" + filepath.Join(users, "passwd"), "NSS_WRAPPER_GROUP=" + filepath.Join(users, "group")},
		Stdout: io.Discard, OwnGroup: true,
	})
	must(t, err)
	t.Cleanup(func() { must(t, errors.Join(smbd.Kill(), os.RemoveAll(dir))) })
	waitUntilListening(t, port)
	return func(suite string) string { return fmt.Sprintf("smb://127.0.0.1:%d/%s", port, suite) }
}

// waitUntilListening keeps the first tests from failing on the baseline, which would exempt them.
func waitUntilListening(t *testing.T, port uint16) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for {
		connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", fmt.Sprint("127.0.0.1:", port))
		if err == nil {
			must(t, connection.Close())
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			t.Fatalf("the plain Samba has not started: %v", err)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
