package server

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type shareService struct {
	pb.UnimplementedShareServiceServer
	*Server
	backups *backupService
}

// GetShare returns one share or volume.
func (s *shareService) GetShare(ctx context.Context, req *pb.GetShareRequest) (*pb.GetShareResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	if u := callerOf(ctx).findUnplaced(v, req.GetShare()); u != nil && req.GetUnplaced() {
		return &pb.GetShareResponse{Share: unplacedPB(u), Event: v.LastEvent()}, nil
	}
	share, err := callerOf(ctx).findShareToRead(v, req)
	if err != nil {
		return nil, err
	}
	response := &pb.GetShareResponse{Share: callerOf(ctx).hideForeignNetwork(sharePB(v, share, v.Task(share.ID))), Event: v.LastEvent()}
	if callerOf(ctx).canSeeShare(share) {
		s.addShareUsage(ctx, v, req.GetRead(), response.GetShare())
	}
	return response, nil
}

// ListShares returns a page of shares and volumes.
func (s *shareService) ListShares(ctx context.Context, req *pb.ListSharesRequest) (*pb.ListSharesResponse, error) {
	project, err := callerOf(ctx).resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	format, err := parseFormat(req.GetFormat())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	if req.GetUnplaced() {
		return callerOf(ctx).listUnplaced(v, project, format, req)
	}
	key := func(s *cairn.Share) string {
		return string(s.Project) + "\x00" + s.Name + "\x00" + string(s.Format) + "\x00" + fmt.Sprintf("%020d", s.Bin.At)
	}
	who := callerOf(ctx)
	var network cairn.ShareNetworkID
	if req.GetNetwork() != "" {
		found, err := who.findShareNetwork(v, req.GetNetwork(), string(project))
		if err != nil {
			return nil, err
		}
		network, project = found.ID, found.Project
	}
	all := sharesFromPageToken(v, project, req.GetPageToken())
	if req.GetDeleted() {
		all = v.InBin(project)
	} else if req.GetPublic() && project != "" {
		all = withPublicShares(v, project, all)
	}
	isVisible := func(s *cairn.Share) bool {
		return (who.canSeeShare(s) || req.GetPublic() && s.IsPublished()) && (network == "" || s.Network == network)
	}
	rows := func(yield func(*cairn.Share) bool) {
		for share := range filter(all, isVisible) {
			if (format == "" || share.IsVolume() == (format == cairn.FormatBlock)) && !yield(share) {
				return
			}
		}
	}
	relays := findProxyNodes(v)
	shares, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(), key,
		func(share *cairn.Share) *pb.Share {
			return who.hideForeignNetwork(relays.sharePB(v, share, v.Task(share.ID)))
		})
	own := slices.DeleteFunc(slices.Clone(shares), func(s *pb.Share) bool { return !who.canSee(cairn.ProjectID(s.GetProject())) })
	s.addShareUsage(ctx, v, req.GetRead(), own...)
	return &pb.ListSharesResponse{Shares: shares, NextPageToken: next}, err
}

// commitShareCommand finds an existing share and commits the command built for it. If that build
// fails for a retried request, the replay callback rebuilds the command from the share's ID.
func (s *Server) commitShareCommand(ctx context.Context, m *pb.Mutation, text, project string,
	command func(v *fsm.View, share *cairn.Share) (fsm.Command, error), replay func(cairn.ShareID) fsm.Command,
) (outcome, *cairn.Share, error) {
	var found *cairn.Share
	out, err := s.commitMutation(ctx, change{
		mutation: m,
		build: func(v *fsm.View) (cmd fsm.Command, err error) {
			if found, err = callerOf(ctx).findShare(v, text, project); err != nil {
				return nil, err
			}
			return command(v, found)
		},
		replay: func(id string) fsm.Command { return replay(cairn.ShareID(id)) },
	})
	return out, found, err
}

