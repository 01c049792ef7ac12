package attach

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
)

const (
	ms       = time.Millisecond
	failover = 2600 * ms // when the fake cluster's response changes
	outage   = 10 * time.Minute
)

// fakeCluster reports one URL before the failover and another after it. A URL names the behavior
// of its server.
type fakeCluster struct {
	before, after string
	// delay returns how long the response to the nth query takes.
	delay func(n int64) time.Duration

	start                time.Time
	queries, dials, open atomic.Int64
}

func wait(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *fakeCluster) query(ctx context.Context) (string, error) {
	n, url := c.queries.Add(1), c.before
	if time.Since(c.start) >= failover {
		url = c.after
	}
	if c.delay != nil {
		if err := wait(ctx, c.delay(n)); err != nil {
			return "", err
		}
	}
	switch url {
	case "detached":
		return "", cairn.ErrNotFound
	case "no quorum":
		return "", cairn.ErrUnavailable
	}
	return url, nil
}

func (c *fakeCluster) dial(ctx context.Context, url string) (*nbd.Client, error) {
	c.dials.Add(1)
	switch {
	case url == "silent":
		return nil, errors.Join(wait(ctx, attemptTimeout), cairn.ErrTimeout)
	case url == "refusing", url == "restarting" && time.Since(c.start) < failover:
		return nil, errors.Join(wait(ctx, 10*ms), cairn.ErrUnavailable)
	case url == "distant":
		<-time.After(100 * ms)
	}
	c.open.Add(1)
	return &nbd.Client{State: nbd.State{Verifier: url, IsForwarded: url == "forwarder"}}, nil
}

// run calls test in a bubble, with a context that expires after a long outage.
func (c *fakeCluster) run(t *testing.T, name string, test func(context.Context, *testing.T, *locator)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), outage)
			defer cancel()
			c.start = time.Now()
			test(ctx, t, &locator{query: c.query, dial: c.dial, close: func(*nbd.Client) error { c.open.Add(-1); return nil }})
			queries, dials := c.queries.Load(), c.dials.Load()
			if queries > 200 || dials > 200 {
				t.Errorf("%d queries and %d dials, want at most 200 each", queries, dials)
			}
			<-time.After(time.Minute)
			if extra := c.queries.Load() - queries; extra > 1 {
				t.Errorf("%d queries after the call returned", extra)
			}
		})
	})
}

// everyThirdHangs is the delay in a cluster of three nodes, one of which is stopped.
func everyThirdHangs(n int64) time.Duration {
	if n%3 == 0 {
		return time.Hour
	}
	return 0
}

func TestWaitForMove(t *testing.T) {
	for name, test := range map[string]struct {
		cluster  *fakeCluster
		location string
		within   time.Duration // 0 if the volume has not moved
	}{
		"moved":            {&fakeCluster{before: "a", after: "b"}, "a", 2750 * ms},
		"stopped API node": {&fakeCluster{before: "a", after: "b", delay: everyThirdHangs}, "a", 3000 * ms},
		"slow cluster":     {&fakeCluster{before: "a", after: "b", delay: func(int64) time.Duration { return 2000 * ms }}, "a", 15000 * ms},
		"detached":         {&fakeCluster{before: "a", after: "detached"}, "a", 2750 * ms},
		"slow server":      {&fakeCluster{before: "a", after: "a"}, "a", 0},
		"not served":       {&fakeCluster{before: "a", after: ""}, "a", 0},
		"no quorum":        {&fakeCluster{before: "no quorum", after: "a"}, "a", 0},
		"unknown location": {&fakeCluster{before: "a", after: "a"}, "", 0},
		"overtaken response": {&fakeCluster{before: "a", after: "b", delay: func(n int64) time.Duration {
			switch {
			case n < 11:
				return time.Hour
			case n == 11: // the last query before the failover
				return 900 * ms
			}
			return 0
		}}, "b", 0},
	} {
		test.cluster.run(t, name, func(ctx context.Context, t *testing.T, l *locator) {
			l.dialed, l.location = "forwarder", test.location
			hasMoved, took := l.waitForMove(ctx), time.Since(test.cluster.start)
			if hasMoved != (test.within > 0) || hasMoved && (took < failover || took > test.within) {
				t.Errorf("waitForMove() = %t after %v, want a move within %v", hasMoved, took, test.within)
			}
			if hasMoved && test.cluster.after == "b" && l.location != "b" {
				t.Errorf("location is %q, want the new one", l.location)
			}
		})
	}
}

