package scenarios

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/chaos/model"
)

// withFailedSnapshots adds a deletion of unknown outcome for each snapshot that an event reports as
// failed. The cluster removes such a snapshot, as in a full pool, after it has accepted the request.
func withFailedSnapshots(h model.History, streams []model.Stream) model.History {
	if len(streams) == 0 {
		return h
	}
	requested := h.Operations
	h.Operations = slices.Clone(requested)
	for _, event := range streams[0].Events {
		if event.Kind != "snapshot.failed" {
			continue
		}
		latest := make(map[string]model.Operation) // by share, because an event has only the snapshot's name
		for _, op := range requested {
			isSame := op.Kind == model.CreateSnapshot && op.Resource == event.Project && strings.HasSuffix(event.Resource, "/"+op.Input.Name)
			if isSame && op.Output.ID != "" && op.Call <= event.At && op.Call > latest[op.Input.ID].Call {
				latest[op.Input.ID] = op
			}
		}
		for _, op := range latest {
			op.Kind, op.Input, op.Output, op.Outcome = model.DeleteSnapshot, model.Input{ID: op.Output.ID}, model.Output{}, model.Unknown
			h.Operations = append(h.Operations, op)
		}
	}
	return h
}
