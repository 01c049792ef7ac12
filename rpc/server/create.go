package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// creation is a request to create a share, together with its caller. It implements
// placement.Resolver, and resolves names with the caller's rights.
type creation struct {
	placement.Creation
	caller *caller
	group  string // ID or name of the group that the share joins, or ""
	// network and server are the IDs or names of the share network and share server, or "".
	network, server string
	// preferredProtocol replaces the default protocol if a pool serves it.
	preferredProtocol cairn.Protocol
	isReimaged        bool
}

// kind returns what messages call the new share. Its protocol is not known yet.
func (c *creation) kind() cairn.Kind {
	if c.Share.Format == cairn.FormatBlock {
		return cairn.KindVolume
	}
	return cairn.KindShare
}

// CreateShare places and creates a share or volume.
func (s *shareService) CreateShare(ctx context.Context, req *pb.CreateShareRequest) (*pb.CreateShareResponse, error) {
	c, err := parseCreateShareRequest(callerOf(ctx), req.GetProject(), req)
	if err != nil {
		return nil, err
	}
	out, err := s.commitCreateShare(ctx, req.GetMutation(), c)
	if err != nil {
		return nil, err
	}
	share, err := s.createdSharePB(out)
	if err != nil {
		return nil, err
	}
	return s.newCreateResponse(c, out, share), nil
}

func parseCreateShareRequest(who *caller, project string, req *pb.CreateShareRequest) (*creation, error) {
	c := &creation{caller: who, Creation: placement.Creation{
		Source: req.GetSourceSnapshot(), CopyOf: req.GetSourceShare(), Cut: cairn.SnapshotID(newID()),
		Zone: req.GetZone(), Near: req.GetNear(), Far: req.GetApartFrom(), Replicas: int(req.GetReplicas()),
	}}
	if req.GetReplicas() < 0 || req.GetReplicas() > fsm.MaxReplicas {
		return nil, fmt.Errorf("replicas %d: want 1 to %d: %w", req.GetReplicas(), fsm.MaxReplicas, cairn.ErrInvalid)
	}
	// A share's service address (floating IP) is a cluster-wide resource, so setting one needs a
	// higher role.
	if c.Address = req.GetServiceAddress(); c.Address != "" {
		if err := checkUserMayCall(c.caller.user, pb.ShareService_SetServiceAddress_FullMethodName); err != nil {
			return nil, err
		}
	}
	if c.Pool = req.GetPool(); c.Pool != "" {
		if err := checkUserMayCall(c.caller.user, pb.ShareService_MoveShare_FullMethodName); err != nil {
			return nil, err
		}
		if c.IsClone() {
			return nil, fmt.Errorf("pool %s: cannot be chosen for a clone; move the clone afterwards: %w", quoteTruncated(c.Pool), cairn.ErrInvalid)
		}
	}
	c.Share = cairn.Share{
		Name: req.GetName(), Description: req.GetDescription(), Size: req.GetSize(), Type: req.GetType(), Metadata: req.GetMetadata(), Format: cairn.Format(req.GetFormat()),
		DisplayName: req.DisplayName, Annotations: nilIfEmpty(req.GetAnnotations()), Public: req.GetPublic(),
	}
	if req.GetRandomId() {
		c.Share.ID = cairn.ShareID(uuid.NewString())
	}
	c.Protocol, c.group, c.preferredProtocol = req.GetProtocol(), req.GetGroup(), cairn.Protocol(req.GetPreferredProtocol())
	c.network = req.GetNetwork()
	if c.isReimaged = req.GetReimage(); c.isReimaged && c.IsClone() {
		return nil, fmt.Errorf("%s %s: cannot be created from both a source and an image: %w", c.kind(), quoteTruncated(c.Share.Name), cairn.ErrInvalid)
	}
	return c, c.validateAndAssignID(project)
}

func (s *Server) newCreateResponse(c *creation, out outcome, share *pb.Share) *pb.CreateShareResponse {
	response := &pb.CreateShareResponse{Share: share, Existed: !out.replayed && share.GetId() != string(c.Share.ID), Event: out.view.LastEvent(), Task: out.taskPB()}
	if !response.GetExisted() {
		response.Notes = s.overcommitWarnings(share, out.view)
		response.Notes = slices.Concat(response.GetNotes(), c.typeNotes(out, share), growthNotes(out, share, c.IsClone()), cloneNotes(out.view, share))
	}
	desired := out.desiredReplicas(share)
	response.Notes = slices.Concat(response.GetNotes(), outageNotes(share, desired),
		newShareMarginNotes(out.view, out.view.FindTypeForCreation(share.GetType()), desired), smbNameNotes(out.view, share))
	response.Notes = append(response.Notes, newShareAddressNotes(out.view, share, desired)...)
	response.Notes = append(response.Notes, fileServerNotes(out.view, share, desired)...)
	return response
}

