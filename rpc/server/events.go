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

// selection is which events a caller wants.
type selection struct {
	project cairn.ProjectID // "" is every project, and the cluster
	id      string          // "" is every resource
	parts   bool            // with the snapshots and replicas of the share id
	since   int64
	// visible restricts project to the caller's projects; nil does not.
	visible []cairn.ProjectID
}

// selects is what a request asks for. An ID is enough to find its events, so it takes no project.
func (c *caller) selects(project, id string) (selection, error) {
	if id != "" && project == "" {
		return selection{project: c.onlyProject(), visible: c.visible, id: id}, nil
	}
	in, err := c.projectsToFilter(project)
	return selection{project: in, visible: c.visible, id: id}, err
}

func (s selection) has(e *cairn.Event) bool {
	return (s.project == "" || e.Project == s.project) && (s.visible == nil || slices.Contains(s.visible, e.Project)) && e.At >= s.since &&
		(s.id == "" || e.Ref.ID == s.id || s.parts && string(e.Share) == s.id)
}

// candidates yields the events after a Seq that may be selected, oldest first.
func (s selection) candidates(v *fsm.View, after uint64) iter.Seq[*cairn.Event] {
	if s.project == "" {
		return v.Events(after)
	}
	return v.EventsOf(s.project, after)
}

// historyOf selects the events of a resource, kind/name or kind/ID. Those of one that is deleted are found by its last name.
func (c *caller) historyOf(v *fsm.View, resource, project string) (selection, error) {
	kind, name, _ := strings.Cut(resource, "/")
	if kind == "" || name == "" {
		return selection{}, fmt.Errorf("resource %s: want kind/name, such as share/docs: %w", shown(resource), cairn.ErrInvalid)
	}
	history := selection{project: c.onlyProject(), visible: c.visible, parts: true}
	if isID(name) {
		history.id = strings.ToLower(name)
		return history, nil
	}
	if cairn.Kind(kind) != cairn.KindGroupSnapshot { // which stands for one of its members there
		if about, err := c.subject(v, resource, project); err == nil {
			history.id = about.id()
			return history, nil
		}
	}
	in, err := c.projectsToFilter(project)
	if err != nil {
		return selection{}, err
	}
	for e := range history.candidates(v, 0) {
		if e.Ref.Kind == cairn.Kind(kind) && e.Ref.Name == name && c.sees(e.Project) && (in == "" || e.Project == "" || e.Project == in) {
			history.id = e.Ref.ID
		}
	}
	if history.id == "" {
		return selection{}, fmt.Errorf("resource %s: does not exist, and has no events: %w", shown(resource), cairn.ErrNotFound)
	}
	return history, nil
}

// id is that of the field which is set.
func (s subject) id() string {
	switch {
	case s.share != nil:
		return string(s.share.ID)
	case s.snapshot != nil:
		return string(s.snapshot.ID)
	case s.replica != nil:
		return string(s.replica.ID)
	case s.node != nil:
		return string(s.node.ID)
	}
	return string(s.pool.ID)
}

// ListEvents is described in the proto file.
func (s *eventService) ListEvents(ctx context.Context, req *pb.ListEventsRequest) (*pb.ListEventsResponse, error) {
	want, err := callerOf(ctx).selects(req.GetProject(), req.GetId())
	if err != nil {
		return nil, err
	}
	since := int64(0)
	if req.GetSince() != "" {
		at, err := time.Parse(time.RFC3339, req.GetSince())
		if err != nil {
			return nil, fmt.Errorf("since %s: want RFC 3339, such as 2026-01-31T12:00:00Z: %w", shown(req.GetSince()), cairn.ErrInvalid)
		}
		since = at.UnixNano()
	}
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	answer := &pb.ListEventsResponse{Newest: v.LastEvent()}
	if resource := req.GetResource(); resource != "" {
		if want, err = callerOf(ctx).historyOf(v, resource, req.GetProject()); err != nil {
			return nil, err
		}
		kind, _, _ := strings.Cut(resource, "/")
		answer.Resource = kind + "/" + want.id
	}
	want.since = since
	answer.CompleteAfter = v.EventHorizon(want.project)
	// A list of all projects has gaps, so its next page may start before the horizon.
	if isNextPage := want.project == "" && v.HasEvent(req.GetAfter()); !isNextPage {
		if err := want.kept(v, req.GetAfter()); err != nil {
			return nil, err
		}
	}
	rows := func(yield func(*cairn.Event) bool) {
		for e := range want.candidates(v, req.GetAfter()) {
			if want.has(e) && !yield(e) {
				return
			}
		}
	}
	key := func(e *cairn.Event) string { return fmt.Sprintf("%020d", e.Seq) }
	answer.Events, _, err = page(rows, req.GetPageSize(), "", key, callerOf(ctx).eventPB)
	return answer, err
}

