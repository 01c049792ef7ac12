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
	// settle is how long a pass waits for more events after the first, which seldom comes alone.
	settle = 150 * time.Millisecond
	// rest is how much longer than a pass the pause after it is.
	rest = 10
	// sendTime is how long a browser may take for one message.
	sendTime = 10 * time.Second
	// maxWatches is more than any page has.
	maxWatches = 16
)

// live is all that a page shows, and what changes in it, as server-sent events.
func (c *Console) live(w http.ResponseWriter, r *http.Request) {
	s, _, err := c.sessionOf(w, r)
	if errors.Is(err, cairn.ErrUnavailable) {
		refuse(w, statusOf(err), err)
		return
	}
	if err != nil {
		w.WriteHeader(http.StatusNoContent) // tells the browser not to connect again; the page finds out why
		return
	}
	release, err := c.pages.acquire(s.User)
	if err != nil {
		refuse(w, statusOf(err), err)
		return
	}
	defer release()
	ctx, api := c.connect(r, s.Person)
	ctx, cancel := context.WithDeadline(ctx, s.ends())
	defer cancel()
	defer context.AfterFunc(c.closing, cancel)()
	l := &stream{w: w, control: http.NewResponseController(w), api: api}
	follow, err := l.open(ctx, r)
	if err != nil {
		refuse(w, statusOf(err), err)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	// The browser connects again by itself. It begins anew then: the events after the last one may not be kept any more.
	if l.write("retry: 1000\n\n") == nil && l.run(ctx, follow) != nil {
		_ = l.write("id:\n\n") // if it does not hear this, it tries with the last event first
	}
}

// stream is one page that is being shown.
type stream struct {
	api     grpc.ClientConnInterface
	watches []*watch
	events  bool // the page shows them

	seq     atomic.Uint64 // of the newest event that the page has, or does not want
	mu      sync.Mutex
	w       http.ResponseWriter
	control *http.ResponseController
}

// open reads what the page wants, and begins to follow the events.
func (l *stream) open(ctx context.Context, r *http.Request) (pb.EventService_FollowEventsClient, error) {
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
	l.events = history > 0
	client, project, resource := pb.NewEventServiceClient(l.api), query.Get("project"), query.Get("resource")
	if last, err := strconv.ParseUint(r.Header.Get("Last-Event-ID"), 10, 64); err == nil {
		l.seq.Store(last)
	} else if resource == "" {
		first, err := before(ctx, client, project, history)
		if err != nil {
			return nil, err
		}
		l.seq.Store(first)
	}
	return client.FollowEvents(ctx, &pb.FollowEventsRequest{After: l.seq.Load(), Project: project, Resource: resource})
}

// before is the event after which the newest ones begin, as many as history says; 0 if no more than that are kept.
func before(ctx context.Context, client pb.EventServiceClient, project string, history uint64) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	request := &pb.ListEventsRequest{PageSize: 1, Project: project, Read: &pb.Read{Stale: true}}
	answer, err := client.ListEvents(ctx, request)
	if err != nil || answer.GetNewest() <= history {
		return 0, err
	}
	request.After = answer.GetNewest() - history
	if _, err := client.ListEvents(ctx, request); err != nil {
		return 0, nil // it is not kept any more
	}
	return request.After, nil
}

// run follows the events. After each one, and with each sign of life, it looks whether something else has changed.
func (l *stream) run(ctx context.Context, follow pb.EventService_FollowEventsClient) error {
	heard, ended := make(chan *pb.FollowEventsResponse), make(chan error, 1)
	go func() {
		for {
			message, err := follow.Recv()
			if err != nil {
				ended <- err
				return
			}
			select {
			case heard <- message:
			case <-ctx.Done():
				return
			}
		}
	}()
	next, waiting, rested := time.NewTimer(0), true, time.Time{}
	defer next.Stop()
	for {
		select {
		case message := <-heard:
			if err := l.hear(message); err != nil {
				return err
			}
			if !waiting {
				waiting = true
				next.Reset(max(settle, time.Until(rested)))
			}
		case <-next.C:
			waiting = false
			began := time.Now()
			if err := l.pass(ctx); err != nil {
				return err
			}
			rested = time.Now().Add(rest * time.Since(began))
		case err := <-ended:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l *stream) hear(message *pb.FollowEventsResponse) error {
	l.seq.Store(message.GetSeq())
	if message.GetEvent() == nil {
		return l.send("alive", struct{}{})
	}
	if !l.events {
		return nil
	}
	text, err := protojson.Marshal(message.GetEvent())
	if err != nil {
		return err
	}
	return l.send("event", json.RawMessage(text))
}

// pass makes all calls at once: one that takes long holds no other up.
func (l *stream) pass(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, one := range l.watches {
		group.Go(func() error {
			return one.look(ctx, l.api, func(u update) error { return l.send("update", u) })
		})
	}
	return group.Wait()
}

func (l *stream) send(event string, data any) error {
	text, err := json.Marshal(data)
	if err != nil {
		return err
	}
	return l.write("id: %d\nevent: %s\ndata: %s\n\n", l.seq.Load(), event, text)
}

func (l *stream) write(format string, args ...any) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.control.SetWriteDeadline(time.Now().Add(sendTime)); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(l.w, format, args...); err != nil {
		return err
	}
	return l.control.Flush()
}
