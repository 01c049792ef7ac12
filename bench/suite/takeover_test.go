package suite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// failoverRepetitions returns how many times benchTakeover kills a node. CAIRN_BENCH_TAKEOVERS
// overrides the default. The documented guarantee refers to 50 kills.
func failoverRepetitions() int {
	if n, err := strconv.Atoi(os.Getenv("CAIRN_BENCH_TAKEOVERS")); err == nil && n > 0 {
		return n
	}
	return rounds
}

// processCluster is a cluster of real server processes with default timing. The password field is
// the password for the share named "bench", if that share exists.
type processCluster struct {
	*local.Cluster
	b        *testing.B
	password string
}

func startWithReplicatedShare(b *testing.B) *processCluster {
	b.Helper()
	s := startFailoverCluster(b, "10GiB")
	api := s.clientFor(s.Servers()[0])
	_, err := api.Shares().CreateShare(b.Context(), &cairnv1.CreateShareRequest{Name: "bench", Size: 1 << 30, Type: "copies", Replicas: 3})
	s.mustSucceed(err)
	access, err := api.Access().AllowAccess(b.Context(), &cairnv1.AllowAccessRequest{
		Target: &cairnv1.AccessTarget{Share: "bench"}, Kind: "user", Who: "bench", Level: "rw",
	})
	s.mustSucceed(err)
	s.password = access.GetPassword().GetPassword()
	return s
}

// startFailoverCluster starts three servers and creates a share type with automatic failover.
func startFailoverCluster(b *testing.B, poolSize string) *processCluster {
	b.Helper()
	s := startServers(b, 3, poolSize, dirPools)
	_, err := s.leaderClient().Types().CreateType(b.Context(), &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{
		Name: "copies", Format: "files", Specs: map[string]string{"replication_type": "dr", "failover": "auto"},
	}})
	s.mustSucceed(err)
	return s
}

func (s *processCluster) mustSucceed(err error) {
	s.b.Helper()
	if err != nil {
		s.b.Fatal(err)
	}
}

func (s *processCluster) clientFor(server *local.Server) *client.Client {
	s.b.Helper()
	api, err := s.API(server)
	s.mustSucceed(err)
	return api
}

// awaitReplicasInSync waits until all three replicas are in their desired state and in sync. It
// returns the active replica's server and a standby's server.
func (s *processCluster) awaitReplicasInSync(share string) (active, other *local.Server) {
	s.b.Helper()
	s.mustSucceed(local.Await(s.b.Context(), "three replicas in sync", func(ctx context.Context) (bool, error) {
		response, err := s.clientFor(s.Servers()[0]).Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: share})
		replicas := response.GetShare().GetReplicas()
		for _, r := range replicas {
			if r.GetState() == "out_of_sync" || !r.GetSettled() {
				return false, fmt.Errorf("%s is %s: %s", r.GetNode(), r.GetState(), r.GetFault().GetMessage())
			}
		}
		if len(replicas) == 3 {
			active, other = s.Server(replicas[0].GetNode()), s.Server(replicas[1].GetNode())
		}
		return len(replicas) == 3 && len(response.GetShare().GetLocations()) > 0, err
	}))
	return active, other
}

// awaitWriteOnNewServer waits until the share has moved away from the server old and accepts a
// write. It returns the time of that write. It looks up the share's location on the observer
// server.
func (s *processCluster) awaitWriteOnNewServer(observer, old *local.Server) time.Time {
	s.b.Helper()
	ca, err := s.CA()
	s.mustSucceed(err)
	ctx, cancel := context.WithTimeout(s.b.Context(), time.Minute)
	defer cancel()
	last := errors.New("the share did not move")
	for ; ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
		response, err := s.clientFor(observer).Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: "bench", Read: &cairnv1.Read{Stale: true}})
		share := response.GetShare()
		if err != nil || share.GetReplicas()[0].GetNode() == old.Name || len(share.GetLocations()) == 0 {
			continue
		}
		files, err := dav.New(dav.Config{
			URL: share.GetLocations()[0].GetUrl(), CA: ca, User: "bench", Password: s.password, Connections: 1, Timeout: 500 * time.Millisecond,
		})
		s.mustSucceed(err)
		last = files.Put(ctx, "record", strings.NewReader("x"), 1)
		files.Close()
		if last == nil {
			return time.Now()
		}
	}
	s.b.Fatalf("not writable anywhere: %v", last)
	return time.Time{}
}

// takeoverPhases holds the time from the kill to each phase of a failover.
type takeoverPhases struct {
	down, decided, promoted, writable time.Duration
}

func (s *processCluster) measureTakeover() takeoverPhases {
	s.b.Helper()
	old, observer := s.awaitReplicasInSync("bench")
	began := time.Now()
	s.mustSucceed(old.Kill())
	p := takeoverPhases{writable: s.awaitWriteOnNewServer(observer, old).Sub(began)}
	events, err := s.clientFor(observer).Events().ListEvents(s.b.Context(), &cairnv1.ListEventsRequest{
		Project: "*", Since: began.UTC().Format(time.RFC3339Nano), Read: &cairnv1.Read{Stale: true},
	})
	s.mustSucceed(err)
	for _, event := range events.GetEvents() {
		at, err := time.Parse(time.RFC3339Nano, event.GetAt())
		s.mustSucceed(err)
		// Event times are comparable with began, because all servers use this machine's clock.
		switch event.GetKind() {
		case "node.down":
			p.down = at.Sub(began)
		case "share.failover":
			p.decided = at.Sub(began)
		case "share.taken_over":
			p.promoted = at.Sub(began)
		}
	}
	s.mustSucceed(s.Revive(s.b.Context(), old))
	return p
}

// benchTakeover measures the time from killing a share's active node until the share is writable on
// another node. It also measures the planned promotion of an idle share.
func (r *report) benchTakeover(b *testing.B) {
	s := startWithReplicatedShare(b)
	var all []takeoverPhases
	for range failoverRepetitions() {
		all = append(all, s.measureTakeover())
	}
	part := func(phase func(takeoverPhases) time.Duration) []float64 {
		return mapToFloats(all, func(p takeoverPhases) float64 { return phase(p).Seconds() })
	}
	r.addRow(row{
		title: "kill -9 of a share's node to a write elsewhere", figures: part(func(p takeoverPhases) time.Duration { return p.writable }), unit: "s", goal: goalAtMost(5),
		detail: fmt.Sprintf("lease over after %.2f s, decided after %.2f s, taken over after %.2f s", median(part(func(p takeoverPhases) time.Duration { return p.down })),
			median(part(func(p takeoverPhases) time.Duration { return p.decided })), median(part(func(p takeoverPhases) time.Duration { return p.promoted }))),
	})
	r.addRow(row{title: "planned promotion of an idle share to a write at its new place", figures: measureRounds(s.measurePromotion), unit: "s", goal: goalAtMost(1)})
}

// measurePromotion returns the seconds from a planned promotion until the share is writable again.
func (s *processCluster) measurePromotion() float64 {
	s.b.Helper()
	old, _ := s.awaitReplicasInSync("bench")
	began := time.Now()
	_, err := s.clientFor(old).Replicas().PromoteShare(s.b.Context(), &cairnv1.PromoteShareRequest{Share: "bench"})
	s.mustSucceed(err)
	return s.awaitWriteOnNewServer(old, old).Sub(began).Seconds()
}
