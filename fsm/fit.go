package fsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Fit describes what a replica requires of a pool, apart from space. Placement checks every pool
// against it, and the state machine checks the chosen pool. Both use the same rules, so the state
// machine accepts what placement proposes.
type Fit struct {
	Type     *cairn.ShareType
	Protocol cairn.Protocol
	// Driver is the required pool driver, such as that of the other replicas. "" allows any driver.
	Driver string
	// Replicated is set if the share has or will have standbys, even if its type does not specify
	// replication.
	Replicated bool
	// Needs lists required capabilities beyond those of the type, such as clone or adopt.
	Needs []cairn.Capability
	// Network, if set, is the share's network. The node must reach Subnet, or any subnet if that is
	// "".
	Network *cairn.ShareNetwork
	Subnet  cairn.SubnetID
}

// Misfit describes the first rule that a pool violates.
type Misfit struct {
	Rule   string
	Reason string // human-readable reason why the pool does not fit
	Never  bool   // the mismatch is permanent: neither waiting nor free space helps
}

// fitRules lists the rules in the order in which they are checked. Permanent rules come first, so
// that users see the reason that waiting cannot fix.
var fitRules = []struct {
	name  string
	never bool
	since uint32 // first command version in which the state machine enforces the rule
	check func(*Fit, *cairn.Node, *cairn.Pool) string
}{
	{"driver", true, 0, (*Fit).driverMismatch},
	{"protocol", true, 0, (*Fit).protocolMismatch},
	{"protocol", true, 0, (*Fit).fenceMismatch},
	{"protocol", true, writersVersion, (*Fit).liveSnapshotMismatch},
	{"protocol", true, localDiskLimitsVersion, (*Fit).rateLimitMismatch},
	{"network", true, 0, (*Fit).networkMismatch},
	{"capability", true, 0, (*Fit).capabilityMismatch},
	{"node", false, 0, func(_ *Fit, n *cairn.Node, _ *cairn.Pool) string {
		if n == nil {
			return "is not a member of the cluster"
		}
		if n.State == cairn.NodeUp {
			return ""
		}
		return "the node is " + string(n.State)
	}},
	{"node", false, NetworkFaultsVersion, func(_ *Fit, n *cairn.Node, _ *cairn.Pool) string {
		return reasonIfMismatched(!n.Network.IsBlamed, "other nodes cannot reach the node")
	}},
	{"draining", false, 0, func(_ *Fit, n *cairn.Node, _ *cairn.Pool) string {
		return reasonIfMismatched(!n.Draining, "the node is draining")
	}},
	{"frozen", false, 0, func(_ *Fit, _ *cairn.Node, p *cairn.Pool) string {
		return reasonIfMismatched(!p.Frozen, "takes no new replicas until it is thawed")
	}},
	{"fault", false, 0, func(_ *Fit, _ *cairn.Node, p *cairn.Pool) string {
		if p.Fault.Healthy() {
			return ""
		}
		return string(p.Fault.Code) + ": " + p.Fault.Message
	}},
}

// Check returns the first rule that the pool violates, or nil if it fits. node is nil if the pool's
// node is not a cluster member.
func (f *Fit) Check(node *cairn.Node, pool *cairn.Pool) *Misfit {
	return f.firstViolatedRule(node, pool, func(uint32) bool { return true })
}

func (f *Fit) firstViolatedRule(node *cairn.Node, pool *cairn.Pool, supportsVersion func(version uint32) bool) *Misfit {
	for _, rule := range fitRules {
		if !supportsVersion(rule.since) {
			continue
		}
		if reason := rule.check(f, node, pool); reason != "" {
			return &Misfit{Rule: rule.name, Reason: reason, Never: rule.never}
		}
	}
	return nil
}

func reasonIfMismatched(fits bool, reason string) string {
	if fits {
		return ""
	}
	return reason
}

