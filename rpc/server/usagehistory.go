package server

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/iostat"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// historyQuery asks one node for time series.
type historyQuery struct {
	node   cairn.NodeID
	names  []string
	series []*peerv1.HistorySeries // one for each name; nil if the node did not respond
}

func (q *historyQuery) first() *peerv1.HistorySeries {
	if len(q.series) == 0 {
		return nil
	}
	return q.series[0]
}

// spaceSeries is the usage or the lag of a replica, or the usage of a pool.
type spaceSeries struct {
	historyQuery
	what, pool  string
	size        int64
	isFreeBytes bool // the node records free bytes, so used bytes are size minus the value
}

// GetHistory returns the last day's usage, replication lag and I/O of a share, a pool, a node or
// the cluster.
func (s *clusterService) GetHistory(ctx context.Context, req *pb.GetHistoryRequest) (*pb.GetHistoryResponse, error) {
	v, err := s.viewForRead(ctx, &pb.Read{Stale: true})
	if err != nil {
		return nil, err
	}
	if req.GetResource() == "cluster" {
		return s.clusterHistory(ctx, v)
	}
	about, err := callerOf(ctx).findResource(v, req.GetResource(), req.GetProject())
	if err != nil {
		return nil, err
	}
	var space []*spaceSeries
	var io []*historyQuery
	switch {
	case about.share != nil:
		space = shareHistorySeries(v, about.share)
		for r := range v.ReplicasOf(about.share.ID) { // A standby has the I/O from before a promotion.
			io = append(io, newIOQuery(r.Node, string(r.ID)))
		}
	case about.pool != nil:
		space = []*spaceSeries{poolHistorySeries(v, about.pool)}
	case about.node != nil:
		space, io = nodeHistorySeries(v, about.node.ID), []*historyQuery{newIOQuery(about.node.ID, iostat.NodeSubject)}
	default:
		return nil, fmt.Errorf("history of %s: only shares, volumes, pools, nodes and the cluster have a history: %w", quoteTruncated(req.GetResource()), cairn.ErrInvalid)
	}
	s.fetchHistory(ctx, v, slices.Concat(queriesOf(space), io))
	response := &pb.GetHistoryResponse{}
	for _, item := range space {
		if len(item.first().GetValues()) > 0 {
			response.Series = append(response.Series, item.historyPB())
		}
	}
	response.Series = append(response.Series, sumIOHistory(io)...)
	return response, nil
}

func (s *Server) clusterHistory(ctx context.Context, v *fsm.View) (*pb.GetHistoryResponse, error) {
	if who := callerOf(ctx); who.boundProject() != "" {
		return nil, fmt.Errorf("history of the cluster: user %s is bound to project %s: %w", who.user.Name, who.boundProject(), cairn.ErrDenied)
	}
	var pools []*spaceSeries
	var io []*historyQuery
	for node := range v.StorageNodes() {
		pools, io = append(pools, nodeHistorySeries(v, node.ID)...), append(io, newIOQuery(node.ID, iostat.NodeSubject))
	}
	s.fetchHistory(ctx, v, slices.Concat(queriesOf(pools), io))
	return &pb.GetHistoryResponse{Series: slices.Concat(sumPoolHistory(pools), sumIOHistory(io))}, nil
}

// shareHistorySeries returns the series to query for a share: usage for the active replica and lag
// for each standby. Every replica records its usage, so the graph continues after a promotion.
func shareHistorySeries(v *fsm.View, share *cairn.Share) (wanted []*spaceSeries) {
	for r := range v.ReplicasOf(share.ID) {
		item := &spaceSeries{historyQuery: historyQuery{node: r.Node, names: []string{"lag/" + string(r.ID)}}, what: "behind", pool: poolName(v, r.Pool), size: share.Size}
		if r.Role == cairn.RoleActive {
			item.names[0], item.what = "used/"+string(r.ID), "used"
			wanted = append([]*spaceSeries{item}, wanted...)
			continue
		}
		wanted = append(wanted, item)
	}
	return wanted
}

func nodeHistorySeries(v *fsm.View, node cairn.NodeID) (wanted []*spaceSeries) {
	for pool := range v.PoolsOf(node) {
		wanted = append(wanted, poolHistorySeries(v, pool))
	}
	return wanted
}

func poolHistorySeries(v *fsm.View, p *cairn.Pool) *spaceSeries {
	return &spaceSeries{historyQuery: historyQuery{node: p.Node, names: []string{"free/" + string(p.ID)}}, what: "used", pool: poolName(v, p.ID), size: p.Total, isFreeBytes: true}
}

func queriesOf(all []*spaceSeries) (queries []*historyQuery) {
	for _, item := range all {
		queries = append(queries, &item.historyQuery)
	}
	return queries
}

// fetchHistory runs the queries concurrently. A query stays empty if its node does not respond.
func (s *Server) fetchHistory(ctx context.Context, v *fsm.View, queries []*historyQuery) {
	ctx, cancel := context.WithTimeout(ctx, usageTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, q := range queries {
		if !isNodeUp(v, q.node) {
			continue
		}
		wg.Go(func() {
			response, err := s.cfg.ReadHistory(ctx, q.node, &peerv1.ReadHistoryRequest{Names: q.names})
			if err != nil || len(response.GetSeries()) != len(q.names) {
				s.cfg.Logger.Debug("cannot read the history of a node", "node", q.node, "error", err)
				return
			}
			q.series = response.GetSeries()
		})
	}
	wg.Wait()
}

func (p *spaceSeries) historyPB() *pb.History {
	out := newUnknownHistory(p.what, p.first())
	out.Pool, out.Size = p.pool, p.size
	for i, value := range p.first().GetValues() {
		switch number := float64(value); {
		case math.IsNaN(number):
		case p.isFreeBytes:
			out.Values[i] = max(0, float64(p.size)-number)
		default:
			out.Values[i] = number
		}
	}
	return out
}
