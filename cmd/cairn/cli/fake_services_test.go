package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// findByNameOrID returns a copy of the item whose ID or name equals key.
func findByNameOrID[T interface {
	proto.Message
	comparable
	GetName() string
}](all []T, kind, key string, id func(T) string) (T, error) {
	var none T
	at := slices.IndexFunc(all, func(item T) bool { return id(item) == key || item.GetName() == key })
	if at < 0 {
		return none, errs.ToStatus(fmt.Errorf("%s %q: project default has none with that name: %w", kind, key, cairn.ErrNotFound))
	}
	return proto.Clone(all[at]).(T), nil
}

func (srv *fakeServer) findShare(key string) (*pb.Share, error) {
	kind, name := "share", key
	if volume, ok := strings.CutPrefix(key, "volume/"); ok {
		kind, name = "volume", volume
	}
	candidates := slices.DeleteFunc(slices.Clone(srv.shares), func(s *pb.Share) bool { return s.GetId() != name && string(kindOfShare(s).kind) != kind })
	return findByNameOrID(candidates, kind, name, (*pb.Share).GetId)
}

// withLock calls run while holding the server's lock.
func withLock[T any](srv *fakeServer, run func() (T, error)) (T, error) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	return run()
}

// lastEventSeq returns the sequence number of the newest event.
func (srv *fakeServer) lastEventSeq() uint64 { return uint64(len(srv.events)) }

func (srv *fakeServer) GetShare(_ context.Context, in *pb.GetShareRequest) (*pb.GetShareResponse, error) {
	return withLock(srv, func() (*pb.GetShareResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err != nil {
			return nil, err
		}
		srv.applyNextStateChange(share.GetId())
		return &pb.GetShareResponse{Share: copyWithUsage(in.GetRead(), share)[0]}, nil
	})
}

// ListShares returns the first share on one page and the rest on a second page.
func (srv *fakeServer) ListShares(_ context.Context, in *pb.ListSharesRequest) (*pb.ListSharesResponse, error) {
	return withLock(srv, func() (*pb.ListSharesResponse, error) {
		shares := slices.DeleteFunc(slices.Clone(srv.shares), func(s *pb.Share) bool {
			return in.GetFormat() != "" && in.GetFormat() != string(kindOfShare(s).format)
		})
		switch {
		case in.GetProject() == "empty":
			return &pb.ListSharesResponse{}, nil
		case in.GetDeleted():
			return &pb.ListSharesResponse{Shares: []*pb.Share{newDeletedShare()}}, nil
		case in.GetPageToken() == "":
			return &pb.ListSharesResponse{Shares: copyWithUsage(in.GetRead(), shares[:1]...), NextPageToken: "more"}, nil
		}
		return &pb.ListSharesResponse{Shares: copyWithUsage(in.GetRead(), shares[1:]...)}, nil
	})
}

// copyWithUsage returns copies of the shares, with usage figures if the request asks for them. The
// share "docs" is half full, "media" was nearly full 12 minutes ago, and the usage of other shares
// is unknown.
func copyWithUsage(read *pb.Read, shares ...*pb.Share) (all []*pb.Share) {
	for _, share := range shares {
		share = proto.Clone(share).(*pb.Share)
		if all = append(all, share); !read.GetUsage() {
			continue
		}
		switch share.GetId() {
		case docsID:
			share.Usage = &pb.Usage{Bytes: 512 << 20, At: timestampAgo(8 * time.Second)}
		case mediaID:
			share.Usage = &pb.Usage{Bytes: 1500 << 20, At: timestampAgo(12 * time.Minute)}
			lag := int64(3400)
			share.Replicas = append(share.Replicas, &pb.Replica{Id: "r5", Node: "n2", Pool: "data", State: "in_sync", Epoch: 1, Settled: true, LagMs: &lag})
		}
	}
	return all
}

