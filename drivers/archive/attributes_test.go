package archive_test

import (
	"bytes"
	"errors"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestAttributesArriveOrStreamFails(t *testing.T) {
	const stream = "user.DosStream.notes:$DATA"
	roots := map[string]string{"ramfs": disktest.Mount(t, "-t", "ramfs", "none")}
	for _, fileSystem := range []string{"xfs", "btrfs", "ext4"} {
		roots[fileSystem] = disktest.Mount(t, disktest.Formatted(t, fileSystem))
	}
	for name, test := range map[string]struct {
		from, to, attribute string
		size                int
		user                uintptr
		want                error
	}{
		"empty stream":        {"btrfs", "ext4", stream, 0, 0, nil},
		"ACL":                 {"btrfs", "ext4", "security.NTACL", 400, 0, nil},
		"large stream":        {"btrfs", "xfs", stream, 10_000, 0, nil},
		"too large for ext4":  {"btrfs", "ext4", stream, 10_000, 0, cairn.ErrNotSupported},
		"too large for btrfs": {"xfs", "btrfs", stream, 30_000, 0, cairn.ErrNotSupported},
		"no attributes":       {"btrfs", "ramfs", "security.NTACL", 400, 0, cairn.ErrNotSupported},
		"stream without root": {"btrfs", "ext4", stream, 400, 1000, nil},
		"ACL without root":    {"btrfs", "ext4", "security.NTACL", 400, 1000, cairn.ErrNotSupported},
	} {
		for kind, create := range map[string]func(string) error{
			"file":      func(path string) error { return os.WriteFile(path, nil, 0o644) },
			"directory": func(path string) error { return os.Mkdir(path, 0o755) },
		} {
			t.Run(name+" on "+kind, func(t *testing.T) {
				from, to, value := roots[test.from]+"/"+name+kind, roots[test.to]+"/"+name+kind, bytes.Repeat([]byte{1}, test.size)
				must(t, errors.Join(os.Mkdir(from, 0o755), os.Mkdir(to, 0o755), os.Chown(to, int(test.user), 0),
					create(from+"/report"), unix.Setxattr(from+"/report", test.attribute, value, 0)))
				var wire bytes.Buffer
				must(t, archive.Diff{Tree: mustOpenDir(t, from)}.Write(t.Context(), &wire, archive.Label{Tree: "one"}, archive.Version))
				reader, err := archive.Open(&wire, archive.Label{Tree: "one"})
				must(t, err)
				top := mustOpenDir(t, to)
				err = runAs(test.user, func() error { _, err := reader.Apply(t.Context(), top, tree.DoAlways); return err })
				if !errors.Is(err, test.want) || errors.Is(err, unix.ENOSPC) || err != nil && !strings.Contains(err.Error(), "report") {
					t.Fatalf("got %v, want %v with the file's name", err, test.want)
				}
				got := make([]byte, test.size)
				if _, readErr := unix.Getxattr(to+"/report", test.attribute, got); err == nil && (readErr != nil || !bytes.Equal(got, value)) {
					t.Errorf("the attribute is lost: %v", readErr)
				}
			})
		}
	}
}

// runAs calls f on a thread with another user ID. The thread exits afterwards.
func runAs(user uintptr, f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, 0, user, 0); errno != 0 {
			result <- errno
			return
		}
		result <- f()
	}()
	return <-result
}
