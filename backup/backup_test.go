package backup

import (
	"bytes"
	"context"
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

// newRepository makes a repository in a directory. It is an empty one that restic has made, with a key that is derived from the password in no time (scrypt with
// N=2): restic wants half a second of a processor for that, each time it is called.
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

func docs(day int) Backup {
	return Backup{At: noon(day), Planned: day == 22, Of: cairn.Share{
		ID: "s-1", Name: "docs", Project: "team-a", Format: cairn.FormatFiles, Protocol: cairn.ProtocolNFS, Type: "gold", Size: 1 << 30,
	}}
}

func noon(day int) time.Time { return time.Date(2026, 12, day, 12, 0, 0, 0, time.UTC) }

// fingerprint is everything that a copy must keep of a directory, with the owner of its top.
func fingerprint(t *testing.T, dir string) string {
	t.Helper()
	text, err := drivertest.Tree{}.Fingerprint(dir)
	must(t, err)
	var st unix.Stat_t
	must(t, unix.Stat(filepath.Join(dir, "plain"), &st))
	return text + string(rune('0'+st.Uid%10))
}

// TestFiles takes a directory with every kind of entry there and back, as it was on two days. The second day costs only what is new.
func TestFiles(t *testing.T) {
	r, ctx, scratch := newRepository(t), t.Context(), t.TempDir()
	first, later := filepath.Join(scratch, "snapshot-1"), filepath.Join(scratch, "snapshot-2")
	must(t, os.Mkdir(first, 0o755))
	must(t, drivertest.Tree{}.Fill(first, "seed"))
	large := make([]byte, 4<<20)
	_, _ = rand.Read(large) // never fails
	must(t, os.WriteFile(filepath.Join(first, "large"), large, 0o600))
	if os.Geteuid() == 0 {
		must(t, os.Chown(filepath.Join(first, "plain"), 1234, 4321))
	}
	acl := "\x02\x00\x00\x00\x01\x00\x07\x00\xff\xff\xff\xff\x02\x00\x07\x00\xd2\x04\x00\x00\x04\x00\x05\x00\xff\xff\xff\xff\x10\x00\x07\x00\xff\xff\xff\xff\x20\x00\x05\x00\xff\xff\xff\xff"
	for _, dir := range []string{first, filepath.Join(first, "sub")} { // user 1234 may write
		if err := unix.Setxattr(dir, "system.posix_acl_default", []byte(acl), 0); err != nil && !errors.Is(err, unix.ENOTSUP) {
			t.Fatal(err)
		}
	}
	must(t, os.Chmod(first, 0o775|os.ModeSetgid))
	must(t, os.Chtimes(first, noon(1), noon(1)))
	monday := fingerprint(t, first)
	one, err := r.SaveFiles(ctx, docs(21), first)
	must(t, err)
	must(t, os.Rename(first, later)) // as each snapshot has another path
	must(t, os.WriteFile(filepath.Join(later, "plain"), []byte("changed"), 0o600))
	tuesday := fingerprint(t, later)
	two, err := r.SaveFiles(ctx, docs(22), later)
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
		if got := fingerprint(t, dir); got != c.want {
			t.Errorf("restored:\n%s\nwant:\n%s", got, c.want)
		}
		if err := r.RestoreFiles(ctx, c.id, dir); !errors.Is(err, cairn.ErrExists) {
			t.Errorf("over what is there: %v", err)
		}
		if found, err := version.Restic().Read(ctx, tool.NewMachine()); err == nil && version.AtLeast(found, "0.15") && used(t, filepath.Join(dir, "hole")) > 200<<10 {
			t.Error("holes are filled")
		}
	}
	must(t, r.Delete(ctx, one.ID))
	if err := r.Delete(ctx, one.ID); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("deleted twice: %v", err)
	}
	must(t, os.Mkdir(first, 0o700))
	must(t, r.RestoreFiles(ctx, two.ID, first))
	if fingerprint(t, first) != tuesday {
		t.Error("after another one was deleted a backup is not whole")
	}
}

func used(t *testing.T, file string) int64 {
	t.Helper()
	var st unix.Stat_t
	must(t, unix.Stat(file, &st))
	return st.Blocks * 512
}

// TestEmpty: a share that has no files yet has backups, too.
func TestEmpty(t *testing.T) {
	r, from, to := newRepository(t), t.TempDir(), t.TempDir()
	must(t, os.Chmod(from, 0o777|os.ModeSticky))
	b, err := r.SaveFiles(t.Context(), docs(21), from)
	must(t, err)
	must(t, r.RestoreFiles(t.Context(), b.ID, to))
	entries, err := os.ReadDir(to)
	info, failed := os.Stat(to)
	if must(t, errors.Join(err, failed)); len(entries) > 0 || info.Mode().Perm() != 0o777 || info.Mode()&os.ModeSticky == 0 {
		t.Errorf("%v, mode %v", entries, info.Mode())
	}
}

