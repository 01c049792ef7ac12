package systemtest

import (
	"bufio"
	"context"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// awaitExportNames waits until the share's locations end in its ID and then in the given names.
func (c *cluster) awaitExportNames(share, project string, names ...string) {
	c.t.Helper()
	c.waitUntil(2*time.Minute, "the locations of "+share, func(context.Context) (bool, error) {
		var found cairnv1.Share
		c.mustRun(&found, "share", "show", share, "--project", project)
		var got []string
		for _, l := range found.GetLocations() {
			got = append(got, path.Base(l.GetUrl()))
		}
		return slices.Equal(got, append([]string{found.GetId()}, names...)), nil
	})
}

// TestSMBShareByName follows a name through a rename, a transfer, a deletion and a restore.
func TestSMBShareByName(t *testing.T) {
	t.Parallel()
	s := startSMBCluster(t)
	at, err := url.Parse(s.createSMBShare("docs", "default").URL)
	s.mustSucceed(err)
	alice := s.grantUserAccess("docs", "default", "alice", "rw")
	s.createSMBShare("docs", "web")
	bob := s.grantUserAccess("docs", "web", "bob", "rw")
	expect := func(user *cairnv1.NewPassword, name, command, want string) {
		t.Helper()
		s.waitUntil(time.Minute, want+" from "+command+" on "+name, func(ctx context.Context) (bool, error) {
			out, err := runProgram(ctx, "smbclient", "//"+at.Hostname()+"/"+name, "-p", at.Port(), "-U", user.GetWho()+"%"+user.GetPassword(), "-c", command)
			if strings.Contains(out, want) {
				return true, nil // The wanted output may be an error.
			}
			return false, err
		})
	}
	s.awaitExportNames("docs", "default", "docs")
	s.awaitExportNames("docs", "web", "web~docs")
	expect(alice, "DOCS", "mkdir first; ls", "first")
	expect(bob, "web~docs", "ls first", "NT_STATUS_NO_SUCH_FILE")
	expect(bob, "docs", "ls", "NT_STATUS_ACCESS_DENIED")

	s.mustRun(nil, "share", "rename", "docs", "global")
	s.awaitExportNames("global", "default", "default~global")
	expect(alice, "default~global", "ls", "first")
	expect(alice, "docs", "ls", "NT_STATUS_BAD_NETWORK_NAME")

	s.mustRun(nil, "share", "delete", "global", "--yes")
	expect(alice, "default~global", "ls", "NT_STATUS_")
	s.mustRun(nil, "share", "restore", "global", "--as", "papers")
	expect(alice, "papers", "ls", "first")

	s.createSMBShare("Papers", "default")
	s.awaitExportNames("Papers", "default")
	// A new rule makes the older share's actor recompute its export.
	expect(s.grantUserAccess("papers", "default", "carol", "ro"), "Papers", "ls", "first")
	s.awaitExportNames("papers", "default", "papers")
	key := strings.TrimSpace(s.runCLI("share", "transfer", "Papers").stdout)
	s.mustRun(nil, "share", "accept", key, "--project", "web")
	s.awaitExportNames("Papers", "web", "web~Papers")
}

// TestDevServesSMBAndNFS reaches shares of a development cluster by name.
func TestDevServesSMBAndNFS(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"smbd", "smbclient", "ganesha.nfsd", "nfs-ls"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install samba libnss-wrapper smbclient nfs-ganesha nfs-ganesha-vfs libnfs-utils", program)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	dev := exec.CommandContext(t.Context(), binary, "dev", "--smb", "--nfs", "--nodes", "2", "--data-dir", dir)
	dev.Stderr, dev.WaitDelay, dev.SysProcAttr = t.Output(), time.Minute, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	dev.Cancel = func() error { return dev.Process.Signal(syscall.SIGTERM) }
	stdout, err := dev.StdoutPipe()
	must(err)
	must(dev.Start())
	t.Cleanup(func() { _ = dev.Wait() }) // The error only reports the cancellation.
	_, err = bufio.NewReader(stdout).ReadString('\n')
	must(err)
	run := func(args ...string) []byte {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), binary, append(args, "-o", "json")...)
		cmd.Env, cmd.Stderr = append(os.Environ(), "CAIRN_CONFIG="+filepath.Join(dir, "admin.toml")), t.Output()
		out, err := cmd.Output()
		must(err)
		return out
	}
	create := func(name, protocol string) *url.URL {
		t.Helper()
		var share cairnv1.Share
		must(protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(run("share", "create", name, "--size", "1GiB", "--proto", protocol), &share))
		run("access", "allow", name, "ip", "127.0.0.1", "rw")
		at, err := url.Parse(share.GetLocations()[len(share.GetLocations())-1].GetUrl())
		must(err)
		return at
	}
	smb, nfs := create("docs", "smb"), create("home", "nfs")
	_, err = runProgram(t.Context(), "smbclient", "//127.0.0.1/docs", "-p", smb.Port(), "-N", "-c", "mkdir new")
	must(err)
	_, err = runProgram(t.Context(), "nfs-ls", "nfs://127.0.0.1/srv/cairn/home?version=4&nfsport="+nfs.Port())
	must(err)
}

// TestOwnTypeWithBuiltInName checks that a stored type works as in the releases, where share create
// accepts a type of volumes, even if a built-in type has its name.
func TestOwnTypeWithBuiltInName(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.mustSucceed(c.Start(t.Context(), 1))
	c.mustRun(nil, "type", "create", "mirrored", "--format", "block")
	c.mustRun(nil, "share", "create", "db", "--size", "8MiB", "--type", "mirrored")
	c.mustRun(nil, "volume", "show", "db")
}