// ManageShare adopts an existing object in a pool as a share.
func (s *shareService) ManageShare(ctx context.Context, req *pb.ManageShareRequest) (*pb.ManageShareResponse, error) {
	c := &creation{caller: callerOf(ctx), Creation: placement.Creation{
		Replicas: 1, Adoption: placement.Adoption{Pool: req.GetNode() + "/" + req.GetPool(), Adopt: req.GetObject(), Task: cairn.TaskID(newID())},
	}}
	c.Share = cairn.Share{
		ID: cairn.ShareID(req.GetId()), Name: req.GetName(), Description: req.GetDescription(), Size: req.GetSize(), Type: req.GetType(), Metadata: req.GetMetadata(),
		Format: cairn.Format(req.GetFormat()), DisplayName: req.DisplayName, Annotations: nilIfEmpty(req.GetAnnotations()), Public: req.GetPublic(),
	}
	c.Protocol, c.network, c.server = req.GetProtocol(), req.GetNetwork(), req.GetServer()
	if err := checkPoolObjectName(c.Adopt); err != nil {
		return nil, err
	}
	if isID(c.Adopt) {
		if err := s.prepareOrphanAdoption(ctx, c); err != nil {
			return nil, err
		}
	}
	if err := c.validateAndAssignID(req.GetProject()); err != nil {
		return nil, err
	}
	out, err := s.commitCreateShare(ctx, req.GetMutation(), c)
	if err != nil {
		return nil, err
	}
	if req.GetId() != "" && out.id != string(c.Share.ID) {
		return nil, fmt.Errorf("%s %s: exists with another ID: %w", c.kind(), c.Share.Name, cairn.ErrExists)
	}
	share, err := s.createdSharePB(out)
	if err != nil {
		return nil, err
	}
	return &pb.ManageShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// validateAndAssignID runs the checks that do not depend on the state, and sets the share's project
// and, unless the request chose one, its ID.
func (c *creation) validateAndAssignID(project string) (err error) {
	if c.Share.Project, err = c.caller.resolveProject(project); err != nil {
		return err
	}
	if err := checkName(c.kind(), c.Share.Name); err != nil {
		return err
	}
	if c.Source != "" && !isSnapshotID(c.Source) {
		return fmt.Errorf("source snapshot %s: want the ID of a snapshot: %w", quoteTruncated(c.Source), cairn.ErrInvalid)
	}
	if c.Source != "" && c.CopyOf != "" {
		return fmt.Errorf("%s %s: cannot be created from both a snapshot and current data: %w", c.kind(), c.Share.Name, cairn.ErrInvalid)
	}
	if !c.IsClone() || c.Share.Size != 0 {
		if err := cairn.CheckSize(c.Share.Size); err != nil {
			return err
		}
	}
	if _, err := parseFormat(string(c.Share.Format)); err != nil {
		return err
	}
	id, err := parseOrGenerateID(cairn.KindShare, string(c.Share.ID))
	c.Share.ID = cairn.ShareID(id)
	return cmp.Or(err, c.caller.checkMayPublish(c.Share.Public),
		checkDetails(*cmp.Or(c.Share.DisplayName, new("")), c.Share.Description, c.Share.Metadata, c.Share.Annotations))
}

func (s *Server) commitCreateShare(ctx context.Context, m *pb.Mutation, c *creation) (outcome, error) {
	out, err := s.commitMutation(ctx, change{
		mutation: m,
		buildLocal: func(v *fsm.View) (fsm.Command, error) {
			cmd, err := s.planCreateShare(ctx, v, c)
			// Retry with a linearizable read, because the share found in stale state may have been
			// deleted, and a name may denote another network by now.
			if err == nil && (c.Exists || c.network != "" || c.server != "") {
				err = errNeedsCurrentState
			}
			return cmd, err
		},
		build: func(v *fsm.View) (fsm.Command, error) { return s.planCreateShare(ctx, v, c) },
		replay: func(string) fsm.Command {
			if c.caller.cachedImage != "" {
				return &fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: fsm.CreateShare{Share: c.Share}}}
			}
			return c.ReplayCommand()
		},
	})
	if c.Exists && errors.Is(err, cairn.ErrNotFound) {
		return out, fmt.Errorf("%s %s: another one with that name was deleted concurrently; try again: %w", c.kind(), c.Share.Name, cairn.ErrBusy)
	}
	return out, err
}

