package server

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// historySeries is one time series of a GetHistory response. It also holds the node to query, and
// that node's name for the series.
type historySeries struct {
	node cairn.NodeID
	name string
	*pb.History
	isFreeBytes bool // the node records free bytes, so used bytes are Size minus the value
}

// GetHistory returns the last day's usage and replication lag of a share, pool or node.
func (s *clusterService) GetHistory(ctx context.Context, req *pb.GetHistoryRequest) (*pb.GetHistoryResponse, error) {
	v, err := s.viewForRead(ctx, &pb.Read{Stale: true})
	if err != nil {
		return nil, err
	}
	about, err := callerOf(ctx).findResource(v, req.GetResource(), req.GetProject())
	if err != nil {
		return nil, err
	}
	var wanted []*historySeries
	switch {
	case about.share != nil:
		wanted = shareHistorySeries(v, about.share)
	case about.pool != nil:
		wanted = []*historySeries{poolHistorySeries(v, about.pool)}
	case about.node != nil:
		for pool := range v.PoolsOf(about.node.ID) {
			wanted = append(wanted, poolHistorySeries(v, pool))
		}
	default:
		return nil, fmt.Errorf("history of %s: only shares, volumes, pools and nodes have a history: %w", quoteTruncated(req.GetResource()), cairn.ErrInvalid)
	}
	s.fetchHistorySeries(ctx, v, wanted)
	response := &pb.GetHistoryResponse{}
	for _, item := range wanted {
		if len(item.Values) > 0 {
			response.Series = append(response.Series, item.History)
		}
	}
	return response, nil
}

// shareHistorySeries returns the series to query for a share: usage for the active replica and lag
// for each standby. Every replica records its usage, so the graph continues after a promotion.
func shareHistorySeries(v *fsm.View, share *cairn.Share) (wanted []*historySeries) {
	for r := range v.ReplicasOf(share.ID) {
		item := &historySeries{node: r.Node, name: "lag/" + string(r.ID), History: &pb.History{What: "behind", Pool: poolName(v, r.Pool), Size: share.Size}}
		if r.Role == cairn.RoleActive {
			item.name, item.What = "used/"+string(r.ID), "used"
			wanted = append([]*historySeries{item}, wanted...)
			continue
		}
		wanted = append(wanted, item)
	}
	return wanted
}

func poolHistorySeries(v *fsm.View, p *cairn.Pool) *historySeries {
	return &historySeries{node: p.Node, name: "free/" + string(p.ID), isFreeBytes: true, History: &pb.History{What: "used", Pool: poolName(v, p.ID), Size: p.Total}}
}

// fetchHistorySeries queries the nodes for the values of each series, concurrently. A series stays
// empty if its node does not respond.
func (s *Server) fetchHistorySeries(ctx context.Context, v *fsm.View, wanted []*historySeries) {
	ctx, cancel := context.WithTimeout(ctx, usageTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, item := range wanted {
		if !isNodeUp(v, item.node) {
			continue
		}
		wg.Go(func() {
			response, err := s.cfg.ReadHistory(ctx, item.node, &peerv1.ReadHistoryRequest{Names: []string{item.name}})
			if err != nil || len(response.GetSeries()) != 1 {
				s.cfg.Logger.Debug("cannot read the usage history of a node", "node", item.node, "error", err)
				return
			}
			item.setValues(response.GetSeries()[0])
		})
	}
	wg.Wait()
}

func (p *historySeries) setValues(series *peerv1.HistorySeries) {
	p.BeganAt, p.StepSeconds = formatTimestamp(series.GetBegan()), series.GetStep()/int64(time.Second)
	for _, value := range series.GetValues() {
		number := float64(value)
		switch {
		case math.IsNaN(number):
			number = -1
		case p.isFreeBytes:
			number = max(0, float64(p.Size)-number)
		}
		p.Values = append(p.Values, number)
	}
}