// ResizeShare starts a task that extends or shrinks a share.
func (s *shareService) ResizeShare(ctx context.Context, req *pb.ResizeShareRequest) (*pb.ResizeShareResponse, error) {
	if err := cairn.CheckSize(req.GetSize()); err != nil {
		return nil, err
	}
	notify, err := joinInstances(req.GetNotify())
	if err != nil {
		return nil, err
	}
	task := &cairn.Task{ID: cairn.TaskID(newID()), Kind: cairn.TaskExtend, Size: req.GetSize()}
	if req.GetShrink() {
		task.Kind = cairn.TaskShrink
	}
	command := func(id cairn.ShareID) *fsm.SetSize {
		return &fsm.SetSize{ID: id, Kind: task.Kind, Size: task.Size, Task: task.ID, Notify: notify}
	}
	var outage string
	out, found, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(), func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
		c := command(share.ID)
		if outage = ""; !req.GetAllowCopy() || req.GetShrink() || !fsm.NeedsCopyToGrow(share, c.Size) {
			return c, nil
		}
		outage, c.DeletesSnapshots = describeExtensionByCopy(v, share), req.GetDeleteSnapshots()
		return c, s.planExtensionByCopy(v, share, c)
	}, func(id cairn.ShareID) fsm.Command { return command(id) })
	if err != nil {
		return nil, err
	}
	if outage != "" {
		task.Kind = cairn.TaskConvert
	}
	share, err := s.shareWithTaskPB(out, out.cmd.(*fsm.SetSize).ID, found, task)
	if err != nil {
		return nil, err
	}
	return &pb.ResizeShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB(), Outage: outage}, nil
}

// shareWithTaskPB returns the API message of a share on which a task was just started. For a dry
// run, it shows the share as if the task had started.
func (s *Server) shareWithTaskPB(out outcome, id cairn.ShareID, found *cairn.Share, task *cairn.Task) (*pb.Share, error) {
	if !out.isDryRun || found == nil {
		return lookUpSharePB(out.view, string(id))
	}
	task.Share, task.Project, task.State, task.StartedAt = found.ID, found.Project, cairn.TaskRunning, s.nowNanos()
	return sharePB(out.view, found, task), nil
}

// RevertShare starts a task that reverts a share to a snapshot.
func (s *shareService) RevertShare(ctx context.Context, req *pb.RevertShareRequest) (*pb.RevertShareResponse, error) {
	caller := callerOf(ctx)
	task := &cairn.Task{ID: cairn.TaskID(newID()), Kind: cairn.TaskRevert}
	command := func(id cairn.ShareID) fsm.Command {
		return &fsm.RevertShare{ID: id, Snapshot: task.Snapshot, Task: task.ID}
	}
	out, found, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			snap, err := caller.findSnapshot(v, req.GetSnapshot(), string(share.ID), "")
			if err != nil {
				return nil, err
			}
			task.Snapshot = snap.ID
			c := &fsm.RevertShare{ID: share.ID, Snapshot: snap.ID, Task: task.ID}
			// Before that version, the state machine applies this rule to every revert.
			c.NewestOnly = req.GetNewestOnly() && v.CommandVersion() >= fsm.RevertToAnyVersion
			for _, newer := range v.SnapshotsDeletedByRevert(snap) {
				if v.CommandVersion() < fsm.RevertToAnyVersion || !slices.Contains(req.GetDeleteSnapshots(), string(newer.ID)) {
					break
				}
				c.DeleteThrough = newer.ID
			}
			return c, nil
		}, command)
	if err != nil {
		return nil, err
	}
	share, err := s.shareWithTaskPB(out, out.cmd.(*fsm.RevertShare).ID, found, task)
	if err != nil {
		return nil, err
	}
	return &pb.RevertShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB(), Notes: revertNotes(found)}, nil
}

