package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/iostat"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	defaultActivityRows = 10
	maxActivityRows     = 1000
)

// GetActivity returns the current I/O rates, and the busiest and the fullest shares. Each node
// filters and ranks its own shares, so the work here does not grow with their number.
func (s *clusterService) GetActivity(ctx context.Context, req *pb.GetActivityRequest) (*pb.GetActivityResponse, error) {
	if limit := req.GetLimit(); limit < 0 || limit > maxActivityRows {
		return nil, fmt.Errorf("limit %d: want 1 to %d rows: %w", limit, maxActivityRows, cairn.ErrInvalid)
	}
	v, err := s.viewForRead(ctx, &pb.Read{Stale: true})
	if err != nil {
		return nil, err
	}
	who := callerOf(ctx)
	query := &peerv1.ReadActivityRequest{Limit: cmp.Or(req.GetLimit(), defaultActivityRows)}
	var nodes []cairn.NodeID
	var only *cairn.Share
	if req.GetShare() != "" {
		if only, err = who.findShareOrVolume(v, req.GetShare(), req.GetProject()); err != nil {
			return nil, err
		}
		if active := v.Replica(only.Active); active != nil {
			query.Share, nodes = string(only.ID), []cairn.NodeID{active.Node}
		}
	} else {
		if query.Projects, err = who.selectProjects(req.GetProject()); err != nil {
			return nil, err
		}
		for node := range v.StorageNodes() {
			nodes = append(nodes, node.ID)
		}
	}

	response := &pb.GetActivityResponse{}
	var rows []*iostat.Activity
	var total iostat.Amounts
	isMeasured, isEmpty := false, only == nil
	for i, from := range s.fetchActivity(ctx, v, nodes, query) {
		if from == nil {
			// Users of a project learn only of the nodes that serve it.
			if only != nil || who.boundProject() == "" || servesProjects(v, nodes[i], query.GetProjects()) {
				response.UnreachableNodes, isEmpty = append(response.UnreachableNodes, nodeName(v, nodes[i])), false
			}
			continue
		}
		total = total.Add(amountsFromPB(from.GetTotal()))
		isMeasured, isEmpty = isMeasured || from.GetTotal() != nil, isEmpty && from.GetSelected() == 0
		rows = append(rows, who.activityRows(v, nodes[i], from)...)
	}
	if only != nil && len(rows) == 0 {
		rows = append(rows, &iostat.Activity{Share: only.ID, Used: -1, Size: only.Size})
	}
	if isMeasured || isEmpty {
		response.Total = ioRatesPB(total)
	}
	slices.Sort(response.UnreachableNodes)
	response.Busiest = shareActivitiesPB(v, iostat.Busiest(rows, int(query.GetLimit())))
	response.Fullest = shareActivitiesPB(v, iostat.Fullest(rows, int(query.GetLimit())))
	return response, nil
}

// findShareOrVolume is like findShare, but a bare name also finds a volume if no share has it.
func (c *caller) findShareOrVolume(v *fsm.View, text, project string) (*cairn.Share, error) {
	if project == allProjects {
		project = ""
	}
	share, err := c.findShare(v, text, project)
	if errors.Is(err, cairn.ErrNotFound) && !strings.Contains(text, "/") {
		if volume, volumeErr := c.findShare(v, string(cairn.KindVolume)+"/"+text, project); volumeErr == nil {
			return volume, nil
		}
	}
	return share, err
}

// selectProjects returns the projects that a request selects, or nil for all. "*" selects those
// that the caller sees.
func (c *caller) selectProjects(requested string) ([]string, error) {
	switch {
	case requested != allProjects:
		project, err := c.resolveProject(requested)
		return []string{string(project)}, err
	case c.boundProject() == "":
		return nil, nil
	}
	return append(toStrings(c.visible), string(c.boundProject())), nil
}

// fetchActivity queries the nodes concurrently. The response of a node that fails is nil.
func (s *Server) fetchActivity(ctx context.Context, v *fsm.View, nodes []cairn.NodeID, query *peerv1.ReadActivityRequest) []*peerv1.ReadActivityResponse {
	ctx, cancel := context.WithTimeout(ctx, usageTimeout)
	defer cancel()
	responses := make([]*peerv1.ReadActivityResponse, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		if !isNodeUp(v, node) {
			continue
		}
		wg.Go(func() {
			response, err := s.cfg.ReadActivity(ctx, node, query)
			if err != nil {
				s.cfg.Logger.Debug("cannot read the activity of a node", "node", node, "error", err)
				return
			}
			responses[i] = response
		})
	}
	wg.Wait()
	return responses
}

func servesProjects(v *fsm.View, node cairn.NodeID, projects []string) bool {
	for r := range v.ReplicasOn(node) {
		if share := v.Share(r.Share); share != nil && share.Active == r.ID && slices.Contains(projects, string(share.Project)) {
			return true
		}
	}
	return false
}

// activityRows converts a node's rows. That node's state may differ from v, so it drops the shares
// that have since been deleted, promoted elsewhere or given to another project.
func (c *caller) activityRows(v *fsm.View, node cairn.NodeID, from *peerv1.ReadActivityResponse) (rows []*iostat.Activity) {
	for _, one := range from.GetShares() {
		share := v.Share(cairn.ShareID(one.GetShare()))
		if share == nil || share.Deleted() || !c.canSeeShare(share) {
			continue
		}
		if active := v.Replica(share.Active); active != nil && active.Node == node {
			rows = append(rows, &iostat.Activity{
				Share: share.ID, Rates: amountsFromPB(one.GetRates()), IsMeasured: one.GetRates() != nil, Used: one.GetUsedBytes(), Size: share.Size,
			})
		}
	}
	return rows
}

func shareActivitiesPB(v *fsm.View, rows []*iostat.Activity) (all []*pb.ShareActivity) {
	for _, row := range rows {
		share := v.Share(row.Share)
		one := &pb.ShareActivity{Id: string(share.ID), Name: share.Ref().String(), Project: string(share.Project), UsedBytes: row.Used, Size: share.Size}
		if active := v.Replica(share.Active); active != nil {
			one.Node = nodeName(v, active.Node)
		}
		if row.IsMeasured {
			one.Rates = ioRatesPB(row.Rates)
		}
		all = append(all, one)
	}
	return all
}

func amountsFromPB(r *peerv1.Rates) iostat.Amounts {
	return iostat.Amounts{
		ReadOps: r.GetReadOps(), WriteOps: r.GetWriteOps(), ReadBytes: r.GetReadBytes(), WriteBytes: r.GetWriteBytes(), TimedOps: r.GetTimedOps(), Seconds: r.GetSeconds(),
	}
}

func ioRatesPB(a iostat.Amounts) *pb.IORates {
	return &pb.IORates{ReadOps: a.ReadOps, WriteOps: a.WriteOps, ReadBytes: a.ReadBytes, WriteBytes: a.WriteBytes, LatencySeconds: a.Latency()}
}
