package scenarios

import (
	"testing"

	"github.com/cairn-storage/cairn/chaos/model"
)

func TestOnlyFailedSnapshotsMayVanish(t *testing.T) {
	create := model.Operation{Kind: model.CreateSnapshot, Resource: "p", Call: 5, Input: model.Input{ID: "share", Name: "s"}, Output: model.Output{ID: "snap"}}
	for name, c := range map[string]struct {
		event     model.Event
		mayVanish bool
	}{
		"failed":          {model.Event{Kind: "snapshot.failed", Project: "p", Resource: "snapshot/s", At: 6}, true},
		"created":         {model.Event{Kind: "snapshot.created", Project: "p", Resource: "snapshot/s", At: 6}, false},
		"earlier one":     {model.Event{Kind: "snapshot.failed", Project: "p", Resource: "snapshot/s", At: 4}, false},
		"another name":    {model.Event{Kind: "snapshot.failed", Project: "p", Resource: "snapshot/t", At: 6}, false},
		"another project": {model.Event{Kind: "snapshot.failed", Project: "q", Resource: "snapshot/s", At: 6}, false},
	} {
		t.Run(name, func(t *testing.T) {
			got := withFailedSnapshots(model.History{Operations: []model.Operation{create}}, []model.Stream{{Events: []model.Event{c.event}}}).Operations
			if last := got[len(got)-1]; (last.Kind == model.DeleteSnapshot && last.Input.ID == "snap") != c.mayVanish {
				t.Errorf("the operations are %+v", got)
			}
		})
	}
}
