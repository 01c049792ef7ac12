package server

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type eventService struct {
	pb.UnimplementedEventServiceServer
	*Server
}

// eventFilter selects the events that a caller requested.
type eventFilter struct {
	project         cairn.ProjectID // empty selects all projects and cluster events
	id              string          // resource ID; empty selects all resources
	includeChildren bool            // also select events of the share's snapshots and replicas
	since           int64
	// visible restricts events to these projects. If nil, there is no restriction.
	visible []cairn.ProjectID
}

// newEventFilter returns the filter for a request's project and resource ID. A request with an ID
// needs no project.
func (c *caller) newEventFilter(project, id string) (eventFilter, error) {
	if id != "" && project == "" {
		return eventFilter{project: c.soleVisibleProject(), visible: c.visible, id: id}, nil
	}
	in, err := c.resolveMultiProjectList(project)
	return eventFilter{project: in, visible: c.visible, id: id}, err
}

func (s eventFilter) matches(e *cairn.Event) bool {
	return (s.project == "" || e.Project == s.project) && (s.visible == nil || slices.Contains(s.visible, e.Project)) && e.At >= s.since &&
		(s.id == "" || e.Ref.ID == s.id || s.includeChildren && string(e.Share) == s.id)
}

// candidateEvents yields the events that may match the filter, oldest first. It starts after the
// given sequence number.
func (s eventFilter) candidateEvents(v *fsm.View, after uint64) iter.Seq[*cairn.Event] {
	if s.project == "" {
		return v.Events(after)
	}
	return v.EventsOf(s.project, after)
}

// newResourceFilter returns a filter for the events of one resource, given as kind/name or kind/ID.
// It finds a deleted resource by the name that it had when it was deleted.
func (c *caller) newResourceFilter(v *fsm.View, resource, project string) (eventFilter, error) {
	kind, name, _ := strings.Cut(resource, "/")
	if kind == "" || name == "" {
		return eventFilter{}, fmt.Errorf("resource %s: want kind/name, such as share/docs: %w", quoteTruncated(resource), cairn.ErrInvalid)
	}
	history := eventFilter{project: c.soleVisibleProject(), visible: c.visible, includeChildren: true}
	if isID(name) {
		history.id = strings.ToLower(name)
		return history, nil
	}
	// Do not call findResource for a group snapshot, because it would return the snapshot of one
	// member share instead.
	if cairn.Kind(kind) != cairn.KindGroupSnapshot {
		if about, err := c.findResource(v, resource, project); err == nil {
			history.id = about.id()
			return history, nil
		}
	}
	in, err := c.resolveMultiProjectList(project)
	if err != nil {
		return eventFilter{}, err
	}
	for e := range history.candidateEvents(v, 0) {
		if e.Ref.Kind == cairn.Kind(kind) && e.Ref.Name == name && c.canSee(e.Project) && (in == "" || e.Project == "" || e.Project == in) {
			history.id = e.Ref.ID
		}
	}
	if history.id == "" {
		return eventFilter{}, fmt.Errorf("resource %s: does not exist, and has no events: %w", quoteTruncated(resource), cairn.ErrNotFound)
	}
	return history, nil
}

// id returns the ID of the resource.
func (s subject) id() string {
	switch {
	case s.share != nil:
		return string(s.share.ID)
	case s.snapshot != nil:
		return string(s.snapshot.ID)
	case s.replica != nil:
		return string(s.replica.ID)
	case s.network != nil:
		return string(s.network.ID)
	case s.server != nil:
		return string(s.server.ID)
	case s.node != nil:
		return string(s.node.ID)
	}
	return string(s.pool.ID)
}

