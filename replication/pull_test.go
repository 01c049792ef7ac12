package replication

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
)

func TestPullDeliversDataOfAnySize(t *testing.T) {
	l := newTestCluster(t)
	for _, size := range []int{0, 1, chunkBytes - 1, chunkBytes, chunkBytes + 1, 3*chunkBytes + 7} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			data := randomBytes(size)
			var got streamRecorder
			offer, err := l.newClient("n2", "n1", l.startServer("n1", newBytesSource(data))).Pull(t.Context(), "n1", defaultPullRequest(), got.readAll)
			must(t, err)
			if offer.Snapshot != "snap" || !got.complete || !bytes.Equal(got.data, data) {
				t.Errorf("received %d bytes of %q, complete = %t", len(got.data), offer.Snapshot, got.complete)
			}
		})
	}
}

// Every field of the pull request and of the stream's header (the offer) must survive the trip over
// gRPC.
func TestRequestAndOfferFieldsRoundTrip(t *testing.T) {
	l := newTestCluster(t)
	requested := replica.PullRequest{
		Share: "s1", Standby: "s1-n2", Epoch: 1, Have: []cairn.SnapshotID{"a", "b"}, Resume: "token", Resuming: "c",
	}
	offered := replica.Offer{
		Snapshot: "c", Base: "b", Resume: "token", Size: 5, Newest: "d", Age: 1500 * time.Millisecond, Behind: 6,
		Keep: []cairn.SnapshotID{"d"},
	}
	h := l.startServer("n1", fakeSource{offer: func(_ context.Context, request replica.PullRequest) (replica.Offer, replica.SendFunc, error) {
		if !reflect.DeepEqual(request, requested) {
			t.Errorf("asked %+v", request)
		}
		return offered, func(context.Context, io.Writer) error { return nil }, nil
	}})
	returned, err := l.newClient("n2", "n1", h).Pull(t.Context(), "n1", requested, func(offer replica.Offer, r io.Reader) error {
		if !reflect.DeepEqual(offer, offered) {
			t.Errorf("taken %+v", offer)
		}
		_, err := io.Copy(io.Discard, r)
		return err
	})
	must(t, err)
	if !reflect.DeepEqual(returned, offered) {
		t.Errorf("returned %+v", returned)
	}
}

func TestPullWithNoNewSnapshotSkipsCallback(t *testing.T) {
	l := newTestCluster(t)
	h := l.startServer("n1", fakeSource{offer: func(context.Context, replica.PullRequest) (replica.Offer, replica.SendFunc, error) {
		return replica.Offer{Newest: "d", Keep: []cairn.SnapshotID{"d"}}, nil, nil
	}})
	var got streamRecorder
	offer, err := l.newClient("n2", "n1", h).Pull(t.Context(), "n1", defaultPullRequest(), got.readAll)
	must(t, err)
	if offer.Newest != "d" || len(offer.Keep) != 1 || got.called {
		t.Errorf("offer %+v, callback called = %t", offer, got.called)
	}
}

func TestUnauthorizedOrStalePullIsRejected(t *testing.T) {
	l := newTestCluster(t)
	served := fakeSource{offer: func(context.Context, replica.PullRequest) (replica.Offer, replica.SendFunc, error) {
		t.Error("the source was called for an unauthorized pull")
		return replica.Offer{}, nil, nil
	}}
	hosts := map[cairn.NodeID]*testServer{"n1": l.startServer("n1", served), "n3": l.startServer("n3", served)}
	l.createSharesFromSnapshot("copy", "done")
	l.reportReplicaPresent("done-n2")
	for _, test := range []struct {
		name     string
		from, to cairn.NodeID
		request  replica.PullRequest
		want     error
	}{
		{"older epoch", "n2", "n1", replica.PullRequest{Share: "s1", Standby: "s1-n2", Epoch: 0}, cairn.ErrStale},
		{"newer epoch", "n2", "n1", replica.PullRequest{Share: "s1", Standby: "s1-n2", Epoch: 2}, cairn.ErrStale},
		{"another node's replica", "n3", "n1", defaultPullRequest(), cairn.ErrDenied},
		{"unknown share", "n2", "n1", replica.PullRequest{Share: "s9", Standby: "s1-n2", Epoch: 1}, cairn.ErrStale},
		{"unknown replica", "n2", "n1", replica.PullRequest{Share: "s1", Standby: "s9-n2", Epoch: 1}, cairn.ErrStale},
		{"replica of another share", "n2", "n1", replica.PullRequest{Share: "s1", Standby: "s2-n2", Epoch: 1}, cairn.ErrInvalid},
		{"a node without the active replica", "n2", "n3", defaultPullRequest(), cairn.ErrStale},
		{"a copy, from a node without the snapshot", "n2", "n3", replica.PullRequest{Share: "copy", Standby: "copy-n2", Epoch: 1}, cairn.ErrStale},
		{"a copy on another node", "n3", "n1", replica.PullRequest{Share: "copy", Standby: "copy-n2", Epoch: 1}, cairn.ErrDenied},
		{"a copy in another epoch", "n2", "n1", replica.PullRequest{Share: "copy", Standby: "copy-n2", Epoch: 2}, cairn.ErrStale},
		{"a copy for another share", "n2", "n1", replica.PullRequest{Share: "s1", Standby: "copy-n2", Epoch: 1}, cairn.ErrInvalid},
		{"a copy that is already complete", "n2", "n1", replica.PullRequest{Share: "done", Standby: "done-n2", Epoch: 1}, cairn.ErrStale},
		{"the active replica itself", "n1", "n1", replica.PullRequest{Share: "s1", Standby: "s1-n1", Epoch: 1}, cairn.ErrStale},
	} {
		t.Run(test.name, func(t *testing.T) {
			var got streamRecorder
			_, err := NewClient(l.newDialer(test.from, hosts), 0).Pull(t.Context(), test.to, test.request, got.readAll)
			if !errors.Is(err, test.want) || got.called {
				t.Errorf("error %v, want %v; callback called = %t", err, test.want, got.called)
			}
		})
	}
}

