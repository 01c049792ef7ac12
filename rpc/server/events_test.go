package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// generateEvents creates n events by freezing and unfreezing pool n1/data.
func (c *testCluster) generateEvents(n int) {
	pool := cairn.MakePoolID(c.nodeByName("n1").id, "data")
	frozen := c.machine.View().Pool(pool).Frozen
	for range n {
		frozen = !frozen
		c.mustApply(&fsm.FreezePool{Pool: pool, Frozen: frozen})
	}
}

func followEvents(t *testing.T, api *client.Client, req *pb.FollowEventsRequest) pb.EventService_FollowEventsClient {
	t.Helper()
	stream, err := api.Events().FollowEvents(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return stream
}

// TestEventStreamMissesNoEvent checks that every stream receives concurrently created events
// completely and in order. That includes streams that resume repeatedly, and log entries with
// several events.
func TestEventStreamMissesNoEvent(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	const events, writers, followers = 300, 4, 3
	last := c.machine.View().LastEvent() + events
	var wg sync.WaitGroup
	for n := range followers {
		wg.Go(func() {
			next, stream := uint64(1), followEvents(t, api, &pb.FollowEventsRequest{Project: allProjects})
			for got := 0; next <= last; got++ {
				message, err := stream.Recv()
				if err != nil {
					t.Errorf("follower %d: %v", n, err)
					return
				}
				if message.GetEvent() == nil {
					continue
				}
				if message.GetEvent().GetSeq() != next || message.GetSeq() != next {
					t.Errorf("follower %d: got event %d, want %d", n, message.GetEvent().GetSeq(), next)
					return
				}
				next++
				if n > 0 && got%(20*n) == 0 {
					stream = followEvents(t, api, &pb.FollowEventsRequest{After: next - 1, Project: allProjects})
				}
			}
		})
	}
	for n := range writers {
		wg.Go(func() {
			bundle := 1 + 4*(n%2) // Every second writer bundles five commands per entry.
			for i := range events / writers / bundle {
				var commands []fsm.Command
				for k := range bundle {
					commands = append(commands, &fsm.SetQuota{Quota: cairn.Quota{Project: cairn.ProjectID(fmt.Sprintf("p%d-%d-%d", n, i, k))}})
				}
				c.mustApply(commands...)
			}
		})
	}
	wg.Wait()
}

// TestFollowEventsAppliesFilters checks that streams omit events that do not match, and that
// keepalives report the last event examined.
func TestFollowEventsAppliesFilters(t *testing.T) {
	c := newTestCluster(t, 1)
	c.nodeByName("n1").server.timeouts.keepalive = 20 * time.Millisecond
	api, ann := c.adminClient(), c.newUserClient("ann", cairn.UserMember, "p")
	share := c.createShare(api, "a", gib)
	mine := c.createShare(ann, "b", gib)
	for name, test := range map[string]struct {
		api  *client.Client
		req  *pb.FollowEventsRequest
		want string
	}{
		"one share":                  {api, &pb.FollowEventsRequest{Id: share.GetId()}, "share.creating share.created"},
		"a share of a member":        {ann, &pb.FollowEventsRequest{Id: mine.GetId()}, "share.creating share.created"},
		"a share of another project": {ann, &pb.FollowEventsRequest{Id: share.GetId()}, ""},
		"member's project":           {ann, &pb.FollowEventsRequest{}, "user.created share.creating share.created"},
		"the default project":        {api, &pb.FollowEventsRequest{}, "share.creating share.created"},
	} {
		t.Run(name, func(t *testing.T) {
			var kinds []string
			for stream := followEvents(t, test.api, test.req); ; {
				message, err := stream.Recv()
				if err != nil {
					t.Fatal(err)
				}
				if message.GetEvent() == nil {
					if newest := c.machine.View().LastEvent(); message.GetSeq() != newest {
						t.Errorf("keepalive at %d, want %d", message.GetSeq(), newest)
					}
					break
				}
				kinds = append(kinds, message.GetEvent().GetKind())
			}
			if got := strings.Join(kinds, " "); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

// TestResumeAfterDiscardedEventsFails checks that a request for discarded events fails with an
// error that names the oldest retained event.
func TestResumeAfterDiscardedEventsFails(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	c.generateEvents(17_000)
	first := c.machine.View().FirstEvent()
	if first < 2 {
		t.Fatalf("the oldest event is %d: none was discarded", first)
	}
	_, err := followEvents(t, api, &pb.FollowEventsRequest{After: 1, Project: allProjects}).Recv()
	if !errors.Is(err, cairn.ErrStale) || !strings.Contains(err.Error(), fmt.Sprintf("the oldest is %d", first)) {
		t.Errorf("follow: %v", err)
	}
	if _, err := api.Events().ListEvents(t.Context(), &pb.ListEventsRequest{After: 1, Project: allProjects}); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("list: %v", err)
	}
	for after, want := range map[uint64]uint64{0: first, first - 1: first, first + 9: first + 10} {
		message, err := followEvents(t, api, &pb.FollowEventsRequest{After: after, Project: allProjects}).Recv()
		if err != nil || message.GetEvent().GetSeq() != want {
			t.Errorf("after %d: %v, %v; want event %d", after, message, err, want)
		}
	}
	var seqs uint64
	for after := uint64(0); ; {
		list, err := api.Events().ListEvents(t.Context(), &pb.ListEventsRequest{After: after, Project: allProjects})
		if err != nil {
			t.Fatal(err)
		}
		if len(list.GetEvents()) == 0 {
			break
		}
		seqs += uint64(len(list.GetEvents()))
		after = list.GetEvents()[len(list.GetEvents())-1].GetSeq()
	}
	if newest := c.machine.View().LastEvent(); seqs != newest-first+1 {
		t.Errorf("pages contain %d events, want %d", seqs, newest-first+1)
	}
}

// TestSlowReaderIsDisconnected checks that a client which stops reading is disconnected and can
// resume without missing an event. The reported resume position is the last message in the client's
// buffers, or the one before.
func TestSlowReaderIsDisconnected(t *testing.T) {
	c := newTestCluster(t, 2)
	c.nodeByName("n1").server.timeouts.slowReader = 50 * time.Millisecond
	// A fixed 64 KiB flow control window fills up long before all events are sent.
	conn := c.dialRaw(c.ca.issueCertificate(t, "user", "admin", serialOf("admin")), "n1", grpc.WithInitialWindowSize(64<<10))
	stream, err := pb.NewEventServiceClient(conn).FollowEvents(t.Context(), &pb.FollowEventsRequest{Project: allProjects})
	if err != nil {
		t.Fatal(err)
	}
	c.generateEvents(2_000)
	c.awaitLog("disconnected, because the client")
	var seq uint64
	for {
		message, err := stream.Recv()
		if err != nil {
			var resumeAfter uint64
			if _, text, ok := strings.Cut(err.Error(), "resume after "); ok {
				_, _ = fmt.Sscan(strings.TrimSuffix(strings.Fields(text)[0], ":"), &resumeAfter)
			}
			if !errors.Is(errs.FromStatus(err), cairn.ErrUnavailable) || resumeAfter != seq && resumeAfter+1 != seq {
				t.Errorf("after event %d the stream ended with: %v", seq, err)
			}
			break
		}
		if message.GetSeq() != seq+1 {
			t.Fatalf("event %d follows %d", message.GetSeq(), seq)
		}
		seq = message.GetSeq()
	}
	newest := c.machine.View().LastEvent()
	if seq >= newest {
		t.Fatalf("the reader got all %d events: it was never slow", newest)
	}
	for resumed := followEvents(t, c.adminClient("n2"), &pb.FollowEventsRequest{After: seq, Project: allProjects}); seq < newest; seq++ {
		message, err := resumed.Recv()
		if err != nil || message.GetSeq() != seq+1 {
			t.Fatalf("after resuming: %v, %v; want event %d", message, err, seq+1)
		}
	}
}

// TestClientWaitSurvivesElectionAndTimesOut checks that Client.Wait sees changes made after it
// started, survives an election, and times out.
func TestClientWaitSurvivesElectionAndTimesOut(t *testing.T) {
	c := newTestCluster(t, 2)
	c.nodeByName("n1").server.timeouts.keepalive = 50 * time.Millisecond
	api, ctx := c.adminClient("n1", "n2"), t.Context()
	created, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "a", Size: gib})
	if err != nil {
		t.Fatal(err)
	}
	id := created.GetShare().GetId()
	var working sync.WaitGroup
	defer working.Wait()
	var begin sync.Once
	err = api.Wait(ctx, id, created.GetEvent(), func(ctx context.Context) (bool, error) {
		begin.Do(func() { working.Go(c.reconcileReplicas) })
		response, err := api.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		return response.GetShare().GetStatus() == "available", err
	})
	if err != nil {
		t.Fatalf("create: %v", err)
	}
	if _, err := api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: id}); err != nil {
		t.Fatal(err)
	}
	election := fmt.Errorf("election: %w", cairn.ErrUnavailable)
	c.injectErrors(election, election, nil)
	working.Go(c.reconcileReplicas)
	err = api.Wait(ctx, id, 1, func(ctx context.Context) (bool, error) {
		_, err := api.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		if errors.Is(err, cairn.ErrNotFound) {
			return true, nil
		}
		return false, err
	})
	if err != nil {
		t.Fatalf("delete: %v", err)
	}
	shortCtx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	if err := api.Wait(shortCtx, id, 0, func(context.Context) (bool, error) { return false, nil }); !errors.Is(err, cairn.ErrTimeout) {
		t.Errorf("a condition that never holds: %v", err)
	}
}

func TestStopEndsEventStreams(t *testing.T) {
	c := newTestCluster(t, 1)
	c.nodeByName("n1").server.EndEventStreams()
	stream := followEvents(t, c.adminClient(), &pb.FollowEventsRequest{Project: allProjects, After: c.machine.View().LastEvent()})
	if message, err := stream.Recv(); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("the stream returns %v, %v", message, err)
	}
}