// kept refuses to go on from an event whose successor is forgotten: something would be missing. 0 is the beginning of what
// there is.
func (s selection) kept(v *fsm.View, after uint64) error {
	if first := v.EventHorizon(s.project) + 1; after != 0 && first > after+1 {
		return fmt.Errorf("events: those after %d are no longer kept; the oldest is %d, so check the resources themselves and continue after %d: %w",
			after, first, first-1, cairn.ErrStale)
	}
	return nil
}

// follower is one stream of events. Its pump sends; the handler watches over it, because only the end of the handler can
// interrupt a message that the client does not take.
type follower struct {
	*eventService
	caller *caller
	want   selection
	stream pb.EventService_FollowEventsServer
	wake   chan struct{} // depth one: it says only "look again"
	sent   atomic.Uint64 // the client resumes after this
	sends  *time.Timer   // runs while a message is being sent
	ended  atomic.Bool   // nothing more is sent, so that the client is told the right place to resume
}

// FollowEvents is described in the proto file.
func (s *eventService) FollowEvents(req *pb.FollowEventsRequest, stream pb.EventService_FollowEventsServer) error {
	caller := callerOf(stream.Context())
	want, err := caller.selects(req.GetProject(), req.GetId())
	if resource := req.GetResource(); err == nil && resource != "" {
		want, err = caller.historyOf(s.cfg.State.View(), resource, req.GetProject())
	}
	if err != nil {
		return err
	}
	f := &follower{
		eventService: s, caller: caller, want: want, stream: stream,
		wake: make(chan struct{}, 1), sends: time.NewTimer(s.limits.slowReader),
	}
	f.sends.Stop()
	defer f.sends.Stop()
	f.sent.Store(req.GetAfter())
	defer s.cfg.State.Machine().Subscribe(func([]fsm.Change) {
		select {
		case f.wake <- struct{}{}:
		default:
		}
	})()
	done := make(chan error, 1)
	go func() { done <- f.pump() }()
	select {
	case err := <-done:
		return err
	case <-f.sends.C:
		f.ended.Store(true)
		return fmt.Errorf("events: disconnected, because the client read nothing for %s; resume after %d: %w", s.limits.slowReader, f.sent.Load(), cairn.ErrUnavailable)
	}
}

// pump sends what is new whenever it is woken, and a sign of life in between. It ends with the stream.
func (f *follower) pump() error {
	alive := time.NewTicker(f.limits.alive)
	defer alive.Stop()
	for {
		seq, err := f.catchUp()
		if err != nil {
			return err
		}
		select {
		case <-f.stream.Context().Done():
			return f.stream.Context().Err()
		case <-f.wake:
		case <-alive.C:
			if err := f.send(&pb.FollowEventsResponse{Seq: seq}); err != nil {
				return err
			}
		}
	}
}

// catchUp sends the events that the node has beyond the last one, as far as the client wants them, and returns the last one
// that was looked at.
func (f *follower) catchUp() (uint64, error) {
	if err := f.logError(); err != nil { // no new event would arrive here
		return 0, err
	}
	v := f.cfg.State.View()
	if err := f.caller.check(v, f.at()); err != nil {
		return 0, err
	}
	seq := f.sent.Load()
	if err := f.want.kept(v, seq); err != nil {
		return 0, err
	}
	for e := range f.want.candidates(v, seq) {
		if f.want.has(e) {
			if err := f.send(&pb.FollowEventsResponse{Event: f.caller.eventPB(e), Seq: e.Seq}); err != nil {
				return 0, err
			}
		}
		f.sent.Store(e.Seq)
	}
	f.sent.Store(max(seq, v.LastEvent()))
	return f.sent.Load(), nil
}

// send sends one message. When the handler gives up, the message that is under way may still arrive, and no other.
func (f *follower) send(m *pb.FollowEventsResponse) error {
	if f.ended.Load() {
		return context.Canceled
	}
	f.sends.Reset(f.limits.slowReader)
	defer f.sends.Stop()
	return f.stream.Send(m)
}
