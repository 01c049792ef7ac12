package suite

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// failoverShareCount returns how many shares fail over together. CAIRN_BENCH_FLEET overrides the
// default of 1000, to which the goal applies.
func failoverShareCount() int {
	if n, err := strconv.Atoi(os.Getenv("CAIRN_BENCH_FLEET")); err == nil && n > 0 {
		return n
	}
	return 1000
}

// fleetClients is the number of concurrent clients, each of which writes to one share after
// another. On a two-core machine, one client per share would mostly measure the load of the
// clients.
const fleetClients = 64

// fleet is a set of shares with two replicas each. All active replicas are on the first of three
// servers.
type fleet struct {
	*processCluster
	ids, passwords []string
}

func startClusterWithShares(b *testing.B, n int) *fleet {
	b.Helper()
	f := &fleet{processCluster: startFailoverCluster(b, "30GiB"), ids: make([]string, n), passwords: make([]string, n)}
	// Fill the other servers' pools, so that all active replicas land on the first server.
	// Placement weighs free space more than an even spread of active replicas.
	for _, other := range f.Servers()[1:] {
		_, err := f.clientFor(other).Shares().CreateShare(b.Context(), &cairnv1.CreateShareRequest{Name: "ballast-" + other.Name, Size: 20 << 30, Zone: other.Zone()})
		f.mustSucceed(err)
	}
	api, err := f.API() // This client reaches whichever server is the leader.
	f.mustSucceed(err)
	group, ctx := errgroup.WithContext(b.Context())
	group.SetLimit(fleetClients)
	for i := range n {
		group.Go(func() error {
			created, err := api.Shares().CreateShare(ctx, &cairnv1.CreateShareRequest{Name: fmt.Sprint("fleet-", i), Size: 1 << 20, Type: "copies", Replicas: 2})
			if err != nil {
				return err
			}
			f.ids[i] = created.GetShare().GetId()
			access, err := api.Access().AllowAccess(ctx, &cairnv1.AllowAccessRequest{
				Target: &cairnv1.AccessTarget{Share: f.ids[i]}, Kind: "user", Who: "bench", Level: "rw",
			})
			f.passwords[i] = access.GetPassword().GetPassword()
			return err
		})
	}
	f.mustSucceed(group.Wait())
	return f
}

// awaitAllSharesInSync waits until every share has its active replica on the first server and a
// standby in sync.
func (f *fleet) awaitAllSharesInSync(n int) {
	f.b.Helper()
	first := f.Servers()[0]
	f.mustSucceed(local.Await(f.b.Context(), "all shares in sync", func(ctx context.Context) (bool, error) {
		seen := 0
		for page := ""; ; {
			response, err := f.clientFor(first).Shares().ListShares(ctx, &cairnv1.ListSharesRequest{PageToken: page, Read: &cairnv1.Read{Stale: true}})
			if err != nil {
				return false, err
			}
			for _, share := range response.GetShares() {
				if !strings.HasPrefix(share.GetName(), "fleet-") {
					continue
				}
				if active := share.GetReplicas()[0]; active.GetNode() != first.Name {
					return false, local.Fatal(fmt.Errorf("share %s has its active replica on %s", share.GetName(), active.GetNode()))
				}
				for _, r := range share.GetReplicas() {
					if r.GetState() == "out_of_sync" || !r.GetSettled() {
						return false, fmt.Errorf("after %d others, share %s on %s is %s: %s", seen, share.GetName(), r.GetNode(), r.GetState(), r.GetFault().GetMessage())
					}
				}
				seen++
			}
			if page = response.GetNextPageToken(); page == "" {
				return seen == n, nil
			}
		}
	}))
}

// newHTTPClient returns an HTTP client that trusts the cluster's CA.
func (s *processCluster) newHTTPClient() *http.Client {
	s.b.Helper()
	ca, err := s.CA()
	s.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}, MaxIdleConnsPerHost: fleetClients},
		Timeout:   time.Minute,
	}
}

