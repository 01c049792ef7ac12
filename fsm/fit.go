package fsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Fit is what a replica asks of a pool, apart from space. Placement judges every pool by it, and the state machine the one that was
// chosen: the same rules, so that what one of them proposes the other takes.
type Fit struct {
	Type     *cairn.ShareType
	Protocol cairn.Protocol
	// Driver is the only driver that will do, such as that of the other replicas; "" is any.
	Driver string
	// Replicated: there are replicas that follow the active one, or will be, whether the type promises that or not.
	Replicated bool
	// Needs are capabilities beyond those that the type asks for, such as clone or adopt.
	Needs []cairn.Capability
}

// Misfit is the first rule that a pool does not keep.
type Misfit struct {
	Rule   string
	Reason string // of the pool, for people
	Never  bool   // neither time nor space changes it
}

// fitRules are asked in this order. What can never change comes first, so that the reason which is shown is the one that waiting does not
// help against.
var fitRules = []struct {
	name  string
	never bool
	since uint32 // the command version from which on the state machine has the rule, too
	check func(*Fit, *cairn.Node, *cairn.Pool) string
}{
	{"driver", true, 0, (*Fit).driver},
	{"protocol", true, 0, (*Fit).protocol},
	{"protocol", true, 0, (*Fit).gate},
	{"protocol", true, writersVersion, (*Fit).writers},
	{"capability", true, 0, (*Fit).capability},
	{"node", false, 0, func(_ *Fit, n *cairn.Node, _ *cairn.Pool) string {
		if n == nil {
			return "is not a member of the cluster"
		}
		if n.State == cairn.NodeUp {
			return ""
		}
		return "the node is " + string(n.State)
	}},
	{"draining", false, 0, func(_ *Fit, n *cairn.Node, _ *cairn.Pool) string { return unless(!n.Draining, "the node is draining") }},
	{"frozen", false, 0, func(_ *Fit, _ *cairn.Node, p *cairn.Pool) string {
		return unless(!p.Frozen, "takes no new replicas until it is thawed")
	}},
	{"fault", false, 0, func(_ *Fit, _ *cairn.Node, p *cairn.Pool) string {
		if p.Fault.Healthy() {
			return ""
		}
		return string(p.Fault.Code) + ": " + p.Fault.Message
	}},
}

// Check returns nil if the pool fits. node is nil if the pool's node is not a member.
func (f *Fit) Check(node *cairn.Node, pool *cairn.Pool) *Misfit {
	return f.check(node, pool, func(uint32) bool { return true })
}

func (f *Fit) check(node *cairn.Node, pool *cairn.Pool, knows func(version uint32) bool) *Misfit {
	for _, rule := range fitRules {
		if !knows(rule.since) {
			continue
		}
		if reason := rule.check(f, node, pool); reason != "" {
			return &Misfit{Rule: rule.name, Reason: reason, Never: rule.never}
		}
	}
	return nil
}

func unless(fits bool, reason string) string {
	if fits {
		return ""
	}
	return reason
}

func (f *Fit) driver(_ *cairn.Node, p *cairn.Pool) string {
	if f.Driver != "" && f.Driver != p.Driver {
		return fmt.Sprintf("is %s, the other replicas are %s", p.Driver, f.Driver)
	}
	if f.Type.Driver == "" || f.Type.Driver == p.Driver {
		return ""
	}
	return "is " + p.Driver + ", type " + f.Type.Name + " wants " + f.Type.Driver
}

func (f *Fit) protocol(_ *cairn.Node, p *cairn.Pool) string {
	switch {
	case f.Protocol == "" || slices.Contains(p.Protocols, f.Protocol):
		return ""
	case len(p.Protocols) == 0:
		return fmt.Sprintf("serves no protocol, so not %s", f.Protocol)
	}
	return fmt.Sprintf("serves %s, not %s", commas(p.Protocols), f.Protocol)
}

// gate is needed where a type promises that a failover happens by itself.
func (f *Fit) gate(_ *cairn.Node, p *cairn.Pool) string {
	if !f.Type.NeedsGate(f.Protocol) || slices.Contains(p.Capabilities, cairn.CapFence) {
		return ""
	}
	return fmt.Sprintf("its node cannot block clients of %s, which failover=auto needs; the notes of the pool say why", f.Protocol)
}

// writers whom nobody can hold write on while a snapshot is cut.
func (f *Fit) writers(_ *cairn.Node, p *cairn.Pool) string {
	if f.Protocol == "" || f.Protocol.Traits().Holds || !f.replicates() || slices.Contains(p.Capabilities, cairn.CapLiveSnapshot) {
		return ""
	}
	return fmt.Sprintf("%s cannot create snapshots while clients of %s write, which replicas need; use %s, or another driver",
		p.Driver, f.Protocol, cairn.Protocols(f.Protocol.Traits().Format)[0])
}

func (f *Fit) replicates() bool { return f.Replicated || f.Type.Replication != cairn.ReplicationNone }

func (f *Fit) capability(_ *cairn.Node, p *cairn.Pool) string {
	var missing []cairn.Capability
	for _, need := range [...]struct {
		by         bool
		capability cairn.Capability
	}{
		{f.Type.Snapshots, cairn.CapSnapshot}, {f.Type.Clone, cairn.CapClone}, {f.Type.Revert, cairn.CapRevert}, {f.replicates(), cairn.CapReplicate},
	} {
		if need.by && !slices.Contains(p.Capabilities, need.capability) {
			missing = append(missing, need.capability)
		}
	}
	for _, need := range f.Needs {
		if !slices.Contains(p.Capabilities, need) {
			missing = append(missing, need)
		}
	}
	if missing == nil {
		return ""
	}
	slices.Sort(missing)
	return "driver " + p.Driver + " cannot " + commas(slices.Compact(missing))
}

func commas[T ~string](items []T) string {
	texts := make([]string, len(items))
	for i, item := range items {
		texts[i] = string(item)
	}
	return strings.Join(texts, ", ")
}
