package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/program"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// runHeartbeats renews this node's lease with the current leader until the node stops.
func (n *Node) runHeartbeats() {
	if !n.claim.accepted.wait(n.life.ctx) {
		return
	}
	var sequence uint64
	link := new(slowLink)
	for n.life.ctx.Err() == nil {
		changed := n.engine.LeaderChanged()
		leader, _ := n.Leader()
		switch leader {
		case "":
		case n.identity.Node:
			n.renewLeaderLease(&sequence)
		default:
			ctx, cancel := context.WithCancel(n.life.ctx)
			go func() {
				defer cancel()
				n.awaitLeader(ctx, func(id cairn.NodeID) bool { return id != leader })
			}()
			if link.leader != leader {
				link = &slowLink{leader: leader, ttl: n.config.Timing.Lease.TTL}
			}
			err := n.streamHeartbeats(ctx, leader, &sequence, link)
			cancel()
			if errors.Is(err, cairn.ErrNotFound) && n.life.registered.Load() {
				n.stopAsRemoved()
				return
			}
		}
		select {
		case <-changed:
		case <-time.After(n.config.Timing.Heartbeat):
		case <-n.life.ctx.Done():
		}
	}
}

// awaitLeader waits until this node knows a leader that matches, or until ctx is done.
func (n *Node) awaitLeader(ctx context.Context, matches func(cairn.NodeID) bool) {
	for {
		changed := n.engine.LeaderChanged()
		if id, _ := n.Leader(); id != "" && matches(id) {
			return
		}
		select {
		case <-changed:
		case <-time.After(n.config.Timing.Heartbeat):
		case <-ctx.Done():
			return
		}
	}
}

// renewLeaderLease renews the leader's own lease, under the same rules as for any other node.
func (n *Node) renewLeaderLease(sequence *uint64) {
	t := n.term.Load()
	if t == nil || n.rejectLostNodeCert(n.subject()) != nil {
		return
	}
	*sequence++
	sent := n.config.Clock()
	if response, err := t.handleHeartbeat(n.identity.Node, n.newHeartbeat(*sequence)); err == nil {
		n.updateLease(sent, response)
	}
}

// streamHeartbeats sends heartbeats to leader until the stream ends or the leader stops responding.
func (n *Node) streamHeartbeats(ctx context.Context, leader cairn.NodeID, sequence *uint64, link *slowLink) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := n.peers.readyConn(ctx, leader)
	if err != nil {
		return err
	}
	stream, err := openHeartbeatStream(ctx, conn)
	if err != nil {
		return errorFromStatus(err)
	}
	pending := &pendingHeartbeats{sent: make(map[uint64]time.Duration), last: n.config.Clock()}
	ended := make(chan error, 1)
	go func() {
		for {
			response, err := stream.Recv()
			if err != nil {
				ended <- errorFromStatus(err)
				return
			}
			if sent, ok := pending.recordResponse(response.GetSequence(), n.config.Clock()); ok {
				link.record(n.config.Clock(), n.config.Clock()-sent, n.LeaseValid())
				n.updateLease(sent, response)
			}
		}
	}()
	ticker := time.NewTicker(n.config.Timing.Heartbeat)
	defer ticker.Stop()
	for {
		// On a slow link, Raft forgets the leader between two of its messages. The stream only pauses
		// then. If it ended, no response would arrive, and the node would be up but never have a lease.
		if n.awaitLeader(ctx, func(id cairn.NodeID) bool { return id == leader }); ctx.Err() != nil {
			return ctx.Err()
		}
		if link.takeVerdict() {
			n.pauseHeartbeats(ctx)
			return nil
		}
		*sequence++
		now := n.config.Clock()
		if silent := now - pending.recordSend(*sequence, now); silent > n.config.Timing.Lease.TTL {
			link.record(now, silent, n.LeaseValid())
			return fmt.Errorf("leader %s: has not answered for %s: %w", leader, silent, cairn.ErrUnavailable)
		}
		if err := stream.Send(n.newHeartbeat(*sequence)); err != nil {
			return <-ended // Send reports only that the stream ended; Recv has the cause.
		}
		select {
		case <-ticker.C:
		case err := <-ended:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// openHeartbeatStream opens a heartbeat stream, and calls its Context method to disable gRPC's
// transparent retry. Otherwise gRPC would reopen a stream that the server has not started to
// process. While that retry waits for a connection, Recv blocks Send, so the node would not notice
// that the leader has stopped responding.
func openHeartbeatStream(ctx context.Context, conn grpc.ClientConnInterface) (peerv1.PeerService_HeartbeatClient, error) {
	stream, err := peerv1.NewPeerServiceClient(conn).Heartbeat(ctx)
	if err == nil {
		_ = stream.Context()
	}
	return stream, err
}

// pendingHeartbeats records when each heartbeat was sent. A lease starts at the send time, not when
// the response arrives.
type pendingHeartbeats struct {
	mu   sync.Mutex
	sent map[uint64]time.Duration
	last time.Duration // time of the latest response, or of the start of the stream
}

// recordSend records a heartbeat's send time and returns the time of the latest response.
func (p *pendingHeartbeats) recordSend(sequence uint64, now time.Duration) (last time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sent[sequence] = now
	return p.last
}

// recordResponse returns the send time of the acknowledged heartbeat and forgets that heartbeat.
func (p *pendingHeartbeats) recordResponse(sequence uint64, now time.Duration) (sent time.Duration, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	sent, ok = p.sent[sequence]
	delete(p.sent, sequence)
	p.last = now
	return sent, ok
}

// updateLease extends or revokes the node's lease according to a heartbeat response. The sent
// parameter is the heartbeat's send time.
func (n *Node) updateLease(sent time.Duration, response *peerv1.HeartbeatResponse) {
	switch {
	case response.GetRevoked():
		n.lease.Revoke()
	case response.GetTtlNanos() > 0:
		now := n.config.Clock()
		// Record the remaining lease time only if the node has held a lease before.
		if left := n.lease.Left(now); left != 0 {
			n.margin.recordRenewal(now, left)
		}
		n.lease.Grant(sent, time.Duration(response.GetProofAgeNanos()), time.Duration(response.GetTtlNanos()))
	}
}

// newHeartbeat builds a heartbeat with this node's unreplicated status, such as its pools' free
// space.
func (n *Node) newHeartbeat(sequence uint64) *peerv1.HeartbeatRequest {
	lastIndex, lastTerm := n.engine.LastLog()
	diverged, _ := n.machine.Divergence()
	version, _ := program.Version()
	request := &peerv1.HeartbeatRequest{
		Sequence: sequence, WallTime: n.config.Now().UnixNano(),
		LastLogIndex: lastIndex, LastLogTerm: lastTerm, AppliedIndex: n.engine.Applied(), DivergedAt: diverged, Version: version,
		Links: linksToPB(n.prober.Links()), Absences: absencesToPB(n.downtime.Absences()), PathFaults: pathFaultsToPB(n.router.pathFaults()),
	}
	if err := n.engine.LogError(); err != nil {
		request.LogError = strings.ToValidUTF8(err.Error(), "?")
	}
	for pool, free := range n.config.Free() {
		latency := n.config.Latency(pool)
		request.Pools = append(request.Pools, &peerv1.PoolTelemetry{
			PoolId: string(pool), FreeBytes: free, TypicalLatencyNanos: int64(latency.Typical), SustainedLatencyNanos: int64(latency.Sustained),
		})
	}
	return request
}