func TestMoveSkipsSilentServer(t *testing.T) {
	for name, test := range map[string]struct{ dialed, moved, want string }{
		"direct":    {"a", "distant", "distant"},
		"forwarded": {"forwarder", "refusing", "forwarder"},
	} {
		(&fakeCluster{before: test.moved}).run(t, name, func(ctx context.Context, t *testing.T, l *locator) {
			l.dialed, l.location = test.dialed, "a"
			l.waitForMove(ctx)
			if _, err := l.connect(ctx); err != nil || l.dialed != test.want {
				t.Errorf("connected to %q (%v), want %q", l.dialed, err, test.want)
			}
		})
	}
}

func TestConnect(t *testing.T) {
	for name, test := range map[string]struct {
		cluster        *fakeCluster
		last           string
		want, location string
		err            error
		within         time.Duration
	}{
		"first connection":      {cluster: &fakeCluster{before: "b"}, want: "b", location: "b"},
		"without the cluster":   {cluster: &fakeCluster{before: "no quorum"}, last: "a", want: "a", location: "a"},
		"restart":               {cluster: &fakeCluster{}, last: "restarting", want: "restarting", location: "restarting", within: 2750 * ms},
		"killed":                {cluster: &fakeCluster{before: "refusing", after: "b"}, last: "refusing", want: "b", location: "b", within: 2750 * ms},
		"stopped":               {cluster: &fakeCluster{before: "silent", after: "b", delay: everyThirdHangs}, last: "silent", want: "b", location: "b", within: 3000 * ms},
		"direct is preferred":   {cluster: &fakeCluster{before: "distant"}, last: "forwarder", want: "distant", location: "distant", within: 100 * ms},
		"direct is refused":     {cluster: &fakeCluster{before: "refusing"}, last: "forwarder", want: "forwarder", location: "refusing", within: 10 * ms},
		"direct is silent":      {cluster: &fakeCluster{before: "silent"}, last: "forwarder", want: "forwarder", location: "silent", within: directTimeout},
		"forwarded, no cluster": {cluster: &fakeCluster{before: "no quorum"}, last: "forwarder", want: "forwarder", within: directTimeout},
		"loser is closed":       {cluster: &fakeCluster{before: "b", delay: func(int64) time.Duration { return ms }}, last: "distant", want: "b", location: "b", within: ms},
		"detached":              {cluster: &fakeCluster{before: "silent", after: "detached"}, last: "silent", err: cairn.ErrNotFound, within: 2750 * ms},
		"long outage":           {cluster: &fakeCluster{before: "refusing", after: "refusing"}, last: "refusing", err: context.DeadlineExceeded, within: outage},
	} {
		test.cluster.run(t, name, func(ctx context.Context, t *testing.T, l *locator) {
			l.dialed, l.location = test.last, test.last
			server, err := l.connect(ctx)
			if took := time.Since(test.cluster.start); !errors.Is(err, test.err) || took > test.within {
				t.Fatalf("connect() = %v after %v, want %v within %v", err, took, test.err, test.within)
			}
			if err != nil {
				return
			}
			if got := server.State.Verifier; got != test.want || l.dialed != got || l.location != test.location {
				t.Errorf("connected to %q, recorded as %q at %q; want %q at %q", got, l.dialed, l.location, test.want, test.location)
			}
			if <-time.After(time.Second); test.cluster.open.Load() != 1 {
				t.Errorf("%d connections are open, want 1", test.cluster.open.Load())
			}
		})
	}
}