// CreateShare returns a share that becomes available after two polls.
func (srv *fakeServer) CreateShare(_ context.Context, in *pb.CreateShareRequest) (*pb.CreateShareResponse, error) {
	return withLock(srv, func() (*pb.CreateShareResponse, error) {
		kind := map[string]string{"block": "volume/"}[in.GetFormat()]
		if old, err := srv.findShare(kind + in.GetName()); err == nil {
			return &pb.CreateShareResponse{Share: old, Existed: true, Event: srv.lastEventSeq()}, nil
		}
		share := newHealthyTestShare()
		if kind != "" {
			share = newTestVolume()
		}
		share.Id, share.Name, share.Size, share.Description = mediaID+"9", in.GetName(), in.GetSize(), in.GetDescription()
		share.Status, share.ManilaStatus, share.Metadata, share.CreatedAt = "creating", "creating", in.GetMetadata(), timestampAgo(0)
		if in.GetNetwork() != "" {
			share.Server, share.ServerId = "files", "id-files"
		}
		if in.GetMutation().GetDryRun() {
			return &pb.CreateShareResponse{Share: share}, nil
		}
		srv.shares = append(srv.shares, share)
		srv.pendingSteps = append(srv.pendingSteps, func() {
			share.ManilaStatus = "error"
			share.Fault = &pb.Fault{Code: "timeout", Message: "pool n1/data is slow"}
		},
			func() { share.Status, share.ManilaStatus, share.Fault = "available", "available", nil })
		return &pb.CreateShareResponse{Share: proto.Clone(share).(*pb.Share), Event: srv.lastEventSeq()}, nil
	})
}

func (srv *fakeServer) DeleteShare(_ context.Context, in *pb.DeleteShareRequest) (*pb.DeleteShareResponse, error) {
	return withLock(srv, func() (*pb.DeleteShareResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err == nil && !in.GetMutation().GetDryRun() {
			srv.pendingSteps = append(srv.pendingSteps, func() { srv.deleteResourceByID(share.GetId()) })
		}
		return &pb.DeleteShareResponse{Id: share.GetId(), Event: srv.lastEventSeq()}, err
	})
}

func (srv *fakeServer) deleteResourceByID(id string) {
	srv.shares = slices.DeleteFunc(srv.shares, func(s *pb.Share) bool { return s.GetId() == id })
	srv.snapshots = slices.DeleteFunc(srv.snapshots, func(s *pb.Snapshot) bool { return s.GetId() == id })
	srv.rules = slices.DeleteFunc(srv.rules, func(r *pb.AccessRule) bool { return r.GetId() == id })
}

// startTask starts a task on a share. A later poll calls finish to apply the task's result.
func (srv *fakeServer) startTask(name string, dry bool, task *pb.Task, finish func(*pb.Share)) (*pb.Share, error) {
	share, err := srv.findShare(name)
	if err != nil || dry {
		return share, err
	}
	at := slices.IndexFunc(srv.shares, func(s *pb.Share) bool { return s.GetId() == share.GetId() })
	row := srv.shares[at]
	task.Id, task.Share, task.State, task.StartedAt = "task-1", row.GetId(), "running", timestampAgo(0)
	row.Task, row.ManilaStatus = task, task.GetKind()+"ing"
	srv.pendingSteps = append(srv.pendingSteps, func() {
		row.ManilaStatus, task.EndedAt = "available", timestampAgo(-2*time.Second)
		if finish(row); srv.fault != nil {
			task.State, task.Fault = "failed", srv.fault
		}
	})
	return proto.Clone(row).(*pb.Share), nil
}

func (srv *fakeServer) ResizeShare(_ context.Context, in *pb.ResizeShareRequest) (*pb.ResizeShareResponse, error) {
	return withLock(srv, func() (*pb.ResizeShareResponse, error) {
		kind := map[bool]string{true: "shrink", false: "extend"}[in.GetShrink()]
		share, err := srv.startTask(in.GetShare(), in.GetMutation().GetDryRun(), &pb.Task{Kind: kind, Size: in.GetSize()}, func(row *pb.Share) {
			if in.GetSize() < 1<<20 {
				row.Task.State, row.Task.Fault = "failed", &pb.Fault{Code: "data_loss", Message: "5MiB are used"}
				return
			}
			row.Task.State, row.Size = "succeeded", in.GetSize()
		})
		return &pb.ResizeShareResponse{Share: share, Event: srv.lastEventSeq()}, err
	})
}

