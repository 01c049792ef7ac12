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

// checkVisibility injects one more fault, chosen by the seed, and does not heal it before the
// cluster reports a new condition for it. The planned faults are too short for that.
func (r *run) checkVisibility(ctx context.Context, faults []fault.Fault) error {
	r.visibility = validate.Verdict{Check: "faults are visible"}
	lasting := slices.DeleteFunc(slices.Clone(faults), func(f fault.Fault) bool { return !f.Lasting() })
	if len(lasting) == 0 || r.Earlier != "" { // earlier versions report no health
		return nil
	}
	step := Step{Fault: lasting[newRandom(r.Seed).IntN(len(lasting))], Seed: r.Seed}
	target := r.victim(ctx, Victim{Role: "active"}, nil)
	began := time.Now()
	return r.fault(ctx, step, target, func(ctx context.Context) {
		r.visibility.Looked++
		err := local.Await(ctx, "a health condition", func(ctx context.Context) (bool, error) {
			c, err := r.conditionOf(ctx, target.Name, began)
			if c != nil {
				r.say("%s is %s: %s", c.GetResource(), c.GetHealth(), c.GetMessage())
			}
			return c != nil, err
		})
		if err != nil {
			r.visibility.Violations = append(r.visibility.Violations, validate.Violation{
				Subject: target.Name, Message: fmt.Sprintf("cairn status does not show %s: %v", step.Fault.Name, err),
			})
		}
	})
}

// conditionOf returns a condition that concerns the node and began after the given time, or nil.
func (r *run) conditionOf(ctx context.Context, node string, after time.Time) (*pb.Condition, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	answer, err := r.world.API.Cluster().GetHealth(ctx, &pb.GetHealthRequest{})
	for _, c := range answer.GetConditions() {
		since, _ := time.Parse(time.RFC3339, c.GetSince()) // an unknown start is before any time
		// A node that is down stays down from an earlier fault if this one began before it was back.
		isNew := since.After(after) || c.GetReason() == string(cairn.ReasonNodeDown)
		// The text of a replica's or snapshot's fault is the driver's, which does not know the node.
		isFault := c.GetReason() == string(cairn.ReasonReplicaFault) || c.GetReason() == string(cairn.ReasonSnapshotFault)
		namesNode := strings.Contains(c.GetResource()+" "+c.GetMessage(), node) && c.GetReason() != string(cairn.ReasonStandbyOutOfSync)
		if isNew && (isFault || namesNode) {
			return c, nil
		}
	}
	return nil, err
}
