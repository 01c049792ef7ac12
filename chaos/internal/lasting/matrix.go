package lasting

import "slices"

// The roles of the node that gets a fault.
const (
	Leader         = "leader"
	Primary        = "primary"
	Mirror         = "mirror"
	LeadingPrimary = "leading-primary" // the primary, which is also the leader
)

// Targets returns all roles.
func Targets() []string { return []string{Leader, Primary, Mirror, LeadingPrimary} }

// Roles names the nodes that have the roles. Primary is not the leader, unless the target is
// LeadingPrimary.
type Roles struct {
	Leader, Primary string
	Mirrors         []string
	Zones           map[string]string // by node
}

// Describe returns what the named fault affects if it hits the target.
func (r Roles) Describe(fault, target string) Fault {
	mirror := r.Mirrors[max(0, slices.IndexFunc(r.Mirrors, func(node string) bool { return node != r.Leader }))]
	victim, peer := r.Primary, mirror
	switch target {
	case Leader:
		victim, peer = r.Leader, r.Primary
	case Mirror:
		victim, peer = mirror, r.Leader
	}
	f := Fault{Victims: []string{victim}}
	switch fault {
	case "kill", "stall", "power", "partition", "mute", "deaf", "pool-error", "pool-hang", "pool-missing":
		f.LosesReplicas = true
	case "link":
		f.Peers = []string{peer}
	case "replica-links":
		f.Peers = slices.DeleteFunc(append([]string{r.Primary}, r.Mirrors...), func(node string) bool { return node == victim })
	case "zone":
		for node, zone := range r.Zones {
			if node != victim && zone == r.Zones[victim] {
				f.Victims = append(f.Victims, node)
			}
		}
		slices.Sort(f.Victims)
		f.LosesReplicas = true
	case "client-link", "nfs-port":
		// A node checks only what its replicas need.
		f.IsHarmless = victim != r.Primary && !slices.Contains(r.Mirrors, victim)
	case "nfs-pause":
		// Ganesha starts with a node's first export.
		f.IsRepaired, f.IsHarmless = true, victim != r.Primary
	case "drain", "clock", "rot", "loss", "latency", "slow-disk", "nfs-kill", "nfs-restart", "tool-hang", "tool-fail", "tool-die":
		f.IsHarmless = true
	}
	return f
}

// SecondFault returns the fault that hits the primary after the cluster has repaired the first one.
func SecondFault(first string) string {
	switch first {
	case "kill", "power":
		return "stall"
	case "zone":
		return "pool-error" // Another dead node could be the third of five voters.
	}
	return "kill"
}
