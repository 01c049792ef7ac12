package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// debounceDelay is how long a refresh waits after the first event, because events tend to come
	// in bursts.
	debounceDelay = 150 * time.Millisecond
	// cooldownFactor is the length of the pause after a refresh, as a multiple of the time that the
	// refresh took.
	cooldownFactor = 10
	// sendTimeout is the deadline for writing one message to the browser.
	sendTimeout = 10 * time.Second
	// maxWatches limits how many API calls one browser page may watch. No page needs this many.
	maxWatches = 16
)

// handleLiveUpdates streams a page's initial data and later changes as server-sent events.
func (c *Console) handleLiveUpdates(w http.ResponseWriter, r *http.Request) {
	s, _, err := c.authenticate(w, r)
	if errors.Is(err, cairn.ErrUnavailable) {
		writeError(w, httpStatusForError(err), err)
		return
	}
	if err != nil {
		// Status 204 stops the browser from reconnecting. The page then queries its session to
		// learn why.
		w.WriteHeader(http.StatusNoContent)
		return
	}
	release, err := c.pages.reservePageSlot(s.User)
	if err != nil {
		writeError(w, httpStatusForError(err), err)
		return
	}
	defer release()
	ctx, api := c.apiConnForUser(r, s.Person)
	ctx, cancel := context.WithDeadline(ctx, s.expiresAt())
	defer cancel()
	defer context.AfterFunc(c.closing, cancel)()
	l := &stream{w: w, control: http.NewResponseController(w), api: api}
	follow, err := l.subscribeToEvents(ctx, r)
	if err != nil {
		writeError(w, httpStatusForError(err), err)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // Otherwise nginx holds events until its buffer is full.
	// The browser reconnects automatically. Clear its last event ID so that it starts from scratch,
	// because the events after that ID may have been evicted.
	if l.writeAndFlush("retry: 1000\n\n") == nil && l.forwardUpdates(ctx, follow) != nil {
		// Ignore the error. If this write is lost, the browser merely tries to resume from its last
		// event first.
		_ = l.writeAndFlush("id:\n\n")
	}
}

// stream is the server-sent event stream of one open page.
type stream struct {
	api         grpc.ClientConnInterface
	watches     []*watch
	showsEvents bool // whether the page displays events

	seq     atomic.Uint64 // sequence number of the newest event that was sent or skipped
	mu      sync.Mutex
	w       http.ResponseWriter
	control *http.ResponseController
}

// subscribeToEvents subscribes a browser page to the API's event stream. It first parses the page's
// event filter, and the API calls that the page wants to keep refreshed.
func (l *stream) subscribeToEvents(ctx context.Context, r *http.Request) (pb.EventService_FollowEventsClient, error) {
	query := r.URL.Query()
	if len(query["watch"]) > maxWatches {
		return nil, fmt.Errorf("page: watches %d calls, at most %d are allowed: %w", len(query["watch"]), maxWatches, cairn.ErrInvalid)
	}
	for i, text := range query["watch"] {
		one, err := newWatch(i, text)
		if err != nil {
			return nil, err
		}
		l.watches = append(l.watches, one)
	}
	history, err := strconv.ParseUint("0"+query.Get("history"), 10, 32)
	if err != nil {
		return nil, fmt.Errorf("history %q: want a number: %w", query.Get("history"), cairn.ErrInvalid)
	}
	l.showsEvents = history > 0
	client, project, resource := pb.NewEventServiceClient(l.api), query.Get("project"), query.Get("resource")
	if last, err := strconv.ParseUint(r.Header.Get("Last-Event-ID"), 10, 64); err == nil {
		l.seq.Store(last)
	} else if resource == "" {
		first, err := seqBeforeRecentEvents(ctx, client, project, history)
		if err != nil {
			return nil, err
		}
		l.seq.Store(first)
	}
	return client.FollowEvents(ctx, &pb.FollowEventsRequest{After: l.seq.Load(), Project: project, Resource: resource})
}

// seqBeforeRecentEvents returns the sequence number just before the last N events, where N is the
// history parameter. It returns 0 if the cluster retains at most N events.
func seqBeforeRecentEvents(ctx context.Context, client pb.EventServiceClient, project string, history uint64) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	request := &pb.ListEventsRequest{PageSize: 1, Project: project, Read: &pb.Read{Stale: true}}
	response, err := client.ListEvents(ctx, request)
	if err != nil || response.GetNewest() <= history {
		return 0, err
	}
	request.After = response.GetNewest() - history
	if _, err := client.ListEvents(ctx, request); err != nil {
		return 0, nil // Older events have been discarded, so start at the oldest retained one.
	}
	return request.After, nil
}

// forwardUpdates forwards events to the page. It refreshes the watched API calls after each event
// and each heartbeat.
func (l *stream) forwardUpdates(ctx context.Context, follow pb.EventService_FollowEventsClient) error {
	messages, recvErr := make(chan *pb.FollowEventsResponse), make(chan error, 1)
	go func() {
		for {
			message, err := follow.Recv()
			if err != nil {
				recvErr <- err
				return
			}
			select {
			case messages <- message:
			case <-ctx.Done():
				return
			}
		}
	}()
	next, isScheduled, cooldownEnd := time.NewTimer(0), true, time.Time{}
	defer next.Stop()
	for {
		select {
		case message := <-messages:
			if err := l.forwardEvent(message); err != nil {
				return err
			}
			if !isScheduled {
				isScheduled = true
				next.Reset(max(debounceDelay, time.Until(cooldownEnd)))
			}
		case <-next.C:
			isScheduled = false
			start := time.Now()
			if err := l.refreshWatches(ctx); err != nil {
				return err
			}
			cooldownEnd = time.Now().Add(cooldownFactor * time.Since(start))
		case err := <-recvErr:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// forwardEvent sends an event or a heartbeat to the page.
func (l *stream) forwardEvent(message *pb.FollowEventsResponse) error {
	l.seq.Store(message.GetSeq())
	if message.GetEvent() == nil {
		return l.sendEvent("alive", struct{}{})
	}
	if !l.showsEvents {
		return nil
	}
	text, err := protojson.Marshal(message.GetEvent())
	if err != nil {
		return err
	}
	return l.sendEvent("event", json.RawMessage(text))
}

// refreshWatches repeats all API calls that the page watches. They run concurrently, so that a slow
// call does not delay the others.
func (l *stream) refreshWatches(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, one := range l.watches {
		group.Go(func() error {
			return one.pollAndSendChanges(ctx, l.api, func(u update) error { return l.sendEvent("update", u) })
		})
	}
	return group.Wait()
}

func (l *stream) sendEvent(event string, data any) error {
	text, err := json.Marshal(data)
	if err != nil {
		return err
	}
	return l.writeAndFlush("id: %d\nevent: %s\ndata: %s\n\n", l.seq.Load(), event, text)
}

func (l *stream) writeAndFlush(format string, args ...any) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.control.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(l.w, format, args...); err != nil {
		return err
	}
	return l.control.Flush()
}
