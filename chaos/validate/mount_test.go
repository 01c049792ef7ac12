package validate

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/chaos/model"
)

func TestMirroredShare(t *testing.T) {
	lock := model.FileLock{Client: 1, From: 1, To: 10}
	for name, test := range map[string]struct {
		mounts  model.MountHistory
		mirrors []model.Mirror
		want    []string
	}{
		"no violation": {mounts: model.MountHistory{
			Locks: []model.FileLock{{Client: 2, From: 11, To: 12}, lock}, Reads: []model.FileRead{{Found: "a", Acknowledged: "a"}},
		}},
		"a lost change": {mounts: model.MountHistory{Reads: []model.FileRead{{Found: "a", Acknowledged: "b"}}}, want: []string{"files right"}},
		"an error":      {mounts: model.MountHistory{Errors: []string{"stale file handle"}}, want: []string{"no NFS errors"}},
		"two locks during another one": {
			mounts: model.MountHistory{Locks: []model.FileLock{{Client: 2, From: 2, To: 3}, {Client: 2, From: 4, To: 5}, lock}},
			want:   []string{"one lock holder", "one lock holder"},
		},
		"different replicas": {mirrors: []model.Mirror{{Node: "n1", State: "active", Sum: "a"}, {Node: "n2", State: "in_sync", Sum: "b"}}, want: []string{"images equal"}},
	} {
		t.Run(name, func(t *testing.T) {
			var failed []string
			for _, verdict := range MirroredShare(model.History{Mounts: test.mounts}, model.Final{ShareMirrors: test.mirrors}) {
				failed = append(failed, slices.Repeat([]string{verdict.Check}, len(verdict.Violations))...)
			}
			if !slices.Equal(failed, test.want) {
				t.Errorf("violations of %q, want %q", failed, test.want)
			}
		})
	}
}
