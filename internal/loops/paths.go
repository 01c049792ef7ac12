package loops

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// pathCheckInterval also limits how long a check waits for the other nodes.
const pathCheckInterval = 5 * time.Second

var errNoPath = errors.New("the host is connected only to other nodes")

// PathCheck finds the multipath hosts that use a volume, but are not connected to this node.
type PathCheck struct {
	Node    cairn.NodeID
	Tracker *Tracker
	View    func() *fsm.View
	// ListPaths returns the attachments whose hosts are connected to a node, which may be this one.
	ListPaths func(context.Context, cairn.NodeID) (map[cairn.RuleID]bool, error)
}

// Run records the results of cairn.LoopPath for each attachment until ctx is cancelled.
func (c PathCheck) Run(ctx context.Context) {
	defer c.Tracker.removeLoopsIf(func(id cairn.LoopID) bool { return id.Loop == cairn.LoopPath })
	for ticks := time.Tick(pathCheckInterval); ; {
		select {
		case <-ticks:
			c.check(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// check queries other nodes only about hosts that are not connected here.
func (c PathCheck) check(ctx context.Context) {
	view := c.View()
	local := c.listPaths(ctx, view, map[cairn.NodeID]bool{c.Node: true})[c.Node]
	missing, others := make(map[cairn.LoopID][]cairn.NodeID), make(map[cairn.NodeID]bool)
	for rule := range view.MultipathAttachments() {
		id := cairn.LoopID{Loop: cairn.LoopPath, Instance: string(rule.ID)}
		if local[rule.ID] {
			c.Tracker.RecordResult(id, nil)
		} else if nodes := view.ExpectedPaths(rule); slices.Contains(nodes, c.Node) {
			missing[id] = nodes
			for _, node := range nodes {
				others[node] = true
			}
		}
	}
	paths := c.listPaths(ctx, view, others)
	for id, nodes := range missing {
		isInUse := slices.ContainsFunc(nodes, func(node cairn.NodeID) bool { return paths[node][cairn.RuleID(id.Instance)] })
		isUnknown := slices.ContainsFunc(nodes, func(node cairn.NodeID) bool { _, ok := paths[node]; return !ok })
		// A host whose only node has failed still waits for it, so a reported failure stays.
		if isInUse || isUnknown && view.LoopFailure(c.Node, id) != nil {
			c.Tracker.RecordResult(id, errNoPath)
		} else {
			c.Tracker.RecordResult(id, nil)
		}
	}
}

// listPaths omits the nodes that do not respond. Other conditions report those.
func (c PathCheck) listPaths(ctx context.Context, view *fsm.View, nodes map[cairn.NodeID]bool) map[cairn.NodeID]map[cairn.RuleID]bool {
	ctx, cancel := context.WithTimeout(ctx, pathCheckInterval)
	defer cancel()
	all := make(map[cairn.NodeID]map[cairn.RuleID]bool)
	var mu sync.Mutex
	var queries sync.WaitGroup
	for node := range nodes {
		if node != c.Node && view.Node(node).State == cairn.NodeDown {
			continue
		}
		queries.Go(func() {
			if paths, err := c.ListPaths(ctx, node); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all[node] = paths
			}
		})
	}
	queries.Wait()
	return all
}
