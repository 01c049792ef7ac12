package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (s *Server) placementCandidates(v *fsm.View) []placement.Candidate {
	return placement.Candidates(v, s.cfg.PoolFree)
}

// overcommitWarnings returns a warning for each pool of a new share that has less free space than
// the share's size.
func (s *Server) overcommitWarnings(share *pb.Share, v *fsm.View) (notes []string) {
	for _, r := range share.GetReplicas() {
		pool, err := findPool(v, r.GetNode()+"/"+r.GetPool())
		if err != nil {
			continue // The pool has been removed in the meantime.
		}
		if note := placement.Overcommitted(share.GetSize(), s.cfg.PoolFree(pool.ID)); note != "" {
			notes = append(notes, fmt.Sprintf("pool %s %s", poolName(v, pool.ID), note))
		}
	}
	return notes
}

// ExplainPlacement reports how placement would rate each pool for a new share.
func (s *clusterService) ExplainPlacement(ctx context.Context, req *pb.ExplainPlacementRequest) (*pb.ExplainPlacementResponse, error) {
	if err := cairn.CheckSize(req.GetSize()); err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	shareType, protocol, err := callerOf(ctx).findTypeAndProtocol(v, req.GetType(), req.GetProtocol())
	if err != nil {
		return nil, err
	}
	if req.GetSize() >= cairn.MinVolumeShareSize {
		shareType = placement.TypeForPlacement(v, shareType, protocol)
	}
	if err := fsm.CheckVolumeShare(&cairn.Share{Name: "NAME", Protocol: protocol, Size: req.GetSize()}, shareType); err != nil {
		return nil, err
	}
	want := placement.Request{Fit: fsm.Fit{Protocol: protocol, Type: shareType}, Size: req.GetSize(), Zone: req.GetZone()}
	if req.GetNetwork() != "" {
		if req.GetProtocol() == "" {
			want.Protocol = cairn.ProtocolNFS
		}
		want.Network, err = callerOf(ctx).findShareNetwork(v, req.GetNetwork(), req.GetProject())
		if err = cmp.Or(err, fsm.CheckNetworkProtocol(want.Protocol)); err != nil {
			return nil, err
		}
	}
	find := func(v *fsm.View, text string) (*cairn.Share, error) { return callerOf(ctx).findShare(v, text, "") }
	if err := want.AddNeighbours(v, req.GetNear(), req.GetApartFrom(), find); err != nil {
		return nil, err
	}
	candidates := s.placementCandidates(v)
	verdicts, err := placement.Explain(want, candidates)
	if err != nil {
		return nil, err
	}
	response := &pb.ExplainPlacementResponse{}
	// Ignore a placement error, because the per-pool verdicts already say why no pool fits.
	if chosen, err := placement.Place(want, candidates); err == nil {
		response.Chosen = poolName(v, chosen.ID)
	}
	slices.SortStableFunc(verdicts, func(a, b placement.Verdict) int {
		if a.Accepted != b.Accepted {
			return map[bool]int{true: -1, false: 1}[a.Accepted]
		}
		return cmp.Compare(b.Score, a.Score)
	})
	for i := range verdicts {
		response.Verdicts = append(response.Verdicts, verdictPB(&verdicts[i]))
	}
	return response, nil
}

// findTypeAndProtocol resolves the type and protocol of a share that does not exist yet.
func (c *caller) findTypeAndProtocol(v *fsm.View, typeName, protocolName string) (*cairn.ShareType, cairn.Protocol, error) {
	shareType := v.FindTypeForCreation(cmp.Or(typeName, cairn.DefaultType))
	if typeName == "" {
		shareType = cmp.Or(v.ChosenDefaultType(c.defaultProject(), cairn.FormatFiles), shareType)
	}
	if shareType == nil || !c.canSeeType(shareType) {
		return nil, "", typeNotFoundError(typeName)
	}
	protocol, err := parseProtocol(v, protocolName, shareType.Format)
	if protocolName == "" {
		protocol = cmp.Or(placement.DefaultSynchronousProtocol(v, shareType), protocol)
	} else if local := placement.LocalShareFallback(v, shareType, protocol); local != nil && c.canSeeType(local) {
		shareType = local
	}
	return shareType, protocol, err
}

func verdictPB(v *placement.Verdict) *pb.PlacementVerdict {
	out := &pb.PlacementVerdict{Pool: v.Node + "/" + v.PoolName, Accepted: v.Accepted, Filter: v.Filter, Reason: v.Reason, Score: v.Score, Note: v.Note}
	for _, t := range v.Terms {
		out.Terms = append(out.Terms, &pb.PlacementTerm{Name: t.Name, Value: t.Value, Weight: t.Weight})
	}
	return out
}

// SimulateLoss reports what would happen to each replica if the given nodes were lost.
func (s *clusterService) SimulateLoss(ctx context.Context, req *pb.SimulateLossRequest) (*pb.SimulateLossResponse, error) {
	if len(req.GetNodes()) == 0 {
		return nil, fmt.Errorf("nodes: name at least one: %w", cairn.ErrInvalid)
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	var nodes []cairn.NodeID
	for _, text := range req.GetNodes() {
		node, err := findNode(v, text)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, node.ID)
	}
	response := &pb.SimulateLossResponse{}
	for _, loss := range placement.SimulateNodeLoss(v, nodes, s.placementCandidates(v)) {
		row := &pb.LostReplica{
			Project: string(loss.Share.Project), Share: loss.Share.Name, Format: string(loss.Share.Format), Pool: poolName(v, loss.Lost.Pool),
			Automatic: loss.SurvivesWithoutOperator(v), Reason: loss.Reason,
		}
		if loss.Active != nil {
			row.Active = poolName(v, loss.Active.Pool)
		}
		if loss.Pool != "" {
			row.NewPool = poolName(v, loss.Pool)
		}
		response.Replicas = append(response.Replicas, row)
	}
	return response, nil
}