// RevertShare has to delete two snapshots if the target is "old". If it is "busy", a third appears
// after the first request.
func (srv *fakeServer) RevertShare(_ context.Context, in *pb.RevertShareRequest) (*pb.RevertShareResponse, error) {
	rejection := func(ids, names string) error {
		err := fmt.Errorf("share/docs: the revert would delete %s: %w", names, cairn.ErrPrecondition)
		return errs.ToStatus(cairn.CauseRevertDeletes.Wrap(err, ids, names))
	}
	switch target := in.GetSnapshot(); {
	case (target == "old" || target == "busy") && len(in.GetDeleteSnapshots()) == 0:
		return nil, rejection("p1 p2", "docs/monday docs/tuesday")
	case target == "busy":
		return nil, rejection("p1 p2 p3", "docs/monday docs/tuesday docs/wednesday")
	}
	return withLock(srv, func() (*pb.RevertShareResponse, error) {
		share, err := srv.startTask(in.GetShare(), in.GetMutation().GetDryRun(), &pb.Task{Kind: "revert", Snapshot: beforeID},
			func(row *pb.Share) { row.Task.State = "succeeded" })
		return &pb.RevertShareResponse{Share: share, Event: srv.lastEventSeq()}, err
	})
}

func (srv *fakeServer) UpdateShare(_ context.Context, in *pb.UpdateShareRequest) (*pb.UpdateShareResponse, error) {
	return withLock(srv, func() (*pb.UpdateShareResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err == nil && in.Name != nil {
			share.Name = in.GetName()
		}
		return &pb.UpdateShareResponse{Share: share}, err
	})
}

func (srv *fakeServer) SetServiceAddress(_ context.Context, in *pb.SetServiceAddressRequest) (*pb.SetServiceAddressResponse, error) {
	return withLock(srv, func() (*pb.SetServiceAddressResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err == nil {
			share.ServiceAddress = in.GetServiceAddress()
		}
		return &pb.SetServiceAddressResponse{Share: share}, err
	})
}

// MoveShare moves the share to the requested pool, or to n2/data by default.
func (srv *fakeServer) MoveShare(_ context.Context, in *pb.MoveShareRequest) (*pb.MoveShareResponse, error) {
	return withLock(srv, func() (*pb.MoveShareResponse, error) {
		resp := &pb.MoveShareResponse{Pool: in.GetPool(), Event: srv.lastEventSeq()}
		if in.GetPool() == "" {
			resp.Pool, resp.Why = "n2/data", "the best of 2 pools that fit: free capacity 90%"
		}
		share, err := srv.findShare(in.GetShare())
		if resp.Share = share; err != nil || in.GetMutation().GetDryRun() {
			return resp, err
		}
		row := srv.shares[slices.IndexFunc(srv.shares, func(s *pb.Share) bool { return s.GetId() == share.GetId() })]
		row.Move = &pb.Task{Id: "move-1", Share: row.GetId(), Kind: "move", State: "running", Step: "copying", StartedAt: timestampAgo(0)}
		srv.pendingSteps = append(srv.pendingSteps, func() {
			if in.GetHold() {
				row.Move.Step = stepAwaitingCutOver
				return
			}
			row.Move.State, row.Move.Step = "succeeded", ""
			row.Replicas[0].Node, row.Replicas[0].Pool, _ = strings.Cut(resp.GetPool(), "/")
		})
		resp.Share = proto.Clone(row).(*pb.Share)
		return resp, nil
	})
}

func (srv *fakeServer) CutOverShare(_ context.Context, in *pb.CutOverShareRequest) (*pb.CutOverShareResponse, error) {
	return withLock(srv, func() (*pb.CutOverShareResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err == nil {
			share.Move = &pb.Task{Id: "move-1", Kind: "move", State: "succeeded"}
			srv.shares[slices.IndexFunc(srv.shares, func(s *pb.Share) bool { return s.GetId() == share.GetId() })].Move = share.GetMove()
		}
		resp := &pb.CutOverShareResponse{Share: share, LagMs: 1500, LagBytes: 3 << 20, Event: srv.lastEventSeq()}
		// Return an estimate of the cut-over pause, as a server does once the move's new replica
		// has synced.
		if in.GetMutation().GetDryRun() {
			resp.PauseMs = 1600
		}
		return resp, err
	})
}

func (srv *fakeServer) PromoteShare(_ context.Context, in *pb.PromoteShareRequest) (*pb.PromoteShareResponse, error) {
	return withLock(srv, func() (*pb.PromoteShareResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err == nil {
			share.Task = &pb.Task{Id: "task-1", Kind: "promote", State: "succeeded"}
			srv.shares[slices.IndexFunc(srv.shares, func(s *pb.Share) bool { return s.GetId() == share.GetId() })].Task = share.GetTask()
		}
		return &pb.PromoteShareResponse{Share: share, Event: srv.lastEventSeq()}, err
	})
}

