package peer

import (
	"context"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/iostat"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/usage"
)

// activeShare is a share or volume whose active replica is on this node.
type activeShare struct {
	id      cairn.ShareID
	project cairn.ProjectID
	replica cairn.ReplicaID
	pool    cairn.PoolID
	size    int64
}

// activeShares caches the node's shares until the state changes. Decoding their rows would
// otherwise dominate a call that every open console repeats.
type activeShares struct {
	mu    sync.Mutex
	index uint64
	all   []activeShare
}

func (c *activeShares) list(v *fsm.View, node cairn.NodeID) []activeShare {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.index == v.Index() {
		return c.all
	}
	c.index, c.all = v.Index(), nil
	for r := range v.ReplicasOn(node) {
		if share := v.Share(r.Share); share != nil && share.Active == r.ID && !share.Deleted() {
			c.all = append(c.all, activeShare{share.ID, share.Project, r.ID, r.Pool, share.Size})
		}
	}
	return c.all
}

// ReadActivity implements peerv1.StorageServiceServer.
func (s *Storage) ReadActivity(_ context.Context, request *peerv1.ReadActivityRequest) (*peerv1.ReadActivityResponse, error) {
	var rows []*iostat.Activity
	for _, share := range s.active.list(s.Viewer.View(), s.Self) {
		if id := request.GetShare(); id != "" && id != string(share.id) {
			continue
		}
		if projects := request.GetProjects(); len(projects) > 0 && !slices.Contains(projects, string(share.project)) {
			continue
		}
		stats, isMeasured := s.IO.Read(share.replica)
		row := &iostat.Activity{Share: share.id, Rates: stats.Rates, IsMeasured: isMeasured, Used: -1, Size: share.size}
		if reading, ok := s.Meter.Read(share.pool, usage.Place{Replica: share.replica}); ok {
			row.Used = reading.Bytes
		}
		rows = append(rows, row)
	}
	response := &peerv1.ReadActivityResponse{Selected: int32(len(rows))}
	var total iostat.Amounts
	for _, row := range rows {
		total = total.Add(row.Rates)
	}
	if slices.ContainsFunc(rows, func(row *iostat.Activity) bool { return row.IsMeasured }) {
		response.Total = ratesPB(total)
	}
	limit, sent := int(request.GetLimit()), make(map[cairn.ShareID]bool)
	for _, row := range slices.Concat(iostat.Busiest(rows, limit), iostat.Fullest(rows, limit)) {
		if sent[row.Share] {
			continue
		}
		sent[row.Share] = true
		one := &peerv1.Activity{Share: string(row.Share), UsedBytes: row.Used}
		if row.IsMeasured {
			one.Rates = ratesPB(row.Rates)
		}
		response.Shares = append(response.Shares, one)
	}
	return response, nil
}

func ratesPB(a iostat.Amounts) *peerv1.Rates {
	return &peerv1.Rates{ReadOps: a.ReadOps, WriteOps: a.WriteOps, ReadBytes: a.ReadBytes, WriteBytes: a.WriteBytes, TimedOps: a.TimedOps, Seconds: a.Seconds}
}
