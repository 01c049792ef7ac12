package resource

import (
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Display is a value, such as a status, that an administrator can reset. A reset is stored in an
// annotation, and changes only what is displayed. It ends when the real state changes.
type Display struct {
	Field string // such as "status"
	Real  string
	// Basis identifies the real state further, such as by the ID of the newest task. A reset must
	// not come back when the resource returns to an earlier status.
	Basis string
}

// Key returns the annotation that stores the reset.
func (d Display) Key() string { return "openstack/reset/" + d.Field }

func (d Display) prefix() string { return d.Real + " " + d.Basis + " " }

// Value returns what clients see, given the annotations of the resource.
func (d Display) Value(annotations map[string]string) string {
	if text, ok := annotations[d.Key()]; ok {
		if value, ok := strings.CutPrefix(text, d.prefix()); ok {
			return value
		}
	}
	return d.Real
}

// Reset makes the resource with this ID display the value.
func (d Display) Reset(r *rest.Request, id, value string) error {
	request := &pb.AnnotateRequest{Id: id, Set: map[string]string{d.Key(): d.prefix() + value}}
	if value == d.Real {
		request.Set, request.Remove = nil, []string{d.Key()}
	}
	_, err := r.Annotations.Annotate(r.Context(), request)
	return err
}

// takeoverGrace is how long the primary of a synchronous share or volume may fail to start.
const takeoverGrace = time.Minute

// isFaultTransient reports whether the share's fault is likely to end by itself. A primary reports
// one if an election or a slow mirror delays its start for a few seconds.
func isFaultTransient(s *pb.Share) bool {
	switch cairn.FaultCode(s.GetFault().GetCode()) {
	case cairn.FaultNodeDown:
		return true
	case cairn.FaultTimeout, cairn.FaultUnknown:
		at, err := time.Parse(time.RFC3339, s.GetFault().GetAt())
		return err == nil && time.Since(at) < takeoverGrace && s.GetMinCopies() > 0 && s.GetTask().GetState() != string(cairn.TaskFailed)
	}
	return false
}

// ManilaStatus returns the status of a share or volume in Manila's terms. It ignores a transient
// fault: Cairn continues after it, but OpenStack's clients treat an error as final.
func ManilaStatus(s *pb.Share) string {
	if !isFaultTransient(s) || s.GetDeletedAt() != "" {
		return s.GetManilaStatus()
	}
	healthy := &cairn.Share{Status: cairn.Status(s.GetStatus()), Source: cairn.SnapshotID(s.GetSourceSnapshot())}
	if healthy.Status == cairn.StatusRestoring || healthy.Status == cairn.StatusImporting {
		return s.GetStatus()
	}
	return cairn.ManilaStatus(healthy, &cairn.Task{Kind: cairn.TaskKind(s.GetTask().GetKind()), State: cairn.TaskState(s.GetTask().GetState())})
}

// ResetStatus serves the action reset_status of the resource with this ID.
func ResetStatus(r *rest.Request, id string, status Display, allowed ...string) error {
	var body struct {
		Status string `json:"status"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	if !slices.Contains(allowed, strings.ToLower(body.Status)) {
		return rest.BadRequest("status %.40q: want one of %s", body.Status, strings.Join(allowed, ", "))
	}
	return status.Reset(r, id, strings.ToLower(body.Status))
}
