package zfs

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestErrorClassification checks that error texts of zfs map to the right sentinel errors. The
// texts are from OpenZFS 2.1.11, unless a case notes another version.
func TestErrorClassification(t *testing.T) {
	tests := []struct {
		text string
		want error // nil means that the error stays unclassified
	}{
		{"cannot open 'tank/r1': dataset does not exist", errNoDataset},
		{"cannot create 'tank/nope/x': parent does not exist", errNoDataset},
		{"could not find any snapshots to destroy; check snapshot names.", errNoDataset},
		{"bookmark 'tank/r1#nope' does not exist.", errNoDataset},
		{"cat: /proc/spl/kstat/zfs/tank/state: No such file or directory", errNotImported},
		{"cannot open 'tank': no such pool", cairn.ErrUnavailable},
		{"cannot open 'tank': pool is unavailable", cairn.ErrUnavailable},
		{"cannot set property for 'tank/r1': pool I/O is currently suspended", cairn.ErrUnavailable},
		{"The ZFS modules are not loaded.\nTry running '/sbin/modprobe zfs' as root to load them.", cairn.ErrUnavailable},
		// This text is from OpenZFS 2.2.
		{"The ZFS modules cannot be auto-loaded.\nTry running 'modprobe zfs' as root to manually load them.", cairn.ErrUnavailable},
		{"cannot create 'tank/denied': permission denied", cairn.ErrDenied},
		{"Permission denied the ZFS utilities must be run as root.", cairn.ErrDenied},
		{"cannot create 'tank/r1': dataset already exists", cairn.ErrExists},
		{"cannot create snapshot 'tank/r1@s1': dataset already exists", cairn.ErrExists},
		{"cannot destroy 'tank/r1': filesystem has children\nuse '-r' to destroy the following datasets:\ntank/r1@s1", cairn.ErrInUse},
		{"cannot destroy 'tank/r1@s1': snapshot has dependent clones\nuse '-R' to destroy the following datasets:\ntank/r2", cairn.ErrInUse},
		{"cannot destroy snapshot tank/r1@s1: dataset is busy", cairn.ErrInUse},
		{"cannot unmount '/tank/r1': pool or dataset is busy", cairn.ErrInUse},
		{"cannot create bookmark 'tank/r1#s1': bookmark exists", errAlreadyPresent},
		{"cannot mount 'tank/r1': filesystem already mounted", errAlreadyPresent},
		{"cannot hold snapshot 'tank/r1@s1': tag already exists on this dataset", errAlreadyPresent},
		{"cannot release hold from snapshot 'tank/r1@s1': no such tag on this dataset", errNotPresent},
		{"cannot set property for 'tank/r1': size is less than current used or reserved space", cairn.ErrDataLoss},
		{"cannot set property for 'tank/r1': size is greater than available space", cairn.ErrNoSpace},
		{"cannot create 'tank/r9': out of space", cairn.ErrNoSpace},
		{"cannot receive new filesystem stream: out of space", cairn.ErrNoSpace},
		{"cannot receive new filesystem stream: destination tank/r2 space quota exceeded.", cairn.ErrNoSpace},
		{"cannot set property for 'tank/r1': invalid property 'bogus'", cairn.ErrInvalid},
		{"cannot create 'tank/r9': 'compression' must be one of 'on | off | lzjb'", cairn.ErrInvalid},
		{"cannot create 'tank/r9': name is too long", cairn.ErrInvalid},
		{"cannot rollback to 'tank/r1@s1': more recent snapshots or bookmarks exist\nuse '-r' to force deletion of the following snapshots and bookmarks:\ntank/r1@s2", cairn.ErrPrecondition},
		{"cannot receive incremental stream: destination tank/r2 has been modified\nsince most recent snapshot", cairn.ErrPrecondition},
		{"cannot receive incremental stream: most recent snapshot of tank/r2 does not\nmatch incremental source", cairn.ErrPrecondition},
		{"cannot receive new filesystem stream: destination 'tank/r2' exists\nmust specify -F to overwrite it", cairn.ErrExists},
		{"cannot receive: invalid stream (bad magic number)", cairn.ErrInvalid},
		{"cannot resume send: resume token is corrupt (invalid format)", cairn.ErrInvalid},
		{"cannot mount 'tank/enc': encryption key not loaded", cairn.ErrUnavailable},
		{"Key load error: Incorrect key provided for 'tank/enc'.", cairn.ErrUnavailable},
		{"cannot receive new filesystem stream: checksum mismatch or incomplete stream.\nPartially received snapshot is saved.", nil},
		{"cannot receive new filesystem stream: kernel modules must be upgraded to receive this stream.", nil},
		{"internal error: Input/output error", nil},
		{"cannot open 'tank/r1': the moon is full", nil},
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
			for _, other := range append(cairn.Sentinels(), errNoDataset, errAlreadyPresent, errNotPresent) {
				if errors.Is(err, other) && !errors.Is(tt.want, other) {
					t.Errorf("Diagnose() = %v, which must not also match %v", err, other)
				}
			}
		})
	}
}

func TestParseZFSList(t *testing.T) {
	line := func(mountpoint string) string {
		fields := make([]string, len(columns))
		for i := range fields {
			fields[i] = "-"
		}
		fields[0], fields[4], fields[len(fields)-1] = "tank/r 1", "1073741824", mountpoint
		return strings.Join(fields, "\t") + "\n"
	}
	want := row{"name": "tank/r 1", "refquota": "1073741824", "mountpoint": "/tank/r\t1"}
	rows, err := parseZFSList(line("/tank/r\t1") + line("-"))
	if err != nil || len(rows) != 2 || !reflect.DeepEqual(rows[0], want) {
		t.Errorf("parseRows: %v, %v; want %v first", rows, err, want)
	}
	if n := rows[0].intValue("refquota"); n != 1<<30 {
		t.Errorf("refquota: %d", n)
	}
	for _, bad := range []string{"tank/r1\n", "\n", line("/a") + "cut off", "NAME  USED\n"} {
		if rows, err := parseZFSList(bad); err == nil {
			t.Errorf("parseRows(%q): %v; want an error", bad, rows)
		}
	}
}
