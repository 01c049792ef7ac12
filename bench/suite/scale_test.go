package suite

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// benchBatchCreate creates 10,000 shares with CreateShares, on new servers in each round.
func (r *report) benchBatchCreate(b *testing.B) {
	var committed, available []float64
	for round := range rounds {
		b.Run(fmt.Sprint(round), func(b *testing.B) {
			s := startServers(b, 3, "", noopPools)
			began := time.Now()
			s.createShares(10_000)
			committed = append(committed, time.Since(began).Seconds())
			s.awaitSharesAvailable()
			available = append(available, time.Since(began).Seconds())
		})
	}
	r.addRow(row{
		title: "10,000 shares created in batches", figures: committed, unit: "s", goal: goalAtMost(3),
		detail: fmt.Sprintf("all are available after %s s", formatMeasurement(median(available))),
	})
}

// benchWatchers renames a share repeatedly while 1,000 clients follow its events.
func (r *report) benchWatchers(b *testing.B) {
	const watchers, changes = 1000, 100
	s := startServers(b, 3, "", noopPools)
	api, share := s.leaderClient(), s.createShares(1)[0]
	s.awaitSharesAvailable()
	leader, err := s.Leader(b.Context())
	mustSucceed(b, err)
	idle := measureRounds(func() float64 { return measureIdleCPU(b, leader, 2*time.Second) })
	r.addRow(row{title: "idle leader of three nodes", figures: idle, unit: "% of a core", goal: goalAtMost(2), missAnchor: "idle-nodes"})
	var delivered []float64
	longest := measureRounds(func() float64 {
		now, err := api.Shares().GetShare(b.Context(), &cairnv1.GetShareRequest{Share: share})
		mustSucceed(b, err)
		ctx, cancel := context.WithTimeout(b.Context(), time.Minute)
		defer cancel()
		var following errgroup.Group
		for range watchers {
			stream, err := api.Events().FollowEvents(ctx, &cairnv1.FollowEventsRequest{Id: share, After: now.GetEvent()})
			mustSucceed(b, err)
			following.Go(func() error { return receiveEvents(stream, changes) })
		}
		began := time.Now()
		result, err := runLoad(ctx, 1, changes, func(ctx context.Context, n int) error {
			_, err := api.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: share, Name: new(fmt.Sprint("name-", n))})
			return err
		})
		mustSucceed(b, errors.Join(err, following.Wait()))
		delivered = append(delivered, watchers*changes/time.Since(began).Seconds())
		return toMilliseconds(result.p99)
	})
	r.addRow(row{
		title: "slowest of 100 changes that 1,000 watchers follow", figures: longest, unit: "ms",
		detail: fmt.Sprintf("every watcher gets every event, %.0f/s in all", median(delivered)),
	})
}

func receiveEvents(stream cairnv1.EventService_FollowEventsClient, events int) error {
	for events > 0 {
		message, err := stream.Recv()
		if err != nil {
			return err
		}
		if message.GetEvent() != nil {
			events--
		}
	}
	return nil
}

// benchRestart kills and restarts a node with many replicas in a dir pool, and measures the time
// until it serves all of them again.
func (r *report) benchRestart(b *testing.B) {
	const goalReplicas = 10_000
	s := startServers(b, 1, "30GiB", dirPools)
	server, n := s.Servers()[0], min(goalReplicas, maxShares(b))
	ids, web := s.createShares(n), s.newHTTPClient()
	s.awaitSharesAvailable()
	api := s.leaderClient()
	_, err := runLoad(b.Context(), manyClients, n, func(ctx context.Context, i int) error {
		_, err := api.Access().AllowAccess(ctx, &cairnv1.AllowAccessRequest{Target: &cairnv1.AccessTarget{Share: ids[i]}, Kind: "ip", Who: "127.0.0.0/8", Level: "ro"})
		return err
	})
	mustSucceed(b, err)
	took := measureRounds(func() float64 {
		mustSucceed(b, server.Kill())
		began := time.Now()
		mustSucceed(b, server.Start())
		_, err := runLoad(b.Context(), uploaders, n, func(ctx context.Context, i int) error {
			return awaitShareReadable(ctx, web, "https://"+server.HTTPAddress()+"/shares/"+ids[i]+"/")
		})
		mustSucceed(b, err)
		return time.Since(began).Seconds()
	})
	r.addRow(row{
		title: fmt.Sprintf("node with %d replicas, from its start until all are served", n), figures: took, unit: "s", goal: goalAtMost(5 * float64(n) / goalReplicas),
		detail: "the limit of open files decides how many are tried", missAnchor: "large-states",
	})
	// Measure for over a minute, because each replica is checked once a minute.
	idle := measureIdleCPU(b, server, 70*time.Second)
	r.addRow(row{title: "that node, idle", figures: []float64{idle}, unit: "% of a core", goal: goalAtMost(2), missAnchor: "idle-nodes"})
}

// awaitShareReadable waits until a share can be read.
func awaitShareReadable(ctx context.Context, web *http.Client, url string) error {
	return local.Await(ctx, url, func(ctx context.Context) (bool, error) {
		request, err := http.NewRequestWithContext(ctx, "PROPFIND", url, nil)
		if err != nil {
			return false, local.Fatal(err)
		}
		request.Header.Set("Depth", "0")
		response, err := web.Do(request)
		if err != nil {
			return false, err
		}
		_, err = io.Copy(io.Discard, response.Body)
		return response.StatusCode == http.StatusMultiStatus, errors.Join(err, response.Body.Close())
	})
}