// TestVolume takes a disk there and back. One that ends too early gives no backup, not even for a moment.
func TestVolume(t *testing.T) {
	r, ctx, dir := newRepository(t), t.Context(), t.TempDir()
	of := cairn.Share{ID: "v-1", Name: "db", Project: "default", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "volume", Size: 8 << 20}
	from, to := filepath.Join(dir, "from"), filepath.Join(dir, "to")
	content := make([]byte, of.Size)
	_, _ = rand.Read(content[3<<20 : 4<<20]) // never fails
	must(t, os.WriteFile(from, append(content, "what LVM has rounded up"...), 0o600))
	b, err := r.SaveVolume(ctx, Backup{Of: of, At: noon(21)}, from)
	must(t, err)
	must(t, os.WriteFile(to, nil, 0o600))
	must(t, os.Truncate(to, of.Size))
	must(t, r.RestoreVolume(ctx, b.ID, to, of.Size))
	got, err := os.ReadFile(to)
	if must(t, err); !bytes.Equal(got, content) || used(t, to) > 2<<20 {
		t.Errorf("restored %d bytes that are the same: %t, on %d bytes of disk", len(got), bytes.Equal(got, content), used(t, to))
	}
	if err := r.RestoreVolume(ctx, b.ID, to, of.Size-1); !errors.Is(err, cairn.ErrDataLoss) {
		t.Errorf("to a smaller disk: %v", err)
	}
	of.Size++
	must(t, os.Truncate(from, of.Size-1))
	if _, err := r.SaveVolume(ctx, Backup{Of: of, At: noon(22)}, from); !errors.Is(err, errRead) {
		t.Errorf("of a disk that ends too early: %v", err)
	}
	if all, err := r.List(ctx); err != nil || len(all) != 1 {
		t.Errorf("%v, %v; want the whole one", all, err)
	}
}

// TestUnreadable: restic would go on without a file that it cannot read, and save the rest. That is never listed, nor does the disk have to be read to its end.
func TestUnreadable(t *testing.T) {
	r, dir, bin := newRepository(t), t.TempDir(), t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "closed"), []byte("x"), 0))
	large, err := os.Create(filepath.Join(dir, "large"))
	must(t, err)
	_, err = io.CopyN(large, rand.Reader, 256<<20)
	must(t, errors.Join(err, large.Close()))
	if os.Geteuid() == 0 { // who may read everything, unless that is taken away
		real, err := tool.Find("restic")
		must(t, err)
		weak := "#!/bin/sh\nexec setpriv --bounding-set -dac_override,-dac_read_search " + real + ` "$@"` + "\n"
		must(t, os.WriteFile(filepath.Join(bin, "restic"), []byte(weak), 0o700))
		t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	}
	_, err = r.SaveFiles(t.Context(), docs(21), dir)
	if !errors.Is(err, cairn.ErrCorrupt) || !strings.Contains(err.Error(), "closed") || strings.Contains(err.Error(), "\n") {
		t.Errorf("with a file that cannot be read: %v", err)
	}
	if all, err := r.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("listed: %v, %v", all, err)
	}
	if stored := size(t, r.Location); stored > 200<<20 {
		t.Errorf("restic went on, and has stored %d bytes", stored)
	}
}

func size(t *testing.T, dir string) (all int64) {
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

// TestRefusals: whatever is wrong is one line that says what to do, and never the password.
func TestRefusals(t *testing.T) {
	whole := newRepository(t)
	for name, c := range map[string]struct {
		spoil func(t *testing.T, r *Repository)
		is    error
		want  string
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
			c.spoil(t, &r)
			_, err := r.SaveFiles(t.Context(), docs(21), t.TempDir())
			if !errors.Is(err, c.is) || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "hunter2") || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

// TestLocked: nothing is deleted while a backup is being made, and afterwards it can be, also if that restic was killed.
func TestLocked(t *testing.T) {
	r := newRepository(t)
	b, err := r.SaveFiles(t.Context(), docs(21), t.TempDir())
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	reader, writer := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		_, err := r.run(ctx, restic{args: []string{"backup", "--stdin"}, stdin: reader})
		ended <- err
	}()
	for range 64 { // restic reads when it has its lock
		_, err := writer.Write(make([]byte, 1<<20))
		must(t, err)
	}
	if err := r.Delete(t.Context(), b.ID); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("while a backup is made: %v", err)
	}
	cancel()
	if <-ended == nil {
		t.Error("a restic that was killed has succeeded")
	}
	must(t, writer.Close())
	must(t, r.Delete(t.Context(), b.ID))
}

// TestLastWords has what versions of restic say that this machine does not have, and what is hard to bring about.
func TestLastWords(t *testing.T) {
	for _, c := range []struct {
		code     int
		said     string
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
		err := r.explain(tool.NewExitError(tool.Cmd{Name: "restic"}, c.code, nil, []byte(c.said)))
		if !errors.Is(err, c.is) || !strings.Contains(err.Error(), c.contains) {
			t.Errorf("exit %d, %s: %v", c.code, c.said, err)
		}
	}
}
