package btrfs

import (
	"encoding/binary"
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestErrorClassification checks that error texts of btrfs-progs 6.2 map to the right sentinel
// errors.
func TestErrorClassification(t *testing.T) {
	tests := []struct {
		text string
		want error // nil means that the error stays unclassified
	}{
		{"ERROR: Not a Btrfs filesystem: Invalid argument", cairn.ErrUnavailable},
		{"ERROR: not a btrfs filesystem: /srv/pool", cairn.ErrUnavailable},
		{"ERROR: can't list qgroups: quotas not enabled", cairn.ErrPrecondition},
		{"ERROR: unable to limit requested quota group: quota not enabled", cairn.ErrPrecondition},
		{"ERROR: unable to limit requested quota group: Disk quota exceeded", cairn.ErrNoSpace},
		{"ERROR: Could not set subvolume flags: Disk quota exceeded", cairn.ErrNoSpace},
		{"ERROR: cannot create subvolume: No space left on device", cairn.ErrNoSpace},
		{"At subvol s1\nERROR: writing to big failed: No space left on device", cairn.ErrNoSpace},
		{"ERROR: cannot create subvolume: Read-only file system", cairn.ErrUnavailable},
		{"ERROR: Could not destroy subvolume/snapshot: Operation not permitted", cairn.ErrDenied},
		{"ERROR: cannot open /srv/pool/r1: Permission denied", cairn.ErrDenied},
		{"ERROR: Could not destroy subvolume/snapshot: Directory not empty", cairn.ErrInUse},
		{"ERROR: Could not destroy subvolume/snapshot: Device or resource busy", cairn.ErrInUse},
		{"ERROR: unable to destroy quota group: Device or resource busy", cairn.ErrInUse},
		{"ERROR: target path already exists: data", cairn.ErrExists},
		{"ERROR: cannot snapshot '/srv/pool/r1/data': File exists", cairn.ErrExists},
		{"At snapshot s2\nERROR: cannot find parent subvolume", cairn.ErrPrecondition},
		{"ERROR: parent subvol is not reachable from inside the root subvol", cairn.ErrPrecondition},
		{"ERROR: unexpected header", cairn.ErrInvalid},
		{"At subvol s1\nERROR: send ioctl failed with -36: File name too long", cairn.ErrNotSupported},
		{"At subvol s1\nERROR: send ioctl failed with -12: Cannot allocate memory", errPathTooLong},
		{"ERROR: stream requires version 3, newer than supported 2", cairn.ErrUpgrade},
		// A truncated stream can be sent again, so it must not map to a permanent error.
		{"At subvol s1\nERROR: short read from stream: expected 53 read 32", nil},
		{"At subvol s1\nERROR: unexpected EOF in stream", nil},
		{"ERROR: empty stream is not considered valid", nil},
		{"ERROR: crc32 mismatch in command", nil},
		// These errors may concern something other than the subvolume, so they do not prove its
		// absence.
		{"ERROR: Could not statfs: No such file or directory", nil},
		{"ERROR: unable to limit requested quota group: No such file or directory", nil},
		{"ERROR: send ioctl failed with -5: Input/output error", nil},
		{"ERROR: the moon is full", nil},
		{"", nil},
	}
	for _, tt := range tests {
		t.Run(tt.text, func(t *testing.T) {
			_, err := tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "sh", Args: []string{"-c", `printf '%s\n' "$1" >&2; exit 1`, "sh", tt.text}})
			err = messages.Diagnose(err)
			var exit *tool.ExitError
			if !errors.As(err, &exit) {
				t.Errorf("Diagnose: %v; does not wrap the tool's error", err)
			}
			if tt.want != nil && !errors.Is(err, tt.want) {
				t.Errorf("Diagnose: %v; want %v", err, tt.want)
			}
			for _, other := range cairn.Sentinels() {
				if errors.Is(err, other) && !errors.Is(tt.want, other) {
					t.Errorf("Diagnose() = %v, which must not also match %v", err, other)
				}
			}
		})
	}
}

// TestExtentSizeSkipsHolesAndOldExtents checks that only data extents of the given generation or
// later count.
func TestExtentSizeSkipsHolesAndOldExtents(t *testing.T) {
	item := func(kind byte, disk uint64, size int) []byte {
		item := make([]byte, size)
		item[0], item[8], item[20] = 7, 200, kind
		if size == 53 {
			binary.LittleEndian.PutUint64(item[21:], disk)
			item[45] = 100
		}
		return item
	}
	tests := []struct {
		name  string
		item  []byte
		since uint64
		want  int64
	}{
		{"inline extent", item(0, 0, 40), 7, 200},
		{"regular extent", item(1, 4096, 53), 7, 100},
		{"older", item(1, 4096, 53), 8, 0},
		{"hole", item(1, 0, 53), 7, 0},
		{"truncated item", item(1, 4096, 40), 7, 0},
		{"nothing", nil, 0, 0},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := extentSize(tt.item, tt.since); got != tt.want {
				t.Errorf("extentSize: %d; want %d", got, tt.want)
			}
		})
	}
}

// TestEqualsSnapshotOnlyWithoutLaterWrites checks when live data counts as equal to a snapshot.
// Only in these cases may Pool.Changed report 0 changed bytes.
func TestEqualsSnapshotOnlyWithoutLaterWrites(t *testing.T) {
	a, b, c := uuid{1}, uuid{2}, uuid{3}
	tests := []struct {
		name       string
		data, snap subvolume
		want       bool
	}{
		{"snapshot of the data, nothing written", subvolume{UUID: a, Generation: 7}, subvolume{UUID: b, ParentUUID: a, Created: 7}, true},
		{"snapshot of the data, then written", subvolume{UUID: a, Generation: 8}, subvolume{UUID: b, ParentUUID: a, Created: 7}, false},
		{"data copied from the snapshot, nothing written", subvolume{UUID: a, ParentUUID: b, Created: 9, Generation: 9}, subvolume{UUID: b, Created: 7}, true},
		{"data copied from the snapshot, then written", subvolume{UUID: a, ParentUUID: b, Created: 9, Generation: 10}, subvolume{UUID: b, Created: 7}, false},
		{"received later, older data", subvolume{UUID: a, ParentUUID: c, Created: 5, Generation: 5}, subvolume{UUID: b, Created: 7}, false},
		{"neither has a parent", subvolume{UUID: a, Created: 5, Generation: 5}, subvolume{UUID: b, Created: 5, Generation: 5}, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := tt.data.equalsSnapshot(tt.snap); got != tt.want {
				t.Errorf("equalsSnapshot: %t; want %t", got, tt.want)
			}
		})
	}
}
