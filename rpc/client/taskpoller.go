package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Responses carry no task until every node supports version 8 of the Raft command set. For older
// clusters, the pollers below derive a task's state from the resource itself. They use only RPCs
// that every release has. RPCs added with or after version 8 need no poller.

// taskPoller is a function that fetches the current state of a task.
type taskPoller func(context.Context) (*pb.Task, error)

var errSuperseded = fmt.Errorf("another task started before the result of this one was known: %w", cairn.ErrUnknownOutcome)

// withBackoff returns a poller that sleeps with exponential backoff before each call but the first.
func (p taskPoller) withBackoff() taskPoller {
	var backoff retryDelay
	first := true
	return func(ctx context.Context) (*pb.Task, error) {
		if backoff = min(backoff, retryDelay(progressPoll/4)); !first && !backoff.sleep(ctx) {
			return nil, ctx.Err()
		}
		first = false
		return p(ctx)
	}
}

// pollersForResponseWithoutTask returns the functions that poll an operation's progress when an
// older cluster returns no task. The caller runs them in order.
func (c *Client) pollersForResponseWithoutTask(request, response proto.Message) (all []taskPoller) {
	switch r := response.(type) {
	case *pb.CreateShareResponse:
		return []taskPoller{c.newCreationPoller(r.GetShare().GetId(), cairn.TaskCreate)}
	case *pb.ManageShareResponse:
		return []taskPoller{c.newCreationPoller(r.GetShare().GetId(), cairn.TaskManage)}
	case *pb.RestoreShareResponse:
		return []taskPoller{c.newServedPoller(r.GetShare().GetId(), cairn.TaskUndelete)}
	case *pb.DeleteShareResponse, *pb.UnmanageShareResponse, *pb.DeletePoolObjectResponse:
		return []taskPoller{c.newDeletionPoller(stringField(r, "id"))}
	case *pb.ResizeShareResponse, *pb.RevertShareResponse, *pb.PromoteShareResponse:
		share := r.(interface{ GetShare() *pb.Share }).GetShare()
		if promote, ok := request.(*pb.PromoteShareRequest); ok && promote.GetForce() {
			return []taskPoller{c.newServedPoller(share.GetId(), cairn.TaskFailover)}
		}
		return []taskPoller{c.newTaskPoller(share.GetId(), share.GetTask().GetId(), "")}
	case *pb.MoveShareResponse, *pb.CutOverShareResponse, *pb.RetypeShareResponse:
		if share := r.(interface{ GetShare() *pb.Share }).GetShare(); share.GetMove().GetState() == string(cairn.TaskRunning) {
			return []taskPoller{c.newTaskPoller(share.GetId(), share.GetMove().GetId(), cairn.TaskMove)}
		}
	case *pb.CreateSnapshotResponse, *pb.ManageSnapshotResponse:
		return []taskPoller{c.newSnapshotPoller(r.(interface{ GetSnapshot() *pb.Snapshot }).GetSnapshot().GetId())}
	case *pb.DeleteSnapshotResponse, *pb.UnmanageSnapshotResponse:
		return []taskPoller{c.newSnapshotDeletionPoller(stringField(r, "id"))}
	case *pb.AllowAccessResponse:
		return []taskPoller{c.newAccessRulesPoller(request, r.GetRule().GetId(), cairn.TaskAllow)}
	case *pb.AttachVolumeResponse:
		return []taskPoller{c.newAccessRulesPoller(request, r.GetAttachment().GetId(), cairn.TaskAllow)}
	case *pb.DenyAccessResponse, *pb.DetachVolumeResponse:
		return []taskPoller{c.newAccessRulesPoller(request, stringField(r, "id"), cairn.TaskDeny)}
	case *pb.SetAccessResponse:
		return []taskPoller{c.newAccessRulesPoller(request, "", cairn.TaskSetAccess)}
	case *pb.AddReplicaResponse:
		return []taskPoller{c.newStandbyPoller(request, r.GetReplica().GetId())}
	case *pb.RemoveReplicaResponse:
		return []taskPoller{c.newReplicaRemovalPoller(request, r.GetId())}
	case *pb.CreateGroupSnapshotResponse:
		return []taskPoller{c.newGroupSnapshotPoller(r.GetSnapshot().GetId())}
	case *pb.CreateSharesResponse:
		for _, one := range r.GetShares() {
			all = append(all, c.newCreationPoller(one.GetShare().GetId(), cairn.TaskCreate))
		}
	case *pb.CreateGroupResponse:
		for _, member := range r.GetGroup().GetMembers() {
			if stringField(request, "source_snapshot") != "" {
				all = append(all, c.newCreationPoller(member.GetShare(), cairn.TaskClone))
			}
		}
	case *pb.DeleteGroupResponse:
		for _, id := range r.GetMembers() {
			all = append(all, c.newDeletionPoller(id))
		}
	case *pb.PromoteGroupResponse:
		for _, id := range r.GetMembers() {
			all = append(all, c.newTaskPoller(id, "", cairn.TaskPromote))
		}
	case *pb.RevertGroupResponse:
		for _, member := range r.GetGroup().GetMembers() {
			all = append(all, c.newTaskPoller(member.GetShare(), "", cairn.TaskRevert))
		}
	case *pb.DeleteGroupSnapshotResponse:
		for _, id := range r.GetSnapshots() {
			all = append(all, c.newSnapshotDeletionPoller(id))
		}
	}
	return all
}