// ListEvents returns a page of events, oldest first.
func (s *eventService) ListEvents(ctx context.Context, req *pb.ListEventsRequest) (*pb.ListEventsResponse, error) {
	want, err := callerOf(ctx).newEventFilter(req.GetProject(), req.GetId())
	if err != nil {
		return nil, err
	}
	since := int64(0)
	if req.GetSince() != "" {
		at, err := time.Parse(time.RFC3339, req.GetSince())
		if err != nil {
			return nil, fmt.Errorf("since %s: want RFC 3339, such as 2026-01-31T12:00:00Z: %w", quoteTruncated(req.GetSince()), cairn.ErrInvalid)
		}
		since = at.UnixNano()
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.ListEventsResponse{Newest: v.LastEvent()}
	if resource := req.GetResource(); resource != "" {
		if want, err = callerOf(ctx).newResourceFilter(v, resource, req.GetProject()); err != nil {
			return nil, err
		}
		kind, _, _ := strings.Cut(resource, "/")
		response.Resource = kind + "/" + want.id
	}
	want.since = since
	response.CompleteAfter = v.LastEvictedEvent(want.project)
	// Skip the check for discarded events if the request spans all projects and continues from a
	// retained event. Each project's events expire separately, so gaps are normal in such a list.
	if isNextPage := want.project == "" && v.HasEvent(req.GetAfter()); !isNextPage {
		if err := want.checkEventsRetained(v, req.GetAfter()); err != nil {
			return nil, err
		}
	}
	rows := func(yield func(*cairn.Event) bool) {
		for e := range want.candidateEvents(v, req.GetAfter()) {
			if want.matches(e) && !yield(e) {
				return
			}
		}
	}
	key := func(e *cairn.Event) string { return fmt.Sprintf("%020d", e.Seq) }
	response.Events, _, err = paginate(rows, req.GetPageSize(), "", key, func(e *cairn.Event) *pb.Event { return callerOf(ctx).redactedEventPB(v, e) })
	return response, err
}

// checkEventsRetained returns cairn.ErrStale if events after the given sequence number have been
// discarded, because resuming there would skip them. Zero means the oldest retained event and is
// always valid.
func (s eventFilter) checkEventsRetained(v *fsm.View, after uint64) error {
	if first := v.LastEvictedEvent(s.project) + 1; after != 0 && first > after+1 {
		return fmt.Errorf("events: those after %d are no longer retained; the oldest is %d, so check the resources themselves and continue after %d: %w",
			after, first, first-1, cairn.ErrStale)
	}
	return nil
}

// eventStream is the state of one FollowEvents call. A separate goroutine sends the events, while
// the handler watches for a timeout. A slow client can block Send, and only returning from the
// handler interrupts it.
type eventStream struct {
	*eventService
	caller    *caller
	filter    eventFilter
	stream    pb.EventService_FollowEventsServer
	wake      chan struct{} // signals a state change; has a buffer of one
	lastSent  atomic.Uint64 // sequence number after which the client can resume
	sendTimer *time.Timer   // detects a slow client; runs only while a Send is in progress
	isClosed  atomic.Bool   // stops further sends, so that the reported resume position stays correct
}

// FollowEvents streams events to the client as they occur.
func (s *eventService) FollowEvents(req *pb.FollowEventsRequest, stream pb.EventService_FollowEventsServer) error {
	caller := callerOf(stream.Context())
	want, err := caller.newEventFilter(req.GetProject(), req.GetId())
	if resource := req.GetResource(); err == nil && resource != "" {
		want, err = caller.newResourceFilter(s.cfg.State.View(), resource, req.GetProject())
	}
	if err != nil {
		return err
	}
	f := &eventStream{
		eventService: s, caller: caller, filter: want, stream: stream,
		wake: make(chan struct{}, 1), sendTimer: time.NewTimer(s.timeouts.slowReader),
	}
	f.sendTimer.Stop()
	defer f.sendTimer.Stop()
	f.lastSent.Store(req.GetAfter())
	defer s.cfg.State.Machine().Subscribe(func([]fsm.Change) {
		select {
		case f.wake <- struct{}{}:
		default:
		}
	})()
	done := make(chan error, 1)
	go func() { done <- f.sendLoop() }()
	select {
	case err := <-done:
		return err
	case <-f.sendTimer.C:
		f.isClosed.Store(true)
		return fmt.Errorf("events: disconnected, because the client read nothing for %s; resume after %d: %w", s.timeouts.slowReader, f.lastSent.Load(), cairn.ErrUnavailable)
	}
}

// EndEventStreams sends the followers of events to other nodes. Call it once, before a graceful stop,
// which would otherwise wait for them.
func (s *Server) EndEventStreams() { close(s.stopping) }

// sendLoop sends new events after each state change, and periodic keepalives. It returns when the
// stream ends.
func (f *eventStream) sendLoop() error {
	alive := time.NewTicker(f.timeouts.keepalive)
	defer alive.Stop()
	for {
		seq, err := f.sendNewEvents()
		if err != nil {
			return err
		}
		select {
		case <-f.stream.Context().Done():
			return f.stream.Context().Err()
		case <-f.stopping:
			return fmt.Errorf("events: the server is stopping; resume after %d: %w", seq, cairn.ErrUnavailable)
		case <-f.wake:
		case <-alive.C:
			if err := f.sendWithTimeout(&pb.FollowEventsResponse{Seq: seq}); err != nil {
				return err
			}
		}
	}
}

// sendNewEvents sends all matching events that the client has not yet received. It returns the
// sequence number of the last event that it examined.
func (f *eventStream) sendNewEvents() (uint64, error) {
	// Fail the stream if this node cannot write its Raft log, because the node then receives no new
	// events.
	if err := f.checkRaftLogWritable(); err != nil {
		return 0, err
	}
	v := f.cfg.State.View()
	if err := f.caller.recheckRights(v, f.nowNanos()); err != nil {
		return 0, err
	}
	seq := f.lastSent.Load()
	if err := f.filter.checkEventsRetained(v, seq); err != nil {
		return 0, err
	}
	for e := range f.filter.candidateEvents(v, seq) {
		if f.filter.matches(e) {
			if err := f.sendWithTimeout(&pb.FollowEventsResponse{Event: f.caller.redactedEventPB(v, e), Seq: e.Seq}); err != nil {
				return 0, err
			}
		}
		f.lastSent.Store(e.Seq)
	}
	f.lastSent.Store(max(seq, v.LastEvent()))
	return f.lastSent.Load(), nil
}

// sendWithTimeout sends one message, and limits how long a slow client may take to accept it. After
// the timeout, the message in flight may still arrive, but no later message is sent.
func (f *eventStream) sendWithTimeout(m *pb.FollowEventsResponse) error {
	if f.isClosed.Load() {
		return context.Canceled
	}
	f.sendTimer.Reset(f.timeouts.slowReader)
	defer f.sendTimer.Stop()
	return f.stream.Send(m)
}
