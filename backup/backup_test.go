package backup

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// newRepository copies an empty restic repository to a temporary directory. Its key uses scrypt
// with N=2, because the default key derivation costs half a second of CPU on every restic call.
func newRepository(t *testing.T) *Repository {
	t.Helper()
	if _, err := tool.Find("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	dir := t.TempDir()
	r := &Repository{
		Name: "offsite", Node: "n1", Location: filepath.Join(dir, "repository"), PasswordFile: filepath.Join(dir, "password"), Cache: filepath.Join(dir, "cache"),
	}
	must(t, os.WriteFile(r.PasswordFile, []byte("secret\n"), 0o600))
	must(t, os.CopyFS(r.Location, os.DirFS("testdata/repository")))
	return r
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newTestBackupMetadata(day int) Backup {
	return Backup{At: noonOnDay(day), Planned: day == 22, Of: cairn.Share{
		ID: "s-1", Name: "docs", Project: "team-a", Format: cairn.FormatFiles, Protocol: cairn.ProtocolNFS, Type: "gold", Size: 1 << 30,
	}}
}

func noonOnDay(day int) time.Time { return time.Date(2026, 12, day, 12, 0, 0, 0, time.UTC) }

// fingerprintTree returns a summary of everything that a restore must preserve in dir, including
// the owner of the file "plain".
func fingerprintTree(t *testing.T, dir string) string {
	t.Helper()
	text, err := drivertest.Tree{}.Fingerprint(dir)
	must(t, err)
	var st unix.Stat_t
	must(t, unix.Stat(filepath.Join(dir, "plain"), &st))
	return text + string(rune('0'+st.Uid%10))
}

// This test backs up a directory with every kind of entry on two days, and restores both backups.
// The second backup must store only the changes.
func TestFileBackupAndRestore(t *testing.T) {
	r, ctx, scratch := newRepository(t), t.Context(), t.TempDir()
	first, later := filepath.Join(scratch, "snapshot-1"), filepath.Join(scratch, "snapshot-2")
	must(t, os.Mkdir(first, 0o755))
	must(t, drivertest.Tree{}.Fill(first, "seed"))
	large := make([]byte, 4<<20)
	_, _ = rand.Read(large) // rand.Read never fails.
	must(t, os.WriteFile(filepath.Join(first, "large"), large, 0o600))
	if os.Geteuid() == 0 {
		must(t, os.Chown(filepath.Join(first, "plain"), 1234, 4321))
	}
	acl := "\x02\x00\x00\x00\x01\x00\x07\x00\xff\xff\xff\xff\x02\x00\x07\x00\xd2\x04\x00\x00\x04\x00\x05\x00\xff\xff\xff\xff\x10\x00\x07\x00\xff\xff\xff\xff\x20\x00\x05\x00\xff\xff\xff\xff"
	for _, dir := range []string{first, filepath.Join(first, "sub")} { // The ACL lets user 1234 write.
		if err := unix.Setxattr(dir, "system.posix_acl_default", []byte(acl), 0); err != nil && !errors.Is(err, unix.ENOTSUP) {
			t.Fatal(err)
		}
	}
	must(t, os.Chmod(first, 0o775|os.ModeSetgid))
	must(t, os.Chtimes(first, noonOnDay(1), noonOnDay(1)))
	monday := fingerprintTree(t, first)
	one, err := r.SaveFiles(ctx, newTestBackupMetadata(21), first)
	must(t, err)
	// Rename the directory, because real snapshots are each mounted at a different path.
	must(t, os.Rename(first, later))
	must(t, os.WriteFile(filepath.Join(later, "plain"), []byte("changed"), 0o600))
	tuesday := fingerprintTree(t, later)
	two, err := r.SaveFiles(ctx, newTestBackupMetadata(22), later)
	must(t, err)
	if one.Stored < 4<<20 || two.Stored > 1<<20 || two.Bytes != one.Bytes+int64(len("changed")-len("seed")) {
		t.Errorf("stored %d of %d bytes, then %d of %d", one.Stored, one.Bytes, two.Stored, two.Bytes)
	}
	all, err := r.List(ctx)
	must(t, err)
	for i, want := range []Backup{one, two} {
		want.Files, want.Bytes, want.Stored = 0, 0, 0
		if len(all) != 2 || !reflect.DeepEqual(all[i], want) {
			t.Fatalf("list %+v, want %+v at %d", all, want, i)
		}
	}
	for _, c := range []struct{ id, want string }{{one.ID, monday}, {two.ID, tuesday}} {
		dir := filepath.Join(scratch, c.id)
		must(t, os.Mkdir(dir, 0o700))
		must(t, r.RestoreFiles(ctx, c.id, dir))
		if got := fingerprintTree(t, dir); got != c.want {
			t.Errorf("restored:\n%s\nwant:\n%s", got, c.want)
		}
		if err := r.RestoreFiles(ctx, c.id, dir); !errors.Is(err, cairn.ErrExists) {
			t.Errorf("restore into a non-empty directory: %v", err)
		}
		if found, err := version.Restic().Read(ctx, tool.NewMachine()); err == nil && version.AtLeast(found, "0.15") && allocatedBytes(t, filepath.Join(dir, "hole")) > 200<<10 {
			t.Error("the restore filled the holes of a sparse file")
		}
	}
	must(t, r.Delete(ctx, one.ID))
	if err := r.Delete(ctx, one.ID); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("second deletion: %v", err)
	}
	must(t, os.Mkdir(first, 0o700))
	must(t, r.RestoreFiles(ctx, two.ID, first))
	if fingerprintTree(t, first) != tuesday {
		t.Error("a backup is damaged after another one was deleted")
	}
}

func allocatedBytes(t *testing.T, file string) int64 {
	t.Helper()
	var st unix.Stat_t
	must(t, unix.Stat(file, &st))
	return st.Blocks * 512
}

// A share without files can be backed up and restored.
func TestEmptyShareBackupAndRestore(t *testing.T) {
	r, from, to := newRepository(t), t.TempDir(), t.TempDir()
	must(t, os.Chmod(from, 0o777|os.ModeSticky))
	b, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), from)
	must(t, err)
	must(t, r.RestoreFiles(t.Context(), b.ID, to))
	entries, err := os.ReadDir(to)
	info, failed := os.Stat(to)
	if must(t, errors.Join(err, failed)); len(entries) > 0 || info.Mode().Perm() != 0o777 || info.Mode()&os.ModeSticky == 0 {
		t.Errorf("%v, mode %v", entries, info.Mode())
	}
}

