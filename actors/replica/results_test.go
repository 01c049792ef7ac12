package replica

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func TestRestartingPrimaryDoesNotStarveOtherSteps(t *testing.T) {
	for name, c := range map[string]struct {
		failure error
		size    int64
		want    Op
	}{
		"after a success":           {nil, 0, OpExport},
		"after a failure":           {cairn.ErrTimeout, 0, OpDeleteSnapshot},
		"with another size as well": {cairn.ErrTimeout, 1, OpExport},
	} {
		t.Run(name, func(t *testing.T) {
			results, export := newStepResults(), Step{Op: OpExport, Export: drivers.ExportSpec{Primary: new(mirror.Primary)}}
			results.done[export.key()], results.failed[export.key()] = export, c.failure
			export.Export = drivers.ExportSpec{Primary: new(mirror.Primary), Size: c.size}
			if next, _ := results.nextStep([]Step{export, {Op: OpDeleteSnapshot, Snapshot: "old"}}); next.Op != c.want {
				t.Errorf("next step: %s, want %s", next, c.want)
			}
		})
	}
}
