package webdav

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// TestMoveOntoDirectoryNeverSwapsNames checks that the source name of a MOVE never holds the old
// destination. Otherwise a client that retries the MOVE after a crash would overwrite the new data
// with the old.
func TestMoveOntoDirectoryNeverSwapsNames(t *testing.T) {
	f := newFixture(t)
	f.writeFile("new/file", "new")
	f.writeFile("old/file", "old")
	f.mustExport()
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	f.must(err)
	defer unix.Close(watch)
	_, err = unix.InotifyAddWatch(watch, f.spec.Root, unix.IN_MOVED_FROM|unix.IN_MOVED_TO)
	f.must(err)

	f.expectStatus(204, "MOVE", "/new", "", "Destination: /old")

	f.expectFileContent("old/file", "new")
	f.expectAbsent("new")
	f.expectEmptyStaging()
	if got, want := readRenameEvents(t, watch), []string{"from old", "from new", "to old"}; !slices.Equal(got, want) {
		t.Errorf("renames in the share: %q, want %q", got, want)
	}
}

// readRenameEvents returns the rename events queued on an inotify descriptor, as "from NAME" and
// "to NAME".
func readRenameEvents(t *testing.T, watch int) (all []string) {
	t.Helper()
	buffer := make([]byte, 4096)
	n, err := unix.Read(watch, buffer)
	if err != nil {
		t.Fatal(err)
	}
	for rest := buffer[:n]; len(rest) > 0; {
		mask, size := binary.NativeEndian.Uint32(rest[4:]), binary.NativeEndian.Uint32(rest[12:])
		name := string(bytes.TrimRight(rest[unix.SizeofInotifyEvent:unix.SizeofInotifyEvent+size], "\x00"))
		if mask&unix.IN_MOVED_FROM != 0 {
			all = append(all, "from "+name)
		} else {
			all = append(all, "to "+name)
		}
		rest = rest[unix.SizeofInotifyEvent+size:]
	}
	return all
}