// ManageShare reports a missing object if the object's name is "gone".
func (srv *fakeServer) ManageShare(ctx context.Context, in *pb.ManageShareRequest) (*pb.ManageShareResponse, error) {
	resp, err := srv.CreateShare(ctx, &pb.CreateShareRequest{Mutation: in.GetMutation(), Name: in.GetName(), Size: in.GetSize(), Format: in.GetFormat()})
	if err == nil && in.GetObject() == "gone" {
		srv.mu.Lock()
		defer srv.mu.Unlock()
		row := srv.shares[len(srv.shares)-1]
		row.Task = &pb.Task{Id: "task-1", Kind: "manage", State: "running"}
		srv.pendingSteps = []func(){func() { row.Fault = &pb.Fault{Code: "missing", Message: "pool n1/data has no directory gone"} }}
	}
	return &pb.ManageShareResponse{Share: resp.GetShare(), Event: resp.GetEvent()}, err
}

func (srv *fakeServer) UnmanageShare(ctx context.Context, in *pb.UnmanageShareRequest) (*pb.UnmanageShareResponse, error) {
	resp, err := srv.DeleteShare(ctx, &pb.DeleteShareRequest{Mutation: in.GetMutation(), Share: in.GetShare()})
	return &pb.UnmanageShareResponse{Id: resp.GetId(), Object: "n1/data/" + strings.TrimPrefix(in.GetShare(), "volume/"), Event: resp.GetEvent()}, err
}

func (srv *fakeServer) GetSnapshot(_ context.Context, in *pb.GetSnapshotRequest) (*pb.GetSnapshotResponse, error) {
	return withLock(srv, func() (*pb.GetSnapshotResponse, error) {
		snap, err := findByNameOrID(srv.snapshots, "snapshot", in.GetSnapshot(), (*pb.Snapshot).GetId)
		if err != nil {
			return nil, err
		}
		srv.applyNextStateChange(snap.GetId())
		return &pb.GetSnapshotResponse{Snapshot: snap}, nil
	})
}

func (srv *fakeServer) ListSnapshots(_ context.Context, in *pb.ListSnapshotsRequest) (*pb.ListSnapshotsResponse, error) {
	return withLock(srv, func() (*pb.ListSnapshotsResponse, error) {
		if in.GetShare() == "media" {
			return &pb.ListSnapshotsResponse{}, nil
		}
		return &pb.ListSnapshotsResponse{Snapshots: srv.snapshots}, nil
	})
}

func (srv *fakeServer) CreateSnapshot(_ context.Context, in *pb.CreateSnapshotRequest) (*pb.CreateSnapshotResponse, error) {
	return withLock(srv, func() (*pb.CreateSnapshotResponse, error) {
		snap := &pb.Snapshot{
			Id: beforeID + "9", Share: docsID, ShareName: "docs", Project: "default", Name: in.GetName(), Size: 1 << 30, Status: "creating", CreatedAt: timestampAgo(0),
		}
		if !in.GetMutation().GetDryRun() {
			srv.snapshots = append(srv.snapshots, snap)
			srv.pendingSteps = append(srv.pendingSteps, func() { snap.Status = "available" })
		}
		return &pb.CreateSnapshotResponse{Snapshot: proto.Clone(snap).(*pb.Snapshot), Event: srv.lastEventSeq()}, nil
	})
}

func (srv *fakeServer) DeleteSnapshot(_ context.Context, in *pb.DeleteSnapshotRequest) (*pb.DeleteSnapshotResponse, error) {
	return withLock(srv, func() (*pb.DeleteSnapshotResponse, error) {
		snap, err := findByNameOrID(srv.snapshots, "snapshot", in.GetSnapshot(), (*pb.Snapshot).GetId)
		if err == nil && !in.GetMutation().GetDryRun() {
			srv.pendingSteps = append(srv.pendingSteps, func() { srv.deleteResourceByID(snap.GetId()) })
		}
		return &pb.DeleteSnapshotResponse{Id: snap.GetId(), Event: srv.lastEventSeq()}, err
	})
}

