package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// isMirror reports whether r is a standby that is replicated synchronously.
func isMirror(v *fsm.View, r *cairn.Replica) bool {
	return r.Role == cairn.RoleStandby && !r.IsAsync && v.MirrorSet(r.Share) != nil
}

// fetchMirrorStates queries the nodes of the primaries of the mirrors among rows. It omits mirrors
// whose primary is not running. If a query fails, the mirror's state contains the error.
func (s *Server) fetchMirrorStates(ctx context.Context, v *fsm.View, rows []*cairn.Replica) map[cairn.ReplicaID]*SyncState {
	if s.cfg.MirrorStates == nil {
		return nil
	}
	byPrimaryNode := make(map[cairn.NodeID][]*cairn.Replica)
	for _, row := range rows {
		if isMirror(v, row) || row.IsAsync {
			node := v.Replica(v.Share(row.Share).Active).Node
			byPrimaryNode[node] = append(byPrimaryNode[node], row)
		}
	}
	known := make(map[cairn.ReplicaID]*SyncState)
	var mu sync.Mutex
	var queries sync.WaitGroup
	for node, mirrors := range byPrimaryNode {
		if !isNodeUp(v, node) {
			continue
		}
		queries.Go(func() {
			states := s.queryMirrors(ctx, v, node, mirrors)
			mu.Lock()
			defer mu.Unlock()
			for _, state := range states {
				known[state.Replica] = state
			}
		})
	}
	queries.Wait()
	return known
}

func (s *Server) queryMirrors(ctx context.Context, v *fsm.View, node cairn.NodeID, mirrors []*cairn.Replica) (states []*SyncState) {
	var primaries []cairn.ReplicaID
	for _, row := range mirrors {
		primaries = append(primaries, v.Share(row.Share).Active)
	}
	slices.Sort(primaries)
	reported, err := s.cfg.MirrorStates(ctx, node, slices.Compact(primaries))
	if err != nil {
		for _, row := range mirrors {
			text := fmt.Sprintf("node %s does not report the state of its mirrors: %v", nodeName(v, node), err)
			states = append(states, &SyncState{Replica: row.ID, Lag: -1, Behind: -1, Error: text})
		}
		return states
	}
	for _, m := range reported {
		states = append(states, mirrorSyncState(m))
	}
	return states
}

// mirrorSyncState drops the measurements that remain from a mirror's earlier state. A mirror has no
// sync points, and so no lag.
func mirrorSyncState(m *peerv1.MirrorState) *SyncState {
	state := &SyncState{Replica: cairn.ReplicaID(m.GetReplica()), Lag: -1, Behind: -1, Error: m.GetError(), IsCatchingUp: m.GetCatchingUp()}
	switch {
	case m.GetMember():
		state.Latency = time.Duration(m.GetLatencyNs())
	case m.GetCatchingUp():
		state.Received, state.Total = m.GetCompared(), m.GetTotal()
		state.Remaining, state.IsQueued = time.Duration(m.GetRemainingMs())*time.Millisecond, m.GetQueued()
	}
	return state
}

// addTransferState adds what the primary knows of an asynchronous standby to that standby's own
// state, which may be nil.
func addTransferState(own, transfer *SyncState) *SyncState {
	if own == nil {
		own = &SyncState{Replica: transfer.Replica, Lag: -1, Behind: -1}
	}
	if own.Error = cmp.Or(own.Error, transfer.Error); transfer.Received < transfer.Total {
		own.Received, own.Total = transfer.Received, transfer.Total
	}
	return own
}

// mirrorPB describes a mirror. The state may be nil. The replicated state decides whether the mirror
// is a member, because a failover relies on that.
func mirrorPB(r *cairn.Replica, state *SyncState) *pb.Mirror {
	if state == nil {
		state = &SyncState{}
	}
	out := &pb.Mirror{State: string(cairn.MirrorOutOfSync), Error: state.Error}
	switch {
	case r.State == cairn.ReplicaInSync:
		out.State, out.LatencyUs = string(cairn.MirrorInSync), state.Latency.Microseconds()
	case state.IsCatchingUp:
		out.State, out.Compared, out.Total = string(cairn.MirrorCatchingUp), state.Received, state.Total
		out.RemainingMs, out.Queued = state.Remaining.Milliseconds(), state.IsQueued
	}
	return out
}

// minCopiesOf returns the min_copies of a synchronous volume, or 0 for any other share.
func minCopiesOf(v *fsm.View, id cairn.ShareID) int32 {
	if set := v.MirrorSet(id); set != nil {
		return int32(set.MinCopies)
	}
	return 0
}
