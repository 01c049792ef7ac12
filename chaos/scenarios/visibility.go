package scenarios

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/validate"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// checkHealthShowsFault injects one more fault, chosen by the seed, and heals it only after the
// cluster reports a new health condition for it. The planned faults are too short for this check.
func (r *run) checkHealthShowsFault(ctx context.Context, faults []fault.Fault) error {
	r.duringFaults = []validate.Verdict{{Check: "faults are visible"}}
	visibility := &r.duringFaults[0]
	lasting := slices.DeleteFunc(slices.Clone(faults), func(f fault.Fault) bool { return !f.IsPersistent() })
	if len(lasting) == 0 || r.Earlier != "" { // Earlier versions do not report health.
		return nil
	}
	step := Step{Fault: lasting[newRandom(r.Seed).IntN(len(lasting))], Seed: r.Seed}
	target := r.selectFaultTarget(ctx, Victim{Role: "active"}, nil)
	began := time.Now()
	return r.injectAndHealFault(ctx, step, target, func(ctx context.Context) {
		visibility.Looked++
		err := local.Await(ctx, "a health condition", func(ctx context.Context) (bool, error) {
			c, err := r.findNewHealthCondition(ctx, target.Name, began)
			if c != nil {
				r.logf("%s is %s: %s", c.GetResource(), c.GetHealth(), c.GetMessage())
			}
			return c != nil, err
		})
		if err != nil {
			visibility.Violations = append(visibility.Violations, validate.Violation{
				Subject: target.Name, Message: fmt.Sprintf("cairn status does not show %s: %v", step.Fault.Name, err),
			})
		}
	})
}

// findNewHealthCondition returns a health condition that concerns the node and started after the
// given time, or nil.
func (r *run) findNewHealthCondition(ctx context.Context, node string, after time.Time) (*pb.Condition, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	resp, err := r.world.API.Cluster().GetHealth(ctx, &pb.GetHealthRequest{})
	for _, c := range resp.GetConditions() {
		// If the condition's start time cannot be parsed, it counts as the zero time.
		since, _ := time.Parse(time.RFC3339, c.GetSince())
		// Accept a node-down condition of any age, because the node may not have recovered from an
		// earlier fault.
		isNew := since.After(after) || c.GetReason() == string(cairn.ReasonNodeDown)
		// Accept any replica or snapshot fault, because their messages come from the driver and do
		// not name the node.
		isFault := c.GetReason() == string(cairn.ReasonReplicaFault) || c.GetReason() == string(cairn.ReasonSnapshotFault)
		namesNode := strings.Contains(c.GetResource()+" "+c.GetMessage(), node) && c.GetReason() != string(cairn.ReasonStandbyOutOfSync)
		if isNew && (isFault || namesNode) {
			return c, nil
		}
	}
	return nil, err
}
