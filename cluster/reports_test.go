package cluster

import (
	"testing"
	"time"

	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// TestPoolMissingFromHeartbeatHasUnknownSpace checks that the leader forgets the free space of a
// pool that a heartbeat omits, because such a pool is unresponsive.
func TestPoolMissingFromHeartbeatHasUnknownSpace(t *testing.T) {
	r := newHeartbeatReports(func() time.Duration { return 0 })
	sendHeartbeat := func(pools ...string) {
		request := &peerv1.HeartbeatRequest{}
		for _, pool := range pools {
			request.Pools = append(request.Pools, &peerv1.PoolTelemetry{PoolId: pool, FreeBytes: 5})
		}
		r.recordHeartbeat("n1", request, time.Time{})
	}
	sendHeartbeat("n1/a", "n1/b", "n2/a")
	sendHeartbeat("n1/a")
	if a, b, other := r.freeBytes("n1/a"), r.freeBytes("n1/b"), r.freeBytes("n2/a"); a != 5 || b != -1 || other != -1 {
		t.Errorf("free: %d, %d, %d; want 5, and -1 for the omitted pool and for another node's pool", a, b, other)
	}
}
