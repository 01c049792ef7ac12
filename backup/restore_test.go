package backup

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

func resticPreservesLinkTargets(t *testing.T, r *Repository) bool {
	t.Helper()
	found, err := r.resticVersion(t.Context())
	must(t, err)
	return version.AtLeast(found, rawLinksVersion)
}

// Link targets must be restored byte for byte with every version of restic. A backup without the
// "links" tag has no record of them, so its restore must warn.
func TestNonUTF8LinkTargetsAreRestored(t *testing.T) {
	r, ctx, from, to := newRepository(t), t.Context(), t.TempDir(), t.TempDir()
	links := map[string]string{"link": "caf\xe9", "d\xe9/l\xe9,": "../\xff\xfe", "valid": "\uFFFD"}
	must(t, os.Mkdir(filepath.Join(from, "d\xe9"), 0o750))
	for name, target := range links {
		must(t, os.Symlink(target, filepath.Join(from, name)))
	}
	must(t, os.Chtimes(filepath.Join(from, "d\xe9"), noonOnDay(1), noonOnDay(1)))
	b, err := r.SaveFiles(ctx, newTestBackupMetadata(21), from)
	must(t, err)
	if warnings, err := r.RestoreTree(ctx, b.ID, to, nil); err != nil || len(warnings) > 0 {
		t.Fatalf("restore: %q, %v", warnings, err)
	}
	for name, want := range links {
		if got, err := os.Readlink(filepath.Join(to, name)); err != nil || got != want {
			t.Errorf("link %q: %q, %v; want %q", name, got, err, want)
		}
	}
	if info, err := os.Stat(filepath.Join(to, "d\xe9")); err != nil || !info.ModTime().Equal(noonOnDay(1)) || info.Mode().Perm() != 0o750 {
		t.Errorf("directory of a repaired link: %v, %v", info, err)
	}

	must(t, os.Remove(filepath.Join(from, "valid")))
	b.Space, b.links = 0, ""
	b, err = r.runBackup(ctx, b, resticCmd{dir: from, args: []string{"."}})
	must(t, err)
	if warnings, err := r.RestoreTree(ctx, b.ID, t.TempDir(), nil); err != nil || (len(warnings) == 0) != resticPreservesLinkTargets(t, r) {
		t.Errorf("restore of an old backup: %q, %v", warnings, err)
	}
}

func TestOldResticRejectsManyNonUTF8Symlinks(t *testing.T) {
	r, dir := newRepository(t), t.TempDir()
	for i := range 40 {
		target := "\xff"
		for len(target) < 2000 {
			target += rand.Text()
		}
		must(t, os.Symlink(target, filepath.Join(dir, fmt.Sprint(i))))
	}
	_, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), dir)
	if resticPreservesLinkTargets(t, r) {
		must(t, err)
	} else if !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "install restic 0.16") {
		t.Errorf("got %v", err)
	}
}

// The space estimate must count a sparse file's holes only if the installed restic fills them on
// restore, and must count a file with two hard links once.
func TestSpaceEstimateHandlesHolesAndHardLinks(t *testing.T) {
	r, dir := newRepository(t), t.TempDir()
	file := filepath.Join(dir, "sparse")
	must(t, errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, 8<<20), os.Link(file, file+"2")))
	found, err := r.resticVersion(t.Context())
	must(t, err)
	want := int64(8)
	if version.AtLeast(found, sparseRestoreVersion) {
		want = 0
	}
	var b Backup
	if err := r.recordSpaceAndSymlinks(t.Context(), &b, dir, found, nil); err != nil || b.Space>>20 != want {
		t.Errorf("space %d, %v; want %d MiB", b.Space, err, want)
	}
}