// stringField returns the named string field of m, or "" if m has no such field.
func stringField(m proto.Message, name string) string {
	if m == nil {
		return ""
	}
	f := m.ProtoReflect().Descriptor().Fields().ByTextName(name)
	if f == nil {
		return ""
	}
	return m.ProtoReflect().Get(f).String()
}

// syntheticTask builds a running or succeeded task on the client, for an older server that reports
// no tasks.
func syntheticTask(kind cairn.TaskKind, done bool, step string, fault *pb.Fault) *pb.Task {
	if done {
		return &pb.Task{Kind: string(kind), State: string(cairn.TaskSucceeded)}
	}
	return &pb.Task{Kind: string(kind), State: string(cairn.TaskRunning), Step: step, Fault: fault}
}

func failedTask(kind cairn.TaskKind, code cairn.FaultCode, message string) *pb.Task {
	return &pb.Task{Kind: string(kind), State: string(cairn.TaskFailed), Fault: &pb.Fault{Code: string(code), Message: message}}
}

func (c *Client) newCreationPoller(id string, kind cairn.TaskKind) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		s := response.GetShare()
		task := syntheticTask(kind, s.GetStatus() == string(cairn.StatusAvailable), s.GetManilaStatus(), s.GetFault())
		task.Share, task.Blocked = id, cairn.FaultCode(task.GetFault().GetCode()).IsPermanent()
		return task, err
	}
}

func (c *Client) newDeletionPoller(id string) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		if errors.Is(err, cairn.ErrNotFound) {
			return syntheticTask(cairn.TaskDelete, true, "", nil), nil
		}
		return syntheticTask(cairn.TaskDelete, false, response.GetShare().GetManilaStatus(), response.GetShare().GetFault()), err
	}
}

func (c *Client) newServedPoller(id string, kind cairn.TaskKind) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		s := response.GetShare()
		isServed := s.GetFault() == nil && len(s.GetReplicas()) > 0 && s.GetReplicas()[0].GetSettled()
		return syntheticTask(kind, isServed, s.GetManilaStatus(), s.GetFault()), err
	}
}

// newTaskPoller returns a function that polls the task or move recorded on a share. With an empty
// id, it follows the newest task of the given kind.
func (c *Client) newTaskPoller(share, id string, kind cairn.TaskKind) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Shares().GetShare(ctx, &pb.GetShareRequest{Share: share})
		s := response.GetShare()
		task, move := s.GetTask(), s.GetMove()
		switch {
		case kind == cairn.TaskUnmanage && errors.Is(err, cairn.ErrNotFound):
			return syntheticTask(kind, true, "", nil), nil
		case err != nil:
			return nil, err
		case move != nil && move.GetId() == id:
			move.Blocked = move.GetStep() == "in sync"
			if move.GetState() == string(cairn.TaskRunning) && task.GetState() == string(cairn.TaskFailed) && task.GetReplica() == move.GetReplica() {
				move.Blocked, move.Fault = true, task.GetFault()
			}
			return move, nil
		case task == nil, id != "" && task.GetId() != id, id == "" && task.GetKind() != string(kind):
			return nil, errSuperseded
		case task.GetState() == string(cairn.TaskRunning):
			if task.Step = s.GetManilaStatus(); s.GetFault() != nil {
				task.Fault = s.GetFault()
			}
			task.Blocked = task.GetKind() == string(cairn.TaskManage) && cairn.FaultCode(s.GetFault().GetCode()).IsPermanent()
		}
		return task, nil
	}
}

func (c *Client) newSnapshotPoller(id string) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: id})
		s := response.GetSnapshot()
		if errors.Is(err, cairn.ErrNotFound) || s.GetStatus() == string(cairn.StatusDeleting) {
			return failedTask(cairn.TaskSnapshot, cairn.FaultMissing, "was deleted before it was complete"), nil
		}
		return syntheticTask(cairn.TaskSnapshot, s.GetStatus() == string(cairn.StatusAvailable), s.GetStatus(), s.GetFault()), err
	}
}

