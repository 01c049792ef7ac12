package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RetypeShare changes a share's type, and moves the share if the new type requires that.
func (s *shareService) RetypeShare(ctx context.Context, req *pb.RetypeShareRequest) (*pb.RetypeShareResponse, error) {
	if req.GetPool() != "" || req.GetHold() {
		if err := checkUserMayCall(callerOf(ctx).user, pb.ShareService_MoveShare_FullMethodName); err != nil {
			return nil, err
		}
	}
	task, replica, response := cairn.TaskID(newID()), cairn.ReplicaID(newID()), &pb.RetypeShareResponse{}
	base := cairn.SnapshotID(newID())
	var backupNotes []string
	var before *fsm.View
	out, found, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			before = v
			shareType := v.FindTypeForCreation(req.GetType())
			anyType := callerOf(ctx).mayUseAnyType(v)
			if shareType == nil || shareType.Name != share.Type && !anyType && !shareType.IsOfferedTo(share.Project) {
				return nil, typeNotFoundError(req.GetType())
			}
			if err := s.checkMayChangeBackupsByRetype(callerOf(ctx), v, share, shareType); err != nil {
				return nil, err
			}
			retyped := *share
			retyped.Type = shareType.Name
			backupNotes = endedBackupNotes(v, share, &retyped, share.Ref().String())
			c := &fsm.RetypeShare{Share: share.ID, Type: shareType.Name, AnyType: anyType, VerifiesFirst: s.verifiesFirst(v)}
			if !share.IsEncrypted() {
				var err error
				if c.Key, err = s.newKeyFor(ctx, shareType); err != nil {
					return nil, err
				}
			}
			if v.EncryptsInPlace(share, shareType) {
				c.Base = base
				if err := s.checkSpaceForEncryption(ctx, v, share); err != nil {
					return nil, err
				}
			}
			if fsm.NeedsConversion(share, shareType) {
				c.Task, c.To.ID, response.Why, response.Outage = task, replica, conversionReason, describeConversion(v, share, shareType)
				return c, s.planConversion(v, share, shareType, req, c)
			}
			// No pool would help, so placement must not give its reasons instead.
			if err := fsm.CheckSameLayout(share, v.EffectiveType(share, shareType)); err != nil {
				return nil, err
			}
			why, err := s.retypeMoveReason(v, share, shareType)
			if why == "" && req.GetPool() != "" {
				why = "the request names a pool"
			}
			response.Why = why
			if err != nil {
				return nil, err
			}
			if c.DesiredReplicas, err = replicasForRetype(v, shareType, int(req.GetReplicas())); err != nil {
				return nil, err
			}
			if why == "" {
				return c, s.placeMirrorsForRetype(v, share, shareType, int(req.GetReplicas()), c)
			}
			if req.GetStay() {
				return nil, fmt.Errorf("%s: would have to move to get type %s: %s: %w", share.Ref(), shareType.Name, why, cairn.ErrPrecondition)
			}
			if c.To.Pool, err = s.choosePoolForRetype(v, share, shareType, req.GetPool()); err != nil {
				return nil, fmt.Errorf("%s: cannot change to type %s in its current pool (%s), nor by a move: %w", share.Ref(), shareType.Name, why, err)
			}
			c.Task, c.To.ID, c.Held = task, replica, req.GetHold()
			return c, nil
		},
		func(id cairn.ShareID) fsm.Command { return &fsm.RetypeShare{Share: id} })
	if err != nil {
		return nil, err
	}
	c := out.cmd.(*fsm.RetypeShare)
	if before != nil && found != nil {
		response.Notes = retypeMarginNotes(before, found, c)
		if c.Base != "" {
			response.Notes = append(response.Notes, encryptionNotes(before, before.Share(c.Share))...)
		}
	}
	if c.To.Pool != "" {
		response.Pool = poolName(out.view, c.To.Pool)
	}
	if out.isDryRun && found != nil {
		response.Share = sharePB(out.view, found, out.view.Task(found.ID))
		return response, nil
	}
	response.Event, response.Task = out.view.LastEvent(), out.taskPB()
	if task := response.GetTask(); task != nil {
		task.Warnings = append(task.Warnings, formerMirrorNotes(out.view, c.Share)...)
		task.Warnings = append(task.Warnings, pendingReplicaNotes(out.view, c)...)
		task.Warnings = append(task.Warnings, retainedMirrorNotes(out.view, c.Share)...)
		task.Warnings = append(task.Warnings, backupNotes...)
		if c.IsConversion && found != nil {
			task.Warnings = append(task.Warnings, fmt.Sprintf("%s: after the conversion, %s", found.Ref(), describeGrowth(out.view.FormattedSizeFor(found.Size))))
		}
	}
	response.Share, err = lookUpSharePB(out.view, string(c.Share))
	return response, err
}