func (srv *fakeServer) ManageSnapshot(ctx context.Context, in *pb.ManageSnapshotRequest) (*pb.ManageSnapshotResponse, error) {
	resp, err := srv.CreateSnapshot(ctx, &pb.CreateSnapshotRequest{
		Mutation: in.GetMutation(), Share: in.GetShare(), Name: cmp.Or(in.GetName(), in.GetObject()), Description: in.GetDescription(),
	})
	return &pb.ManageSnapshotResponse{Snapshot: resp.GetSnapshot(), Event: resp.GetEvent()}, err
}

func (srv *fakeServer) UnmanageSnapshot(ctx context.Context, in *pb.UnmanageSnapshotRequest) (*pb.UnmanageSnapshotResponse, error) {
	resp, err := srv.DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Mutation: in.GetMutation(), Share: in.GetShare(), Snapshot: in.GetSnapshot()})
	return &pb.UnmanageSnapshotResponse{Id: resp.GetId(), Object: "autosnap_00:00", Event: resp.GetEvent()}, err
}

func (srv *fakeServer) ListAccess(_ context.Context, in *pb.ListAccessRequest) (*pb.ListAccessResponse, error) {
	return withLock(srv, func() (*pb.ListAccessResponse, error) {
		if in.GetTarget().GetShare() == "media" {
			return &pb.ListAccessResponse{}, nil
		}
		resp := &pb.ListAccessResponse{}
		for _, rule := range srv.rules {
			resp.Rules = append(resp.Rules, proto.Clone(rule).(*pb.AccessRule))
		}
		id := docsID
		if in.GetTarget().GetSnapshot() != "" {
			id = beforeID
		}
		srv.applyNextStateChange(id)
		return resp, nil
	})
}

// AllowAccess simulates an export failure for the user "nobody".
func (srv *fakeServer) AllowAccess(_ context.Context, in *pb.AllowAccessRequest) (*pb.AllowAccessResponse, error) {
	return withLock(srv, func() (*pb.AllowAccessResponse, error) {
		if at := slices.IndexFunc(srv.rules, func(r *pb.AccessRule) bool { return r.GetKind() == in.GetKind() && r.GetWho() == in.GetWho() }); at >= 0 {
			old := srv.rules[at]
			old.Level, old.State = in.GetLevel(), "updating"
			srv.pendingSteps = append(srv.pendingSteps, func() { old.State = "active" })
			return &pb.AllowAccessResponse{Rule: proto.Clone(old).(*pb.AccessRule), Event: srv.lastEventSeq()}, nil
		}
		rule := &pb.AccessRule{Id: aliceID + "9", Kind: in.GetKind(), Who: in.GetWho(), Level: in.GetLevel(), State: "applying", CreatedAt: timestampAgo(0)}
		resp := &pb.AllowAccessResponse{Rule: proto.Clone(rule).(*pb.AccessRule), Event: srv.lastEventSeq()}
		if in.GetKind() == "user" {
			resp.Password = &pb.NewPassword{Who: in.GetWho(), Password: cmp.Or(in.GetPassword(), "MFRGGZDFMZTWQ2LK")}
		}
		if !in.GetMutation().GetDryRun() {
			srv.rules = append(srv.rules, rule)
			end := map[bool]string{true: "error", false: "active"}[in.GetWho() == "nobody"]
			srv.pendingSteps = append(srv.pendingSteps, func() { rule.State = end })
		}
		return resp, nil
	})
}

// ResetPassword ignores a chosen password, as earlier releases do.
func (srv *fakeServer) ResetPassword(_ context.Context, in *pb.ResetPasswordRequest) (*pb.ResetPasswordResponse, error) {
	return withLock(srv, func() (*pb.ResetPasswordResponse, error) {
		resp := &pb.ResetPasswordResponse{Targets: []*pb.AccessTarget{{Share: docsID}}, Event: srv.lastEventSeq()}
		at := slices.IndexFunc(srv.rules, func(r *pb.AccessRule) bool { return r.GetWho() == in.GetUser() })
		if at >= 0 && !in.GetMutation().GetDryRun() {
			rule := srv.rules[at]
			rule.State, resp.Password = "updating", &pb.NewPassword{Who: in.GetUser(), Password: "MFRGGZDFMZTWQ2LK"}
			srv.pendingSteps = append(srv.pendingSteps, func() { rule.State = "active" })
		}
		return resp, nil
	})
}