// UpdateShare changes a share's name, description, metadata or flags.
func (s *shareService) UpdateShare(ctx context.Context, req *pb.UpdateShareRequest) (*pb.UpdateShareResponse, error) {
	err := cmp.Or(checkUpdateRequest(cairn.KindShare, req), checkPairsUpdate("annotation", req.GetSetAnnotations(), req.GetRemoveAnnotations()),
		callerOf(ctx).checkMayPublish(req.GetPublic()))
	if err != nil {
		return nil, err
	}
	command := func(id cairn.ShareID) fsm.Command {
		c := &fsm.UpdateShare{
			ID: id, Name: req.Name, Description: req.Description, SetMetadata: req.GetSetMetadata(), RemoveMetadata: req.GetRemoveMetadata(), Bootable: req.Bootable, Protected: req.Protected,
			DisplayName: req.DisplayName, Public: req.Public, ReadOnly: req.ReadOnly, AcceptData: req.GetAcceptData(),
			SetAnnotations: nilIfEmpty(req.GetSetAnnotations()), RemoveAnnotations: append([]string(nil), req.GetRemoveAnnotations()...),
		}
		if req.DesiredReplicas != nil {
			c.DesiredReplicas = new(int64(req.GetDesiredReplicas()))
		}
		if c.Durability = cairn.Durability(req.GetDurability()); req.WarnAtPercent != nil {
			c.WarnAt = new(int64(req.GetWarnAtPercent()))
		}
		return c
	}
	var found *cairn.Share
	var notes []string
	c := change{mutation: req.GetMutation(), replay: func(id string) fsm.Command { return command(cairn.ShareID(id)) }}
	c.build = func(v *fsm.View) (_ fsm.Command, err error) {
		if u := callerOf(ctx).findUnplaced(v, req.GetShare()); u != nil {
			return command(u.ID), nil
		}
		if found, err = callerOf(ctx).findShare(v, req.GetShare(), req.GetProject()); err != nil {
			return nil, err
		}
		if notes = nil; req.DesiredReplicas != nil {
			notes = desiredReplicaNotes(v, found, int(req.GetDesiredReplicas()))
		}
		notes = append(notes, durabilityNotes(found, cairn.Durability(req.GetDurability()))...)
		notes = append(notes, smbOptionNotes(found, applyMetadataUpdate(found.Metadata, req))...)
		_, err = cairn.ParseSquash(found.Protocol, applyMetadataUpdate(found.Metadata, req))
		return command(found.ID), cmp.Or(err, v.CheckSMBOptions(found.Protocol, req.GetSetMetadata()))
	}
	// Skip the linearizable read only if the request names the share by ID and the caller sees all
	// projects. In stale state, a name may refer to another share, and a share may be in another
	// project.
	if isID(req.GetShare()) && callerOf(ctx).boundProject() == "" && !req.GetMutation().GetDryRun() {
		c.buildLocal = c.build
	}
	out, err := s.commitMutation(ctx, c)
	if err != nil {
		return nil, err
	}
	response := &pb.UpdateShareResponse{Notes: notes}
	if out.view.UnplacedShare(cairn.ShareID(out.id)) != nil {
		response.Share, err = s.changedUnplacedPB(ctx, out)
		return response, err
	}
	if out.isDryRun && found != nil {
		response.Share = previewUpdatedShare(out.view, found, req)
	} else if response.Share, err = lookUpSharePB(out.view, out.id); err != nil {
		return nil, err
	}
	if req.Name != nil {
		response.Notes = append(response.Notes, smbNameNotes(out.view, response.GetShare())...)
	}
	return response, nil
}

// updateRequest is a request that changes the name, description or metadata of a resource.
type updateRequest interface {
	GetName() string
	GetDisplayName() string
	GetDescription() string
	GetSetMetadata() map[string]string
	GetRemoveMetadata() []string
}

func checkUpdateRequest(kind cairn.Kind, req updateRequest) error {
	if req.GetName() != "" {
		if err := checkName(kind, req.GetName()); err != nil {
			return err
		}
	}
	return cmp.Or(checkDetails(req.GetDisplayName(), req.GetDescription(), nil, nil), checkPairsUpdate("metadata", req.GetSetMetadata(), req.GetRemoveMetadata()))
}

