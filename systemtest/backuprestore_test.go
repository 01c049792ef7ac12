package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newRepository creates an empty restic repository "vault" and returns its configuration section.
// The repository's key is cheap to derive, which keeps tests fast.
func newRepository(t *testing.T) string {
	t.Helper()
	if _, err := exec.LookPath("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	repository, password := filepath.Join(t.TempDir(), "repository"), filepath.Join(t.TempDir(), "password")
	if err := errors.Join(os.CopyFS(repository, os.DirFS("../backup/testdata/repository")), os.WriteFile(password, []byte("secret\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("[backup.vault]\nrepository = %q\npassword_file = %q\n\n", repository, password)
}

// startSMBOnBtrfs starts a one-node cluster that serves SMB from a btrfs pool and has the given
// backup repository section.
func startSMBOnBtrfs(t *testing.T, repository string) *smbCluster {
	t.Helper()
	c := newCluster(t)
	for _, program := range []string{"smbd", "mkfs.btrfs"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install samba libnss-wrapper btrfs-progs", program)
		}
	}
	s, err := c.Prepare()
	c.mustSucceed(err)
	text, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	more := fmt.Sprintf("%s[smb]\nport = %d\n\n[[pool]]", repository, freePort(t))
	c.mustSucceed(os.WriteFile(s.File, []byte(strings.NewReplacer("[[pool]]", more, `"dir"`, `"btrfs"`).Replace(string(text))), 0o600))
	mountBtrfs(t, s.PoolDir())
	c.mustSucceed(c.Start(t.Context(), 1))
	t.Cleanup(func() { // Stop gracefully, because a killed server leaves its mounts behind.
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		c.mustSucceed(s.Stop(ctx))
	})
	return &smbCluster{c}
}

// TestRestoreInNewCluster restores a full SMB share without options. The share keeps its size, and
// a private file belongs to the user with the same name in the new cluster.
func TestRestoreInNewCluster(t *testing.T) {
	t.Parallel()
	repository, ctx := newRepository(t), t.Context()
	lost := startSMBOnBtrfs(t, repository)
	var share cairnv1.Share
	lost.mustRun(&share, "share", "create", "docs", "--size", "10MiB", "--proto", "smb")
	at, ann := cairn.ExportLocation{URL: share.GetLocations()[0].GetUrl()}, lost.clientFor(lost.grantUserAccess("docs", "default", "ann", "rw"))
	lost.mustSucceed(errors.Join(ann.Write(ctx, at, "private", []byte("hello")), ann.RestrictToOwner(ctx, at, "private")))
	large := make([]byte, 20<<20)
	_, _ = rand.Read(large) // rand.Read never fails.
	if ann.Write(ctx, at, "large", large) == nil {
		t.Fatal("writes never filled the share")
	}
	large, err := ann.Read(ctx, at, "large")
	lost.mustSucceed(err)
	lost.mustRun(nil, "backup", "create", "docs", "--to", "vault")

	fresh := startSMBOnBtrfs(t, repository)
	fresh.mustRun(&share, "backup", "restore", "vault", "docs")
	if share.GetSize() != 10<<20 {
		t.Errorf("restored share has size %d, want the original size", share.GetSize())
	}
	at.URL, ann = share.GetLocations()[0].GetUrl(), fresh.clientFor(fresh.grantUserAccess("docs", "default", "ann", "rw"))
	for name, want := range map[string][]byte{"private": []byte("hello"), "large": large} {
		if got, err := ann.Read(ctx, at, name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes of %d, %v", name, len(got), len(want), err)
		}
	}
	_, err = fresh.clientFor(fresh.grantUserAccess("docs", "default", "bob", "rw")).Read(ctx, at, "private")
	fresh.expectAccessDenied("another user reads the private file", err)
}

// TestRejectImpossibleSchedules checks that the cluster immediately rejects a schedule that can
// never work. Only the follower has the backup repository.
func TestRejectImpossibleSchedules(t *testing.T) {
	t.Parallel()
	c, repository := newCluster(t), newRepository(t)
	for _, more := range []string{"", repository} {
		s, err := c.Prepare()
		c.mustSucceed(err)
		text, err := os.ReadFile(s.File)
		c.mustSucceed(err)
		c.mustSucceed(os.WriteFile(s.File, append(text, more...), 0o600))
	}
	c.mustSucceed(c.Start(t.Context(), 2))
	c.mustRun(nil, "share", "create", "near", "--size", "16MiB", "--zone", c.Servers()[0].Zone())
	c.mustRun(nil, "share", "create", "docs", "--size", "16MiB", "--zone", c.Servers()[1].Zone())
	c.mustRun(nil, "group", "create", "shop", "--member", "share/docs")
	c.mustRun(nil, "backup", "schedule", "docs", "1d", "--keep", "7x1d,12x1mo", "--to", "vault", "--dry-run")
	c.mustRun(nil, "schedule", "set", "near", "1d", "--keep", "7")
	for _, bad := range []struct {
		line string
		code int
		want string
	}{
		{"backup schedule docs 1d --keep 7 --to valut", exitPrecondition, "node n2; it has vault"},
		{"backup schedule near 1d --keep 7 --to vault", exitPrecondition, "node n1; it has none"},
		{"backup create docs --to valut", exitPrecondition, "valut"},
		{"backup restore valut docs --as again", exitPrecondition, "valut"},
		{"backup schedule docs 1d --keep 7x1d,12x1m --to vault", exitUsage, "12x1mo"},
		{"schedule set docs 1d --keep 7x1d,4x1w,12x1m", exitUsage, "12x1mo"},
		{"schedule set group/shop 1d --keep 12x1m", exitUsage, "12x1mo"},
		{"schedule set type/default 1w --keep 7x1d", exitUsage, "shorter"},
		{"snapshot prune near --keep 12x1m --yes", exitUsage, "12x1mo"},
		{"snapshot prune docs --keep 7x1d,12x1m --yes", exitUsage, "12x1mo"},
	} {
		c.runCLI(strings.Fields(bad.line)...).expectFailure(t, bad.code, bad.want)
	}
}

// TestDocumentedStateBackup runs the backup commands of the disaster recovery page twice, with its
// absolute paths moved below an otherwise empty directory.
func TestDocumentedStateBackup(t *testing.T) {
	t.Parallel()
	c, root := startCluster(t, 1), t.TempDir()
	page, err := os.ReadFile("../docs/operations/disaster.md")
	c.mustSucceed(err)
	_, script, _ := strings.Cut(string(page), "<!-- install: backup -->\n```sh\n")
	script, _, _ = strings.Cut(script, "```")
	script = strings.NewReplacer(" /etc/", " "+root+"/etc/", " /mnt/", " "+root+"/mnt/").Replace(script)
	c.mustSucceed(errors.Join(os.MkdirAll(root+"/etc/cairn", 0o755), os.Mkdir(root+"/mnt", 0o755), os.Symlink(c.Servers()[0].File, root+"/etc/cairn/cairn.toml")))
	var passphrases []string
	for range 2 {
		if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
		passphrase, err := os.ReadFile(root + "/etc/cairn/passphrase")
		c.mustSucceed(err)
		passphrases = append(passphrases, string(passphrase))
		files, err := filepath.Glob(root + "/mnt/backup/*.cairn")
		if c.mustSucceed(err); len(files) != 1 {
			t.Fatalf("backups: %q", files)
		}
		c.mustSucceed(os.Remove(files[0])) // Remove the backup, because the next one may get the same file name.
	}
	if passphrases[0] != passphrases[1] {
		t.Error("the second run replaced the passphrase of earlier backups")
	}
}
