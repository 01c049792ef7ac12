package lasting

import (
	"context"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// readHealth looks at what `cairn status` shows.
func (w *watch) readHealth(ctx context.Context) error {
	response, err := w.API.Cluster().GetHealth(ctx, &pb.GetHealthRequest{})
	if err != nil {
		return err
	}
	w.condition, w.down = "", nil
	named := map[string]bool{}
	for _, c := range response.GetConditions() {
		node, text := nodeOf(c), c.GetResource()+": "+c.GetMessage()
		if node != "" && c.GetReason() == string(cairn.ReasonNodeDown) {
			w.down = append(w.down, node)
		}
		isInvolved := func(f Fault) bool { return slices.Contains(f.Victims, node) || slices.Contains(f.Peers, node) }
		if node != "" && !slices.ContainsFunc(w.faults, isInvolved) {
			w.blamed[c.GetResource()] = c.GetMessage()
		}
		for _, victim := range w.fault().Victims {
			if w.fault().isNamedBy(c, victim) && !named[victim] {
				if named[victim] = true; len(named) == len(w.fault().Victims) {
					w.condition = text
				}
			}
		}
	}
	if w.condition != "" && w.named == 0 {
		w.named = w.now()
	}
	return nil
}

// isUnnamed reports whether the status should name the fault, and does not.
func (w *watch) isUnnamed() bool {
	return w.condition == "" && !w.fault().IsHarmless && (!w.fault().IsRepaired || w.named == 0)
}

// nodeOf returns the node of a condition whose resource is a node or a pool, and otherwise "".
func nodeOf(c *pb.Condition) string {
	kind, rest, _ := strings.Cut(c.GetResource(), "/")
	if node, _, _ := strings.Cut(rest, "/"); kind == string(cairn.KindNode) || kind == string(cairn.KindPool) {
		return node
	}
	return ""
}

// isNamedBy reports whether a condition leads an operator to a victim. The conditions of shares do
// not count, because they end with the rebuild while the part is still broken.
func (f Fault) isNamedBy(c *pb.Condition, victim string) bool {
	if len(f.Peers) > 0 && c.GetReason() == string(cairn.ReasonLinkBroken) {
		return slices.Contains(strings.Fields(strings.ReplaceAll(c.GetMessage(), ",", " ")), victim)
	}
	return nodeOf(c) == victim
}