// writeToAllShares writes to every share, and returns the time from startedAt until each write
// succeeded. It sends the writes through a server that has no active replica yet. That server holds
// each request until the share is available, as it would for any client.
func (f *fleet) writeToAllShares(startedAt time.Time, through *local.Server) []time.Duration {
	f.b.Helper()
	files := f.newHTTPClient()
	defer files.CloseIdleConnections()
	took := make([]time.Duration, len(f.ids))
	group, ctx := errgroup.WithContext(f.b.Context())
	group.SetLimit(fleetClients)
	for i, id := range f.ids {
		group.Go(func() (err error) {
			for time.Since(startedAt) < 5*time.Minute {
				if err = putOneByte(ctx, files, "https://"+through.HTTPAddress()+"/shares/"+id+"/record", f.passwords[i]); err == nil {
					took[i] = time.Since(startedAt)
					return nil
				}
			}
			return fmt.Errorf("share %s: not writable anywhere: %w", id, err)
		})
	}
	f.mustSucceed(group.Wait())
	return took
}

// putOneByte uploads a one-byte file to url.
func putOneByte(ctx context.Context, files *http.Client, url, password string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, url, strings.NewReader("x"))
	if err != nil {
		return err
	}
	request.SetBasicAuth("bench", password)
	response, err := files.Do(request)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, response.Body)
	if err = errors.Join(err, response.Body.Close()); err == nil && response.StatusCode >= 300 {
		err = errors.New(response.Status)
	}
	return err
}

// benchManySharesFailover kills a node with many active replicas, and measures the time until all
// of its shares are writable on other nodes.
func (r *report) benchManySharesFailover(b *testing.B) {
	n := failoverShareCount()
	f := startClusterWithShares(b, n)
	f.awaitAllSharesInSync(n)
	old, observer := f.Servers()[0], f.Servers()[1]
	startedAt := time.Now()
	baseline := slices.Max(f.writeToAllShares(startedAt, observer))
	f.awaitAllSharesInSync(n)
	startedAt = time.Now()
	f.mustSucceed(old.Kill())
	took := f.writeToAllShares(startedAt, observer)
	all := slices.Max(took)
	down, decided, promoted := f.readFailoverPhaseTimes(observer, startedAt)
	r.addRow(row{
		title: fmt.Sprintf("kill -9 of a node with %d active replicas to a write to each", n), figures: []float64{all.Seconds()}, unit: "s", goal: goalAtMost(15),
		detail: fmt.Sprintf("lease over after %v, decided after %v, taken over after %v; the writes alone: %v", down, decided, promoted, baseline.Round(time.Millisecond)),
	})
}

// readFailoverPhaseTimes derives three durations from the event log: until the node was marked
// down, until the last failover was committed, and until the last new active replica took over.
func (f *fleet) readFailoverPhaseTimes(observer *local.Server, startedAt time.Time) (down, decided, promoted time.Duration) {
	f.b.Helper()
	for after, more := uint64(0), true; more; {
		events, err := f.clientFor(observer).Events().ListEvents(f.b.Context(), &cairnv1.ListEventsRequest{
			Project: "*", Since: startedAt.UTC().Format(time.RFC3339Nano), After: after, Read: &cairnv1.Read{Stale: true},
		})
		f.mustSucceed(err)
		more = len(events.GetEvents()) > 0
		for _, event := range events.GetEvents() {
			after = event.GetSeq()
			at, err := time.Parse(time.RFC3339Nano, event.GetAt())
			f.mustSucceed(err)
			took := at.Sub(startedAt).Round(time.Millisecond)
			switch event.GetKind() {
			case "node.down":
				down = took
			case "share.failover":
				decided = max(decided, took)
			case "share.taken_over":
				promoted = max(promoted, took)
			}
		}
	}
	return down, decided, promoted
}
