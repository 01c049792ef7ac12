package attach

import (
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
)

const (
	minRetryInterval = 250 * time.Millisecond
	maxRetryInterval = 5 * time.Second
	// directTimeout is how long a forwarded connection stays unused while a direct one is tried.
	directTimeout = 2 * time.Second
)

// retryInterval returns the pause between attempts in an outage that has lasted for elapsed. It is
// short for as long as a failover takes, and then grows to spare the cluster.
func retryInterval(elapsed time.Duration) time.Duration {
	return min(max(elapsed/20, minRetryInterval), maxRetryInterval)
}

// locator finds the server of a volume. Its methods must not run concurrently, but they call the
// callbacks concurrently.
type locator struct {
	// query returns the URL at which the cluster serves the volume, or "" if it does not. All
	// errors except cairn.ErrNotFound and errNotRelayed are retryable.
	query func(context.Context) (string, error)
	dial  func(ctx context.Context, url string) (*nbd.Client, error)
	close func(*nbd.Client) error

	dialed   string // URL of the last connection, whose node may forward it
	location string // last known URL of the serving node, or ""
}

// report is the outcome of a query.
type report struct {
	url       string
	err       error // nil, or an error that is not retryable
	startedAt time.Time
}

// poll queries the cluster until ctx is done. No query waits for an earlier one, which may hang on
// a stopped node: the client sends each to the next node.
func (l *locator) poll(ctx context.Context) <-chan report {
	results, reports := make(chan report), make(chan report)
	go func() {
		start, next := time.Now(), time.NewTimer(0)
		defer next.Stop()
		var latest report
		var out chan<- report // nil unless latest is undelivered
		for {
			select {
			case <-next.C:
				interval := retryInterval(time.Since(start))
				next.Reset(interval)
				// The timeout grows too, so that a slow cluster can eventually respond.
				go l.queryOnce(ctx, min(4*interval, attemptTimeout), results)
			case result := <-results:
				if result.startedAt.After(latest.startedAt) { // An overtaken response may be outdated.
					latest, out = result, reports
				}
			case out <- latest:
				out = nil
			case <-ctx.Done():
				return
			}
		}
	}()
	return reports
}

func (l *locator) queryOnce(ctx context.Context, timeout time.Duration, results chan<- report) {
	attempt, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := report{startedAt: time.Now()}
	if result.url, result.err = l.query(attempt); result.err != nil && !errors.Is(result.err, cairn.ErrNotFound) && !errors.Is(result.err, errNotRelayed) {
		return
	}
	select {
	case results <- result:
	case <-ctx.Done():
	}
}

// waitForMove returns true when another node serves the volume or the attachment has been removed,
// and false when ctx is done.
func (l *locator) waitForMove(ctx context.Context) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for reports := l.poll(ctx); ; {
		select {
		case found := <-reports:
			switch {
			case found.err != nil:
				return true
			case found.url == "": // There is no better server, and this one may continue.
			case l.location == "":
				l.location = found.url
			case found.url != l.location:
				if l.dialed == l.location { // The old server may still complete a handshake.
					l.dialed = found.url
				}
				l.location = found.url
				return true
			}
		case <-ctx.Done():
			return false
		}
	}
}

// dialResult is the outcome of a dial. server is nil if the dial failed.
type dialResult struct {
	url    string
	server *nbd.Client
}

// connect dials the volume's last URL and the one that the cluster reports, concurrently, so that a
// silent address delays nothing. It retries until it succeeds or the attachment is removed.
func (l *locator) connect(ctx context.Context) (*nbd.Client, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, isDialing := make(chan dialResult), make(map[string]bool)
	startDial := func(url string) {
		if url != "" && !isDialing[url] {
			isDialing[url] = true
			go l.dialOnce(ctx, url, results)
		}
	}
	var (
		forwarded     *nbd.Client // used if the serving node is unreachable from this machine
		directExpired <-chan time.Time
		reported      string // the cluster's last response during this call
	)
	// No request was sent on the forwarded connection, so closing it loses nothing.
	closeForwarded := func() {
		if forwarded != nil {
			_ = l.close(forwarded)
		}
	}
	start, retry, reports := time.Now(), time.NewTimer(0), l.poll(ctx)
	defer retry.Stop()
	for {
		select {
		case <-retry.C:
			retry.Reset(retryInterval(time.Since(start)))
			startDial(l.location)
			if forwarded == nil {
				startDial(l.dialed)
			}
		case found := <-reports:
			if found.err != nil {
				closeForwarded()
				return nil, found.err
			}
			if reported = found.url; reported != l.location {
				l.location = reported
				startDial(reported)
			}
		case result := <-results:
			delete(isDialing, result.url)
			switch {
			case result.server == nil:
				if forwarded != nil && result.url == reported {
					return forwarded, nil
				}
			case !result.server.State.IsForwarded:
				closeForwarded()
				l.dialed, l.location = result.url, result.url
				return result.server, nil
			case forwarded == nil:
				l.dialed, forwarded, directExpired = result.url, result.server, time.After(directTimeout)
			default:
				_ = l.close(result.server)
			}
		case <-directExpired:
			l.location = reported // An older location would look like a move in the next silence.
			return forwarded, nil
		case <-ctx.Done():
			closeForwarded()
			return nil, ctx.Err()
		}
	}
}

func (l *locator) dialOnce(ctx context.Context, url string, results chan<- dialResult) {
	server, _ := l.dial(ctx, url) // The caller retries after any error.
	select {
	case results <- dialResult{url, server}:
	case <-ctx.Done():
		if server != nil {
			_ = l.close(server)
		}
	}
}