func (c *Client) newSnapshotDeletionPoller(id string) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: id})
		s := response.GetSnapshot()
		if errors.Is(err, cairn.ErrNotFound) {
			return syntheticTask(cairn.TaskDeleteSnapshot, true, "", nil), nil
		}
		return syntheticTask(cairn.TaskDeleteSnapshot, false, s.GetStatus(), s.GetFault()), err
	}
}

func (c *Client) newGroupSnapshotPoller(id string) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Groups().GetGroupSnapshot(ctx, &pb.GetGroupSnapshotRequest{Snapshot: id})
		s := response.GetSnapshot()
		if s.GetStatus() == string(cairn.GroupSnapshotError) {
			return failedTask(cairn.TaskGroupSnapshot, cairn.FaultCode(s.GetFault().GetCode()), s.GetFault().GetMessage()), nil
		}
		return syntheticTask(cairn.TaskGroupSnapshot, s.GetStatus() == string(cairn.GroupSnapshotAvailable), s.GetStatus(), nil), err
	}
}

// findReplica returns a replica of the request's share, or nil.
func (c *Client) findReplica(ctx context.Context, request proto.Message, id string) (*pb.ReplicaSync, error) {
	response, err := c.Replicas().ListReplicas(ctx, &pb.ListReplicasRequest{Share: stringField(request, "share"), Project: stringField(request, "project")})
	for _, s := range response.GetReplicas() {
		if s.GetReplica().GetId() == id {
			return s, nil
		}
	}
	return nil, err
}

func (c *Client) newStandbyPoller(request proto.Message, id string) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		s, err := c.findReplica(ctx, request, id)
		if s == nil {
			return failedTask(cairn.TaskAddReplica, cairn.FaultMissing, "the replica was removed meanwhile"), err
		}
		r := s.GetReplica()
		task := syntheticTask(cairn.TaskAddReplica, r.GetState() != string(cairn.ReplicaOutOfSync), r.GetState(), r.GetFault())
		task.Received, task.Total = s.GetReceived(), s.GetTotal()
		return task, nil
	}
}

func (c *Client) newReplicaRemovalPoller(request proto.Message, id string) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		s, err := c.findReplica(ctx, request, id)
		return syntheticTask(cairn.TaskRemoveReplica, s == nil, s.GetReplica().GetState(), s.GetReplica().GetFault()), err
	}
}

// newAccessRulesPoller returns a function that polls the access rule or attachment with the given
// ID. With an empty id, it follows all rules of the request's target.
func (c *Client) newAccessRulesPoller(request proto.Message, id string, kind cairn.TaskKind) taskPoller {
	return func(ctx context.Context) (*pb.Task, error) {
		rules, err := c.listAccessRules(ctx, request)
		if err != nil {
			return nil, err
		}
		rules = slices.DeleteFunc(rules, func(r *pb.AccessRule) bool { return id != "" && r.GetId() != id })
		if kind == cairn.TaskAllow && len(rules) == 0 {
			return failedTask(kind, cairn.FaultMissing, "the rule or attachment was removed meanwhile"), nil
		}
		done := true
		for _, r := range rules {
			if kind != cairn.TaskDeny && r.GetState() == string(cairn.RuleError) {
				return failedTask(kind, cairn.FaultExport, fmt.Sprintf("the rule for %s %s cannot be applied", r.GetKind(), r.GetWho())), nil
			}
			done = done && kind != cairn.TaskDeny && r.GetState() == string(cairn.RuleActive)
		}
		return syntheticTask(kind, done, "rules are being applied", nil), nil
	}
}

// listAccessRules lists the access rules of the request's target. For a volume, it returns the
// attachments converted to rules.
func (c *Client) listAccessRules(ctx context.Context, request proto.Message) (rules []*pb.AccessRule, _ error) {
	if r, ok := request.(interface{ GetTarget() *pb.AccessTarget }); ok {
		response, err := c.Access().ListAccess(ctx, &pb.ListAccessRequest{Target: r.GetTarget()})
		return response.GetRules(), err
	}
	response, err := c.Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: stringField(request, "volume"), Project: stringField(request, "project")})
	for _, a := range response.GetAttachments() {
		rule := &pb.AccessRule{Id: a.GetId(), Kind: string(cairn.AccessHost), Who: a.GetHost(), State: a.GetState()}
		// Treat an attachment as pending until the volume is exported and has URLs.
		if rule.GetState() == string(cairn.RuleActive) && len(a.GetUrls()) == 0 {
			rule.State = string(cairn.RuleApplying)
		}
		rules = append(rules, rule)
	}
	return rules, err
}