// replicasForRetype validates the number of replicas that a request names. For a type with
// asynchronous replication, it returns the number that the share should have at least.
func replicasForRetype(v *fsm.View, t *cairn.ShareType, requested int) (int64, error) {
	switch {
	case requested < 0 || requested > fsm.MaxReplicas || requested > 0 && t.Replication == cairn.ReplicationNone:
		return 0, fmt.Errorf("replicas: %d: want 1 to %d, and a type with replication: %w", requested, fsm.MaxReplicas, cairn.ErrInvalid)
	case t.Replication == cairn.ReplicationNone || t.Replication == cairn.ReplicationSync:
	case v.CommandVersion() >= fsm.HealingVersion:
		return int64(cmp.Or(requested, t.DefaultReplicas())), nil
	case requested > 1:
		return 0, fmt.Errorf("replicas: %d: a retype adds standbys only when every node is upgraded; change the type first, and then add them: %w", requested, cairn.ErrInvalid)
	}
	return 0, nil
}

// placeMirrorsForRetype adds to c the mirrors that the volume lacks. requested is the number of
// replicas that the request names, or 0.
func (s *Server) placeMirrorsForRetype(v *fsm.View, share *cairn.Share, t *cairn.ShareType, requested int, c *fsm.RetypeShare) error {
	if t.Replication != cairn.ReplicationSync || t.Name == share.Type || t.Format != share.Format || share.IsOnVolume != t.PutsFilesOnVolume() {
		return nil
	}
	pools, postponed, err := placement.PlanMirrorsForRetype(v, share, t, requested, s.placementCandidates(v))
	if postponed > 0 {
		c.DesiredReplicas = int64(v.CountReplicas(share) + len(pools) + postponed)
	}
	var mirrors []fsm.Placement
	for _, pool := range pools {
		mirrors = append(mirrors, fsm.Placement{ID: cairn.ReplicaID(newID()), Pool: pool})
		c.Mirrors = &mirrors
	}
	return err
}

// mayUseAnyType reports whether the caller may give a share a type that is private to other
// projects. An administrator can, who could also offer the type to the project. Nodes that know no
// private types could not decode that permission.
func (c *caller) mayUseAnyType(v *fsm.View) bool {
	return c.rights.cluster == cairn.UserAdmin && v.CommandVersion() >= fsm.Version(&fsm.CreateShare{AnyType: true})
}

// retypeMoveReason returns why a share must move to get the given type, or "" if it can stay in its
// pools.
func (s *Server) retypeMoveReason(v *fsm.View, share *cairn.Share, shareType *cairn.ShareType) (string, error) {
	if why := v.ImmutableSpecChangeReason(share, shareType); why != "" {
		return why, nil
	}
	replicas := v.ReplicasAfterRetype(share, shareType)
	req := placement.Request{Fit: fsm.Fit{Type: v.EffectiveType(share, shareType), Protocol: share.Protocol, Replicated: len(replicas) > 1}, Size: share.Size}
	candidates := s.placementCandidates(v)
	for _, r := range replicas {
		at := slices.IndexFunc(candidates, func(c placement.Candidate) bool { return c.Pool.ID == r.Pool })
		if at < 0 {
			continue
		}
		if req.Zone = ""; v.IsOffSite(r) { // The type's filter may allow its zone only on request.
			req.Zone = v.Node(r.Node).Zone
		}
		if why, err := placement.IncompatibilityReason(req, candidates[at]); err != nil || why != "" {
			return "pool " + poolName(v, r.Pool) + ": " + why, err
		}
	}
	return "", nil
}

// choosePoolForRetype chooses another pool that supports the new type for a share's only replica.
// The pool may be on the same node. If text is not empty, it names the only candidate.
func (s *Server) choosePoolForRetype(v *fsm.View, share *cairn.Share, shareType *cairn.ShareType, text string) (cairn.PoolID, error) {
	from := v.Replica(share.Active)
	want := placement.MoveRequest(v, share, from)
	want.Type, want.Apart = v.EffectiveType(share, shareType), nil
	candidates := slices.DeleteFunc(s.placementCandidates(v), func(c placement.Candidate) bool { return c.Pool.ID == from.Pool })
	if text != "" {
		named, err := findTargetPool(v, text)
		if err != nil {
			return "", err
		}
		// The state machine explains why a move to the share's own pool is rejected.
		if named.ID == from.Pool {
			return named.ID, nil
		}
		if fsm.CanMoveAcrossDrivers(v.Pool(from.Pool), named) {
			want.Driver = named.Driver
		}
		candidates = slices.DeleteFunc(candidates, func(c placement.Candidate) bool { return c.Pool.ID != named.ID })
	}
	if len(candidates) == 0 {
		return "", fmt.Errorf("the cluster has no other pool; choose another type, or have an administrator add a pool: %w", cairn.ErrCapacity)
	}
	pool, err := placement.Place(want, candidates)
	if err != nil {
		return "", err
	}
	return pool.ID, nil
}