// If the source fails before its first byte, the client must receive that error unchanged, and no
// stream header.
func TestSourceErrorBeforeDataIsPreserved(t *testing.T) {
	l := newTestCluster(t)
	for _, sentinel := range cairn.Sentinels() {
		sourceErr := fmt.Errorf("a reason: %w", sentinel)
		for name, source := range map[string]fakeSource{
			"offer": {offer: func(context.Context, replica.PullRequest) (replica.Offer, replica.SendFunc, error) {
				return replica.Offer{}, nil, sourceErr
			}},
			"send": newSourceFromSendFunc(func(context.Context, io.Writer) error { return sourceErr }),
		} {
			var got streamRecorder
			_, err := l.newClient("n2", "n1", l.startServer("n1", source)).Pull(t.Context(), "n1", defaultPullRequest(), got.readAll)
			if !errors.Is(err, sentinel) || got.called {
				t.Errorf("%s fails with %v: got %v, callback called = %t", name, sentinel, err, got.called)
			}
		}
	}
}

// After the first byte, every error of the sender must become cairn.ErrUnavailable, so that it is
// not attributed to the standby.
func TestSenderErrorMidStreamIsUnavailable(t *testing.T) {
	l := newTestCluster(t)
	for _, sendErr := range append(cairn.Sentinels(), errors.New("a surprise"), context.Canceled) {
		for _, size := range []int{1, chunkBytes, 2*chunkBytes + 1} {
			h := l.startServer("n1", newSourceFromSendFunc(func(_ context.Context, w io.Writer) error {
				if _, err := w.Write(randomBytes(size)); err != nil {
					return err
				}
				return sendErr
			}))
			var got streamRecorder
			_, err := l.newClient("n2", "n1", h).Pull(t.Context(), "n1", defaultPullRequest(), got.readAll)
			if !errors.Is(err, cairn.ErrUnavailable) || !errors.Is(sendErr, cairn.ErrUnavailable) && errors.Is(err, sendErr) || got.complete {
				t.Errorf("%v after %d bytes: %v, complete = %t", sendErr, size, err, got.complete)
			}
		}
	}
}

// The sender's context must end when the receiver's context ends, when the callback fails, and when
// the callback declines the stream.
func TestReceiverExitCancelsSender(t *testing.T) {
	l := newTestCluster(t)
	full := errors.New("disk full")
	for _, test := range []struct {
		name string
		take func(cancel context.CancelFunc, r io.Reader) error
		want error
	}{
		{"cancelled", func(cancel context.CancelFunc, r io.Reader) error {
			cancel()
			_, err := io.Copy(io.Discard, r)
			return err
		}, context.Canceled},
		{"take fails", func(_ context.CancelFunc, r io.Reader) error {
			if _, err := io.CopyN(io.Discard, r, chunkBytes); err != nil {
				return err
			}
			return full
		}, full},
		{"callback declines the stream", func(context.CancelFunc, io.Reader) error { return nil }, nil},
		{"callback reads only part of the stream", func(_ context.CancelFunc, r io.Reader) error {
			_, err := io.CopyN(io.Discard, r, 1)
			return err
		}, cairn.ErrCorrupt},
	} {
		t.Run(test.name, func(t *testing.T) {
			left := make(chan error, 1)
			h := l.startServer("n1", newSourceFromSendFunc(func(ctx context.Context, w io.Writer) (err error) {
				defer func() { left <- ctx.Err() }()
				for chunk := randomBytes(1000); err == nil; {
					_, err = w.Write(chunk)
				}
				return err
			}))
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			_, err := l.newClient("n2", "n1", h).Pull(ctx, "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error { return test.take(cancel, r) })
			if !errors.Is(err, test.want) {
				t.Errorf("error %v, want %v", err, test.want)
			}
			if receiveOrFail(t, "the sender ends", left) == nil {
				t.Error("the sender's context has not ended")
			}
		})
	}
}

// The goroutine that feeds a driver's receive command may still be in Read when the command exits.
// That Read must end with the call, and must not change whether the stream counts as complete.
func TestPendingReadEndsWhenPullCallbackReturns(t *testing.T) {
	l := newTestCluster(t)
	data := randomBytes(1000)
	for _, complete := range []bool{true, false} {
		reading, release := make(chan struct{}), make(chan struct{})
		h := l.startServer("n1", newSourceFromSendFunc(func(ctx context.Context, w io.Writer) error {
			if _, err := w.Write(data); err != nil {
				return err
			}
			<-release
			if complete {
				return nil
			}
			return errors.New("a surprise")
		}))
		read := make(chan error, 1)
		_, err := l.newClient("n2", "n1", h).Pull(t.Context(), "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
			if _, err := io.ReadFull(r, data); err != nil {
				return err
			}
			go func() {
				close(reading)
				_, err := r.Read(make([]byte, 1))
				read <- err
			}()
			<-reading
			close(release)
			return nil
		})
		if complete && err != nil || !complete && !errors.Is(err, cairn.ErrUnavailable) {
			t.Errorf("complete = %t: %v", complete, err)
		}
		if err := receiveOrFail(t, "the read ends", read); err == nil {
			t.Errorf("complete = %t: the pending Read returned no error", complete)
		}
	}
}