func (srv *fakeServer) DenyAccess(_ context.Context, in *pb.DenyAccessRequest) (*pb.DenyAccessResponse, error) {
	return withLock(srv, func() (*pb.DenyAccessResponse, error) {
		if !in.GetMutation().GetDryRun() {
			srv.pendingSteps = append(srv.pendingSteps, func() { srv.deleteResourceByID(aliceID) })
		}
		return &pb.DenyAccessResponse{Id: aliceID, Event: srv.lastEventSeq()}, nil
	})
}

func (srv *fakeServer) SetAccess(_ context.Context, in *pb.SetAccessRequest) (*pb.SetAccessResponse, error) {
	return withLock(srv, func() (*pb.SetAccessResponse, error) {
		resp := &pb.SetAccessResponse{Event: srv.lastEventSeq()}
		for i, want := range in.GetRules() {
			rule := &pb.AccessRule{Id: fmt.Sprintf("rule-%d", i), Kind: want.GetKind(), Who: want.GetWho(), Level: want.GetLevel(), State: "active", CreatedAt: timestampAgo(0)}
			resp.Rules = append(resp.Rules, rule)
			if at := slices.IndexFunc(srv.rules, func(r *pb.AccessRule) bool { return r.GetKind() == rule.GetKind() && r.GetWho() == rule.GetWho() }); at >= 0 {
				rule.Id = srv.rules[at].GetId()
			} else if rule.GetKind() == "user" {
				resp.Passwords = append(resp.Passwords, &pb.NewPassword{Who: rule.GetWho(), Password: "MFRGGZDFMZTWQ2LK"})
			}
		}
		if in.GetMutation().GetDryRun() {
			return resp, nil
		}
		srv.pendingSteps = append(srv.pendingSteps, func() { srv.rules = resp.GetRules() })
		for _, rule := range srv.rules {
			rule.State = "denying"
		}
		return proto.Clone(resp).(*pb.SetAccessResponse), nil
	})
}

func (srv *fakeServer) ListEvents(_ context.Context, in *pb.ListEventsRequest) (*pb.ListEventsResponse, error) {
	return withLock(srv, func() (*pb.ListEventsResponse, error) {
		resp, id := &pb.ListEventsResponse{Newest: srv.lastEventSeq()}, ""
		for _, event := range srv.events {
			if kind, _, _ := strings.Cut(in.GetResource(), "/"); in.GetResource() != "" && slices.Contains([]string{event.GetResource(), kind + "/" + event.GetId()}, in.GetResource()) {
				id = event.GetId()
				resp.Resource = kind + "/" + id
			}
		}
		for _, event := range srv.events {
			if id != "" && event.GetId() != id {
				continue
			}
			// Each page holds at most two events.
			if event.GetSeq() > in.GetAfter() && event.GetAt() >= in.GetSince() && len(resp.Events) < 2 {
				resp.Events = append(resp.Events, event)
			}
		}
		return resp, nil
	})
}

func (srv *fakeServer) FollowEvents(in *pb.FollowEventsRequest, stream grpc.ServerStreamingServer[pb.FollowEventsResponse]) error {
	stop := context.AfterFunc(stream.Context(), srv.changed.Broadcast)
	defer stop()
	after := in.GetAfter()
	if srv.repeatsEvent && after > 0 {
		after--
	}
	for at := after; ; at++ {
		event, breaks := srv.waitForEvent(stream.Context(), at, at >= in.GetAfter())
		if event == nil {
			return stream.Context().Err()
		}
		message := &pb.FollowEventsResponse{Seq: event.GetSeq()}
		if in.GetId() == "" || in.GetId() == event.GetId() {
			message.Event = event
		}
		if err := stream.Send(message); err != nil {
			return err
		}
		if breaks {
			return errs.ToStatus(fmt.Errorf("events: this node stops: %w", cairn.ErrUnavailable))
		}
	}
}

// waitForEvent waits for the event after the given sequence number. The second result tells the
// caller to simulate a stream failure after sending the event. It is never true for a repeated
// event.
func (srv *fakeServer) waitForEvent(ctx context.Context, at uint64, fresh bool) (event *pb.Event, breaks bool) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	for uint64(len(srv.events)) <= at {
		if ctx.Err() != nil {
			return nil, false
		}
		srv.changed.Wait()
	}
	if srv.streamFailures > 0 && fresh {
		srv.streamFailures--
		breaks = true
	}
	return srv.events[at], breaks
}