// This test backs up and restores a volume. A device that is shorter than the volume must not
// produce a backup, even temporarily.
func TestVolumeBackupAndRestore(t *testing.T) {
	r, ctx, dir := newRepository(t), t.Context(), t.TempDir()
	of := cairn.Share{ID: "v-1", Name: "db", Project: "default", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "volume", Size: 8 << 20}
	from, to := filepath.Join(dir, "from"), filepath.Join(dir, "to")
	content := make([]byte, of.Size)
	_, _ = rand.Read(content[3<<20 : 4<<20]) // rand.Read never fails.
	must(t, os.WriteFile(from, append(content, "what LVM has rounded up"...), 0o600))
	b, err := r.SaveVolume(ctx, Backup{Of: of, At: noonOnDay(21)}, from)
	must(t, err)
	must(t, os.WriteFile(to, nil, 0o600))
	must(t, os.Truncate(to, of.Size))
	must(t, r.RestoreVolume(ctx, b.ID, to, of.Size))
	got, err := os.ReadFile(to)
	if must(t, err); !bytes.Equal(got, content) || allocatedBytes(t, to) > 2<<20 {
		t.Errorf("restored %d bytes, equal = %t, %d bytes allocated", len(got), bytes.Equal(got, content), allocatedBytes(t, to))
	}
	if err := r.RestoreVolume(ctx, b.ID, to, of.Size-1); !errors.Is(err, cairn.ErrDataLoss) {
		t.Errorf("restore to a smaller device: %v", err)
	}
	of.Size++
	must(t, os.Truncate(from, of.Size-1))
	if _, err := r.SaveVolume(ctx, Backup{Of: of, At: noonOnDay(22)}, from); !errors.Is(err, errRead) {
		t.Errorf("backup of a truncated device: %v", err)
	}
	if all, err := r.List(ctx); err != nil || len(all) != 1 {
		t.Errorf("List() = %v, %v; want only the complete backup", all, err)
	}
}

// Restic would skip an unreadable file and save the rest. Such a backup must never be listed, and
// restic must be stopped before it has read everything.
func TestUnreadableFileAbortsBackup(t *testing.T) {
	r, dir, bin := newRepository(t), t.TempDir(), t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "closed"), []byte("x"), 0))
	large, err := os.Create(filepath.Join(dir, "large"))
	must(t, err)
	_, err = io.CopyN(large, rand.Reader, 256<<20)
	must(t, errors.Join(err, large.Close()))
	if os.Geteuid() == 0 { // Root can read everything unless its capabilities are dropped.
		real, err := tool.Find("restic")
		must(t, err)
		weak := "#!/bin/sh\nexec setpriv --bounding-set -dac_override,-dac_read_search " + real + ` "$@"` + "\n"
		must(t, os.WriteFile(filepath.Join(bin, "restic"), []byte(weak), 0o700))
		t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	}
	_, err = r.SaveFiles(t.Context(), newTestBackupMetadata(21), dir)
	if !errors.Is(err, cairn.ErrCorrupt) || !strings.Contains(err.Error(), "closed") || strings.Contains(err.Error(), "\n") {
		t.Errorf("with a file that cannot be read: %v", err)
	}
	if all, err := r.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("List() = %v, %v; want no backups", all, err)
	}
	if stored := directorySize(t, r.Location); stored > 200<<20 {
		t.Errorf("restic was not stopped early, and stored %d bytes", stored)
	}
}