func TestConcurrentPulls(t *testing.T) {
	l := newTestCluster(t)
	h := l.startServer("n1", fakeSource{offer: func(_ context.Context, request replica.PullRequest) (replica.Offer, replica.SendFunc, error) {
		seed := len(request.Resume)
		return replica.Offer{Snapshot: "snap"}, func(_ context.Context, w io.Writer) error {
			_, err := w.Write(randomBytes(2*chunkBytes + seed))
			return err
		}, nil
	}})
	conn := map[cairn.NodeID]*Client{"n2": l.newClient("n2", "n1", h), "n3": l.newClient("n3", "n1", h)}
	var pulls errgroup.Group
	for i := range 8 {
		node := []cairn.NodeID{"n2", "n3"}[i%2]
		pulls.Go(func() error {
			request := replica.PullRequest{Share: "s1", Standby: replicaID("s1", node), Epoch: 1, Resume: string(make([]byte, i))}
			var got streamRecorder
			if _, err := conn[node].Pull(t.Context(), "n1", request, got.readAll); err != nil {
				return err
			}
			if !got.complete || !bytes.Equal(got.data, randomBytes(2*chunkBytes+i)) {
				return fmt.Errorf("pull %d: %d bytes of another stream", i, len(got.data))
			}
			return nil
		})
	}
	must(t, pulls.Wait())
}

// Closing the server must end running streams and reject new ones.
func TestServerCloseEndsStreams(t *testing.T) {
	l := newTestCluster(t)
	h := l.startServer("n1", newSourceFromSendFunc(func(ctx context.Context, w io.Writer) error {
		if _, err := w.Write(randomBytes(chunkBytes)); err != nil {
			return err
		}
		<-ctx.Done()
		return errors.New("the tool was killed")
	}))
	client := l.newClient("n2", "n1", h)
	_, err := client.Pull(t.Context(), "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
		if _, err := io.CopyN(io.Discard, r, chunkBytes); err != nil {
			return err
		}
		h.Close()
		_, err := io.Copy(io.Discard, r)
		return err
	})
	if !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("pull in progress during Close: %v", err)
	}
	h.grpc.GracefulStop()
	if _, err := client.Pull(t.Context(), "n1", defaultPullRequest(), nil); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("pull after Close: %v", err)
	}
}

func TestStandbyProgressRoundTrips(t *testing.T) {
	l := newTestCluster(t)
	long := replica.SyncState{Replica: "s1-n2", Newest: "d", AsOf: time.Now().Add(-time.Hour), Behind: 1, Received: 2, Total: 3, Error: "why"}
	h := l.startServer("n2", fakeSource{states: func(ids []cairn.ReplicaID) []replica.SyncState {
		if len(ids) == 1 && ids[0] == "s2-n2" {
			return []replica.SyncState{{Replica: "s2-n2"}}
		}
		return []replica.SyncState{long}
	}})
	client := l.newClient("n1", "n2", h)
	all, err := client.SyncStates(t.Context(), "n2", nil)
	must(t, err)
	off := all[0].AsOf.Sub(long.AsOf).Abs()
	if all[0].AsOf = long.AsOf; !reflect.DeepEqual(all[0], long) || off > testTimeout {
		t.Errorf("all: %+v, off by %s", all, off)
	}
	one, err := client.SyncStates(t.Context(), "n2", []cairn.ReplicaID{"s2-n2"})
	must(t, err)
	if len(one) != 1 || one[0] != (replica.SyncState{Replica: "s2-n2"}) {
		t.Errorf("one standby: %+v; want a zero time for a standby that never synced", one)
	}
	if _, err := l.newClient("n4", "n2", h).SyncStates(t.Context(), "n2", nil); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("call from a node that is not a member: %v", err)
	}
}