func TestRestoreMapsACLs(t *testing.T) {
	r, from, to := newRepository(t), t.TempDir(), t.TempDir()
	must(t, os.Mkdir(filepath.Join(from, "dir"), 0o700))
	must(t, os.WriteFile(filepath.Join(from, "dir/file"), nil, 0o600))
	names := []string{".", "dir", "dir/file"}
	for _, name := range names {
		if err := unix.Setxattr(filepath.Join(from, name), aclAttribute, []byte("old"), 0); err != nil {
			t.Skipf("needs root and extended attributes: %v", err)
		}
	}
	b, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), from)
	must(t, err)
	_, err = r.RestoreTree(t.Context(), b.ID, to, func(acl []byte, _ uint32) []byte { return bytes.ToUpper(acl) })
	must(t, err)
	for _, name := range names {
		acl := make([]byte, 3)
		if _, err := unix.Getxattr(filepath.Join(to, name), aclAttribute, acl); err != nil || string(acl) != "OLD" {
			t.Errorf("%s: %q, %v", name, acl, err)
		}
	}
}

// An error may suggest "restic init" only if the repository certainly does not exist.
func TestUnreadableRepoDoesNotSuggestResticInit(t *testing.T) {
	for name, c := range map[string]struct {
		replace func(config string) error
		want    string
	}{
		"stat fails":     {func(config string) error { return os.Symlink("config", config) }, "too many levels of symbolic links"},
		"config is lost": {func(string) error { return nil }, "do not run restic init"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRepository(t)
			if name == "stat fails" && resticPreservesLinkTargets(t, r) {
				t.Skip("newer versions of restic retry for 15 minutes")
			}
			config := filepath.Join(r.Location, "config")
			must(t, errors.Join(os.Remove(config), c.replace(config)))
			if _, err := r.List(t.Context()); err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "create it") {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

// A damaged backup must be reported as corrupt instead of absent, and the other backups must stay
// usable.
func TestDamagedBackupDoesNotBlockOthers(t *testing.T) {
	r, ctx := newRepository(t), t.Context()
	good, err := r.SaveFiles(ctx, newTestBackupMetadata(21), t.TempDir())
	must(t, err)
	// The file name is the SHA-256 of the content, so restic does not retry the read. Decryption
	// then fails.
	content := bytes.Repeat([]byte("x"), 100)
	id := fmt.Sprintf("%x", sha256.Sum256(content))
	must(t, os.WriteFile(filepath.Join(r.Location, "snapshots", id), content, 0o600))
	if all, warnings, err := r.ListWithWarnings(ctx); err != nil || len(all) != 1 || len(warnings) != 1 {
		t.Errorf("list: %v, %q, %v", all, warnings, err)
	}
	if err := r.RestoreFiles(ctx, id[:shortIDLength], t.TempDir()); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("restore of the damaged backup: %v", err)
	}
	must(t, r.RestoreFiles(ctx, good.ID, t.TempDir()))
}

// Restic exits with 0 and prints an empty list if it cannot list the backups. That must be an
// error.
func TestFailedListingIsAnError(t *testing.T) {
	r := &Repository{Name: "offsite"}
	if _, err := r.checkListingStderr([]byte("could not load snapshots: open /r/snapshots: permission denied\n")); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("got %v", err)
	}
}

// If restic cannot remove a backup, version 0.18 exits with 0 and 0.19 with 3. A wrapper script
// simulates both. The deletion must fail without pruning.
func TestFailedBackupRemovalSkipsPrune(t *testing.T) {
	r := newRepository(t)
	b, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), t.TempDir())
	must(t, err)
	program, err := tool.Find("restic")
	must(t, err)
	for _, code := range []int{0, exitIncomplete} {
		t.Run(fmt.Sprint("exit ", code), func(t *testing.T) {
			bin := t.TempDir()
			wrapper := fmt.Sprintf(`#!/bin/sh
case "$*" in
*prune*) echo "Fatal: pruned" >&2; exit 1;;
*" forget "*) echo "unable to remove snapshot/%s from the repository" >&2; exit %d;;
esac
exec %s "$@"
`, b.ID, code, program)
			must(t, os.WriteFile(filepath.Join(bin, "restic"), []byte(wrapper), 0o700))
			t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
			if err := r.Delete(t.Context(), b.ID); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "was not deleted: unable to remove") {
				t.Errorf("got %v", err)
			}
		})
	}
}