func directorySize(t *testing.T, dir string) (all int64) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(_ string, entry os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		all += info.Size()
		return err
	}))
	return all
}

// Every configuration error must be one line that says what to do, and must not contain the
// password.
func TestConfigurationErrorsAreActionable(t *testing.T) {
	whole := newRepository(t)
	for name, c := range map[string]struct {
		misconfigure func(t *testing.T, r *Repository)
		is           error
		want         string
	}{
		"no repository": {func(_ *testing.T, r *Repository) { r.Location += "-2" }, cairn.ErrPrecondition, "create it with `restic --repo '"},
		"another password": {func(t *testing.T, r *Repository) {
			r.PasswordFile = filepath.Join(t.TempDir(), "other")
			must(t, os.WriteFile(r.PasswordFile, []byte("hunter2"), 0o600))
		}, cairn.ErrPrecondition,
			"correct that file"},
		"no password": {func(_ *testing.T, r *Repository) { r.PasswordFile += "-2" }, cairn.ErrPrecondition, "password-2: no such file"},
		"no restic":   {func(t *testing.T, _ *Repository) { t.Setenv("PATH", t.TempDir()) }, cairn.ErrPrecondition, "install the package restic"},
	} {
		t.Run(name, func(t *testing.T) {
			r := *whole
			c.misconfigure(t, &r)
			_, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), t.TempDir())
			if !errors.Is(err, c.is) || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "hunter2") || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

// Deletion must fail while a backup is running, and succeed afterwards even if that restic process
// was killed.
func TestDeleteFailsWhileBackupRuns(t *testing.T) {
	r := newRepository(t)
	b, err := r.SaveFiles(t.Context(), newTestBackupMetadata(21), t.TempDir())
	must(t, err)
	kill := holdLock(t, r)
	if err := r.Delete(t.Context(), b.ID); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("deletion during a backup: %v", err)
	}
	kill()
	must(t, r.Delete(t.Context(), b.ID))
}

// This test covers the output of restic versions that may not be installed, and failures that are
// hard to provoke.
func TestResticOutputMapsToErrors(t *testing.T) {
	for _, c := range []struct {
		code     int
		stderr   string
		is       error
		contains string
	}{
		{1, "Fatal: unable to open config file: Lstat: file does not exist\nIs there a repository at the following location?\nsftp:h:/r\n", cairn.ErrPrecondition, "does not exist at"},
		{1, "Fatal: unable to open config file: Stat: Access Denied.\nIs there a repository at the following location?\ns3:h/r\n", cairn.ErrPrecondition, "config file: Stat: Access Denied."},
		{10, `{"message_type":"exit_error","code":10,"message":"Fatal: repository does not exist: unable to open config file"}`, cairn.ErrPrecondition, "does not exist at"},
		{11, `{"message_type":"exit_error","code":11,"message":"unable to create lock in backend: repository is already locked"}`, cairn.ErrBusy, "try again later"},
		{12, `{"message_type":"exit_error","code":12,"message":"Fatal: wrong password or no key found"}`, cairn.ErrPrecondition, "its password differs"},
		{1, "Fatal: unable to save snapshot: write /r/data/tmp-1: no space left on device\n", cairn.ErrNoSpace, "delete old backups"},
		{3, `{"message_type":"error","error":{"message":"read: input/output error"},"during":"archival","item":"/bad"}` + "\nWarning: at least one source file could not be read\n",
			cairn.ErrCorrupt, "/bad: read: input/output error"},
		{1, "ignoring error for /x: UtimesNano: permission denied\nFatal: There were 1 errors\n", cairn.ErrPrecondition, "for /x: UtimesNano: permission denied"},
	} {
		r := &Repository{Name: "offsite", Node: "n1", Location: "/r", PasswordFile: "/p"}
		err := r.translateResticError(tool.NewExitError(tool.Cmd{Name: "restic"}, c.code, nil, []byte(c.stderr)))
		if !errors.Is(err, c.is) || !strings.Contains(err.Error(), c.contains) {
			t.Errorf("exit %d, %s: %v", c.code, c.stderr, err)
		}
	}
}

func TestWalkersVisitEachFileOnce(t *testing.T) {
	dir := t.TempDir()
	for count := range 2*walkers + 1 {
		name := filepath.Join(dir, strings.Repeat("d", count+1))
		must(t, errors.Join(os.Mkdir(name, 0o700), os.WriteFile(name+"/file", []byte(name), 0o600), os.Symlink("\xff", name+"/link")))
		must(t, unix.Setxattr(name+"/file", "user.a", []byte("b"), 0))
		want := treeSummary{space: fileBlock}
		must(t, walkTree(t.Context(), dir, want.add))
		if got, err := summarizeTree(t.Context(), dir, false, partialWalk{}); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%d directories: got %+v, %v; want %+v", count+1, got, err, want)
		}
	}
}