// previewUpdatedShare returns the share as it would be after the update, for a dry run.
func previewUpdatedShare(v *fsm.View, share *cairn.Share, req *pb.UpdateShareRequest) *pb.Share {
	response := sharePB(v, share, v.Task(share.ID))
	if req.Name != nil {
		response.Name = req.GetName()
	}
	if req.Description != nil {
		response.Description = req.GetDescription()
	}
	if req.Bootable != nil {
		response.Bootable = req.GetBootable()
	}
	if req.ReadOnly != nil {
		response.ReadOnly = req.GetReadOnly()
	}
	if req.DesiredReplicas != nil {
		response.DesiredReplicas = req.GetDesiredReplicas()
	}
	response.Durability, response.WarnAtPercent = cmp.Or(req.GetDurability(), response.GetDurability()), cmp.Or(req.WarnAtPercent, response.WarnAtPercent)
	if req.GetAcceptData() {
		response.Incomplete = ""
	}
	if req.Protected != nil {
		response.Protected = req.GetProtected()
	}
	response.DisplayName, response.Public = cmp.Or(req.DisplayName, share.DisplayName), *cmp.Or(req.Public, &share.Public)
	response.Annotations = updatedPairs(share.Annotations, req.GetSetAnnotations(), req.GetRemoveAnnotations())
	response.Metadata = applyMetadataUpdate(share.Metadata, req)
	return response
}

func applyMetadataUpdate(old map[string]string, req updateRequest) map[string]string {
	return updatedPairs(old, req.GetSetMetadata(), req.GetRemoveMetadata())
}

// updatedPairs returns a copy of old without the keys in remove, and then with the pairs in set.
func updatedPairs(old, set map[string]string, remove []string) map[string]string {
	pairs := make(map[string]string, len(old)+len(set))
	maps.Copy(pairs, old)
	maps.DeleteFunc(pairs, func(key, _ string) bool { return slices.Contains(remove, key) })
	maps.Copy(pairs, set)
	return pairs
}

// SetServiceAddress sets or removes the IP address that follows a share's active replica.
func (s *shareService) SetServiceAddress(ctx context.Context, req *pb.SetServiceAddressRequest) (*pb.SetServiceAddressResponse, error) {
	command := func(id cairn.ShareID) fsm.Command {
		return &fsm.SetServiceAddress{Share: id, Address: req.GetServiceAddress()}
	}
	var notes []string
	out, found, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			notes = s.describeClientsOfAddress(ctx, v, share, req.GetServiceAddress())
			return command(share.ID), nil
		}, command)
	if err != nil {
		return nil, err
	}
	if out.isDryRun && found != nil {
		response := sharePB(out.view, found, out.view.Task(found.ID))
		response.ServiceAddress = req.GetServiceAddress()
		return &pb.SetServiceAddressResponse{Share: response, Notes: notes}, nil
	}
	share, err := lookUpSharePB(out.view, out.id)
	return &pb.SetServiceAddressResponse{Share: share, Notes: notes}, err
}

// UnmanageShare removes a share from the cluster but leaves its data in the pool.
func (s *shareService) UnmanageShare(ctx context.Context, req *pb.UnmanageShareRequest) (*pb.UnmanageShareResponse, error) {
	if req.GetObject() != "" {
		if err := checkPoolObjectName(req.GetObject()); err != nil {
			return nil, err
		}
	}
	task, object := cairn.TaskID(newID()), ""
	command := func(id cairn.ShareID) fsm.Command {
		return &fsm.UnmanageShare{ID: id, Task: task, Release: req.GetObject()}
	}
	out, _, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			name := req.GetObject()
			if name == "" {
				name = share.Name
			}
			object = unmanagedDataPath(v, share, name)
			return &fsm.UnmanageShare{ID: share.ID, Task: task, Release: name}, nil
		}, command)
	if err != nil {
		return nil, err
	}
	return &pb.UnmanageShareResponse{Id: string(out.cmd.(*fsm.UnmanageShare).ID), Object: object, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// unmanagedDataPath returns where the data of an unmanaged share remains, as "node/pool/name".
func unmanagedDataPath(v *fsm.View, share *cairn.Share, name string) string {
	if r := v.Replica(share.Active); r != nil {
		return poolName(v, r.Pool) + "/" + name
	}
	return name
}
