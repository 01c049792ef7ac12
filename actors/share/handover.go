package share

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// Fitness is what the leader remembers about a share whose node cannot serve it.
type Fitness struct {
	// IsConfirmed is true once the other nodes have had the time to report the same fault.
	IsConfirmed bool
	// Deprecated: The plan computes the backoff from the replicated state.
	Backoff time.Duration
}

// NeedsHandover reports whether the node of the share's active replica is up but cannot serve it,
// cannot reach its standbys or has a slow disk, and the cluster may promote a standby.
func NeedsHandover(view *fsm.View, share *cairn.Share) bool { return policy.NeedsHandover(view, share) }

// CanClientsFollow reports whether the clients of a share without a share server would reach it on
// another node.
func CanClientsFollow(view *fsm.View, share *cairn.Share) bool {
	return policy.CanClientsFollow(view, share)
}

func (p *planner) roles() policy.Roles {
	t := p.Telemetry
	return policy.Roles{View: p.view, Now: p.Now, Window: t.BudgetWindow, Load: t.Load, GroupNodes: t.GroupNodes, Latency: t.Latency}
}

func (p *planner) candidates() (all []policy.Candidate) {
	for _, s := range p.Telemetry.Standbys {
		all = append(all, policy.Candidate(s))
	}
	return all
}

// planHandover plans to promote a standby whose node serves the share better.
func (p *planner) planHandover() {
	if !policy.NeedsHandover(p.view, p.share) {
		return
	}
	if c := p.roles().HandOver(p.share, p.candidates(), p.Telemetry.Fitness.IsConfirmed); c.To == nil || !p.recordWaitReasonIfBusy(c.Trigger) {
		p.addPromotion(HandOver, c)
	}
}

// addPromotion plans the promotion that the policy has chosen, or records why there is none.
func (p *planner) addPromotion(action Action, c policy.Choice) {
	if c.To == nil {
		p.setWaitReason(c.Trigger, c.Cause, c.Text)
		return
	}
	p.Steps = append(p.Steps, Step{Action: action, Command: c.Promotion(cairn.TaskID(p.NewID())), Trigger: c.Trigger})
}