func (f *Fit) driverMismatch(_ *cairn.Node, p *cairn.Pool) string {
	if f.Driver != "" && f.Driver != p.Driver {
		return fmt.Sprintf("is %s, the other replicas are %s", p.Driver, f.Driver)
	}
	if f.Type.Driver == "" || f.Type.Driver == p.Driver {
		return ""
	}
	return "is " + p.Driver + ", type " + f.Type.Name + " wants " + f.Type.Driver
}

func (f *Fit) protocolMismatch(_ *cairn.Node, p *cairn.Pool) string {
	switch {
	case f.Type.PutsFilesOnVolume():
		return f.volumeShareMismatch(p)
	case f.Protocol == "" || slices.Contains(p.Protocols, f.Protocol):
		return ""
	case len(p.Protocols) == 0:
		return fmt.Sprintf("serves no protocol, so not %s", f.Protocol)
	}
	return fmt.Sprintf("serves %s, not %s", joinWithCommas(p.Protocols), f.Protocol)
}

// fenceMismatch returns a reason if the type has automatic failover and the pool's node cannot
// fence clients, or else "".
func (f *Fit) fenceMismatch(_ *cairn.Node, p *cairn.Pool) string {
	if !f.Type.NeedsNetworkFence(f.Protocol) || slices.Contains(p.Capabilities, cairn.CapFence) {
		return ""
	}
	return fmt.Sprintf("its node cannot block clients of %s, which failover=auto needs; the notes of the pool say why", f.Protocol)
}

// liveSnapshotMismatch returns why the pool cannot take the snapshots that replication needs, or ""
// if it can. If the protocol cannot pause client writes, the pool must support snapshots during
// writes.
func (f *Fit) liveSnapshotMismatch(_ *cairn.Node, p *cairn.Pool) string {
	// The primary of a synchronous volume holds writes itself.
	canHold := f.Protocol.Traits().Holds || f.Type.Replication == cairn.ReplicationSync
	if f.Protocol == "" || canHold || !f.needsReplication() || slices.Contains(p.Capabilities, cairn.CapLiveSnapshot) {
		return ""
	}
	return fmt.Sprintf("%s cannot create snapshots while clients of %s write, which replicas need; use %s, or another driver",
		p.Driver, f.Protocol, cairn.Protocols(f.Protocol.Traits().Format)[0])
}

// networkMismatch returns why no share server on the pool's node can serve the share, or "".
func (f *Fit) networkMismatch(n *cairn.Node, p *cairn.Pool) string {
	switch {
	case f.Network == nil || n == nil:
		return ""
	case f.Network.SubnetFor(n) == nil:
		return "its node reaches no subnet of share network " + f.Network.Name
	case f.Subnet != "" && !f.Network.Subnet(f.Subnet).IsReachableFrom(n):
		return "its node does not reach the subnet of the share server, which failover=auto needs"
	case f.Protocol == cairn.ProtocolNFS && !f.Type.PutsFilesOnVolume() && !slices.Contains(p.Capabilities, cairn.CapTenantNFS):
		return "share servers cannot export it over NFS; use zfs, lvm with share_servers.nfs_server = kernel, or set share_servers.allow_shared_file_systems for dir and btrfs"
	}
	return ""
}

func (f *Fit) needsReplication() bool {
	return f.Replicated || f.Type.Replication != cairn.ReplicationNone
}

func (f *Fit) capabilityMismatch(_ *cairn.Node, p *cairn.Pool) string {
	var missing []cairn.Capability
	for _, need := range [...]struct {
		by         bool
		capability cairn.Capability
	}{
		{f.Type.Snapshots, cairn.CapSnapshot}, {f.Type.Clone, cairn.CapClone}, {f.Type.Revert, cairn.CapRevert}, {f.needsReplication(), cairn.CapReplicate},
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
	return "driver " + p.Driver + " cannot " + joinWithCommas(slices.Compact(missing))
}

func joinWithCommas[T ~string](items []T) string {
	texts := make([]string, len(items))
	for i, item := range items {
		texts[i] = string(item)
	}
	return strings.Join(texts, ", ")
}
