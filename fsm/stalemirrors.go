package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// describeAwaitedReplicas names the nodes or pools for which the other mirrors of a synchronous
// volume wait, because only these have all its writes. It returns "" if one of them works.
func (v *View) describeAwaitedReplicas(s *cairn.Share) string {
	if !v.expectsMirrors(s) || s.Fault.Healthy() {
		return ""
	}
	set := v.MirrorSet(s.ID)
	var awaited []string
	for r := range v.ReplicasOf(s.ID) {
		switch node := v.Node(r.Node); {
		case !set.CanTakeOver(r.ID):
		case node.State == cairn.NodeDown:
			awaited = append(awaited, "node "+node.Name)
		case !v.Pool(r.Pool).Fault.Healthy() || r.Have.Fault.Code == cairn.FaultPool || r.Have.Fault.Code == cairn.FaultMissing:
			awaited = append(awaited, "the replica in pool "+v.poolLabelByID(r.Pool))
		default:
			return ""
		}
	}
	slices.Sort(awaited)
	return strings.Join(slices.Compact(awaited), " or ")
}
