package fsm

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestSnapshotOnFullPool(t *testing.T) {
	t.Parallel()
	const (
		share = "create-type snaps snapshots; create-share x type=snaps replicas=n1/fast; report r-x present;"
		full  = "; report r-x present p-two:absent:no_space/full"
	)
	for name, test := range map[string]struct {
		script string
		want   cairn.Status
	}{
		"a requested one fails":     {"create-snapshot s-x two request=t" + full, cairn.StatusDeleting},
		"so does that of a primary": {"create-snapshot s-db two request=t; report r-db present p-two:absent:no_space/full", cairn.StatusDeleting},
		"a scheduled one waits":     {"set-schedule share=s-x when=1h keep=2; cut-scheduled s-x two" + full, cairn.StatusCreating},
		"an adoption waits":         {"pools n1 fast:1TiB; manage-snapshot s-x two request=t" + full, cairn.StatusCreating},
	} {
		t.Run(name, func(t *testing.T) {
			v, err := runMirroredScript(t, share+test.script)
			if err != nil {
				t.Fatal(err)
			}
			if got := v.Snapshot("p-two").Status; got != test.want {
				t.Errorf("the snapshot is %s, want %s", got, test.want)
			}
		})
	}
}