// errNeedsCurrentState makes buildCommand retry with a linearizable read.
var errNeedsCurrentState = errors.New("the node's local state may be stale")

func (s *Server) planCreateShare(ctx context.Context, v *fsm.View, c *creation) (fsm.Command, error) {
	if c.group != "" {
		g, err := c.caller.findGroup(v, c.group, string(c.Share.Project))
		if err != nil {
			return nil, err
		}
		c.Group = g.ID
	}
	if err := c.resolveNetworkAndServer(v); err != nil {
		return nil, err
	}
	c.AnyType = c.caller.mayUseAnyType(v)
	planner := placement.Planner{Free: s.cfg.PoolFree}
	cmd, err := planner.Create(v, &c.Creation, c)
	if err != nil {
		return nil, err
	}
	if c.caller.cachedImage != "" {
		return s.planWithImageCache(v, c, cmd)
	}
	create, _ := unwrapCreateCommand(cmd)
	if c.isReimaged {
		create.Reimage = s.newImportExportLease()
		create.Reimage.Initiator = leaseInitiator(create.Reimage, "", create.Share.Protocol)
	}
	if !c.IsClone() && c.Adopt == "" {
		create.Key, err = s.newKeyFor(ctx, v.FindTypeForCreation(create.Share.Type))
	}
	return cmd, err
}

// resolveNetworkAndServer sets the network and the share server that the request names.
func (c *creation) resolveNetworkAndServer(v *fsm.View) error {
	network := c.network
	if c.server != "" {
		server, err := c.caller.findShareServer(v, c.server)
		if err != nil {
			return err
		}
		c.Share.Server, network = server.ID, cmp.Or(network, string(server.Network))
	}
	if network == "" {
		return nil
	}
	found, err := c.caller.findShareNetwork(v, network, string(c.Share.Project))
	if err != nil {
		return err
	}
	if found.Project != c.Share.Project {
		return fmt.Errorf("share network %s: belongs to project %s, not to %s: %w", found.Name, found.Project, c.Share.Project, cairn.ErrInvalid)
	}
	c.Share.Network = found.ID
	return nil
}

// FindShare implements placement.Resolver.
func (c *creation) FindShare(v *fsm.View, text string) (*cairn.Share, error) {
	return c.caller.findShare(v, text, string(c.Share.Project))
}

// FindSnapshot implements placement.Resolver.
func (c *creation) FindSnapshot(v *fsm.View, id string) (*cairn.Snapshot, error) {
	return c.caller.findSnapshot(v, id, "", "")
}

// FindPool implements placement.Resolver.
func (c *creation) FindPool(v *fsm.View, text string) (*cairn.Pool, error) {
	return findTargetPool(v, text)
}

// FindProtocol implements placement.Resolver.
func (c *creation) FindProtocol(v *fsm.View, text string, format cairn.Format) (cairn.Protocol, error) {
	if text == "" && c.preferredProtocol != "" {
		for pool := range v.Pools() {
			if slices.Contains(pool.Protocols, c.preferredProtocol) {
				text = string(c.preferredProtocol)
			}
		}
	}
	return parseProtocol(v, text, format)
}

// createdSharePB returns the newly created share or, for a dry run, the share that would be
// created.
func (s *Server) createdSharePB(out outcome) (*pb.Share, error) {
	if !out.isDryRun || out.view.Share(cairn.ShareID(out.id)) != nil {
		return lookUpSharePB(out.view, out.id)
	}
	cmd, address := unwrapCreateCommand(out.cmd)
	share := cmd.Share
	share.Status, share.CreatedAt = cairn.StatusCreating, s.nowNanos()
	var task *cairn.Task
	if cmd.Adopt != "" {
		task = &cairn.Task{ID: cmd.Task, Share: share.ID, Kind: cairn.TaskManage, State: cairn.TaskRunning, StartedAt: share.CreatedAt}
	}
	response := sharePB(out.view, &share, task)
	response.ServiceAddress = address
	state := cairn.ReplicaActive
	for _, where := range cmd.Replicas {
		node, pool := where.Pool.Split()
		response.Replicas = append(response.Replicas, &pb.Replica{Id: string(where.ID), Node: nodeName(out.view, node), Pool: pool, State: string(state)})
		state = cairn.ReplicaOutOfSync
	}
	return response, nil
}

func unwrapCreateCommand(c fsm.Command) (create *fsm.CreateShare, address string) {
	switch c := c.(type) {
	case *fsm.CreateFromSnapshot:
		return &c.Create.Create, c.Create.Address
	case *fsm.CreateFencedShare:
		return &c.Create, c.Address
	}
	return c.(*fsm.CreateShare), ""
}
