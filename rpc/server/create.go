package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// creation is a share that is being asked for: what CreateShare and ManageShare have in common.
type creation struct {
	caller *caller
	share  cairn.Share // with what does not depend on the state
	asked  string      // the protocol, "" for the default of the format
	source string      // ID of a snapshot, or ""
	copyOf string      // ID or name of a share, or ""
	cut    string      // ID of the snapshot that is cut for that
	where  whereabouts
	pool   string    // "node/pool" of the object to manage, or ""
	adopt  string    // that object
	found  fsm.Found // what is known of it if it is an orphan
	copies int
	task   cairn.TaskID
	// unplaced: the state had a share of that name, so no place was looked for.
	unplaced bool
	// fenced: it is served over NFS and fails over by itself, perhaps with a service address.
	fenced  bool
	address string
	// from is the replica that sends the snapshot; "": the share is cloned from it.
	from cairn.ReplicaID
}

// whereabouts are what a caller says about the place of a new share.
type whereabouts struct {
	zone      string
	near, far []string // IDs or names of shares
}

// CreateShare is described in the proto file.
func (s *shareService) CreateShare(ctx context.Context, req *pb.CreateShareRequest) (*pb.CreateShareResponse, error) {
	c, err := newCreation(callerOf(ctx), req.GetProject(), req)
	if err != nil {
		return nil, err
	}
	out, err := s.create(ctx, req.GetMutation(), c)
	if err != nil {
		return nil, err
	}
	share, err := s.created(out)
	if err != nil {
		return nil, err
	}
	return s.answerCreation(c, out, share), nil
}

func newCreation(who *caller, project string, req *pb.CreateShareRequest) (*creation, error) {
	c := &creation{
		caller: who, source: req.GetSourceSnapshot(), copyOf: req.GetSourceShare(), cut: newID(),
		where: whereabouts{req.GetZone(), req.GetNear(), req.GetApartFrom()}, copies: max(1, int(req.GetReplicas())),
	}
	if req.GetReplicas() < 0 || req.GetReplicas() > fsm.MaxReplicas {
		return nil, fmt.Errorf("replicas %d: want 1 to %d: %w", req.GetReplicas(), fsm.MaxReplicas, cairn.ErrInvalid)
	}
	if c.address = req.GetServiceAddress(); c.address != "" { // it is of the network, and not of a project
		if err := authorise(c.caller.user, pb.ShareService_SetServiceAddress_FullMethodName); err != nil {
			return nil, err
		}
	}
	c.share = cairn.Share{
		Name: req.GetName(), Description: req.GetDescription(), Size: req.GetSize(), Type: req.GetType(), Metadata: req.GetMetadata(), Format: cairn.Format(req.GetFormat()),
	}
	c.asked = req.GetProtocol()
	return c, c.check(project)
}

func (s *Server) answerCreation(c *creation, out outcome, share *pb.Share) *pb.CreateShareResponse {
	answer := &pb.CreateShareResponse{Share: share, Existed: !out.replayed && share.GetId() != string(c.share.ID), Event: out.view.LastEvent()}
	if !answer.GetExisted() {
		answer.Notes = s.notes(share, out.view)
	}
	return answer
}

// ManageShare is described in the proto file.
func (s *shareService) ManageShare(ctx context.Context, req *pb.ManageShareRequest) (*pb.ManageShareResponse, error) {
	c := &creation{caller: callerOf(ctx), pool: req.GetNode() + "/" + req.GetPool(), adopt: req.GetObject(), task: cairn.TaskID(newID()), copies: 1}
	c.share = cairn.Share{Name: req.GetName(), Size: req.GetSize(), Type: req.GetType(), Format: cairn.Format(req.GetFormat())}
	c.asked = req.GetProtocol()
	if err := checkObject(c.adopt); err != nil {
		return nil, err
	}
	if isID(c.adopt) {
		if err := s.takeOver(ctx, c); err != nil {
			return nil, err
		}
	}
	if err := c.check(req.GetProject()); err != nil {
		return nil, err
	}
	out, err := s.create(ctx, req.GetMutation(), c)
	if err != nil {
		return nil, err
	}
	share, err := s.created(out)
	if err != nil {
		return nil, err
	}
	return &pb.ManageShareResponse{Share: share, Event: out.view.LastEvent()}, nil
}

// check refuses what is wrong whatever the state is, and fills in what the caller left out.
func (c *creation) check(project string) (err error) {
	if c.share.Project, err = c.caller.project(project); err != nil {
		return err
	}
	if err := checkName(cairn.KindShare, c.share.Name); err != nil {
		return err
	}
	if c.source != "" && !isID(c.source) {
		return fmt.Errorf("source snapshot %s: want the ID of a snapshot: %w", shown(c.source), cairn.ErrInvalid)
	}
	if c.source != "" && c.copyOf != "" {
		return fmt.Errorf("share %s: cannot be created from both a snapshot and a share: %w", c.share.Name, cairn.ErrInvalid)
	}
	if !c.derived() || c.share.Size != 0 {
		if err := cairn.CheckSize(c.share.Size); err != nil {
			return err
		}
	}
	if _, err := parseFormat(string(c.share.Format)); err != nil {
		return err
	}
	if err := checkDescription(c.share.Description); err != nil {
		return err
	}
	c.share.ID = cairn.ShareID(newID())
	return checkMetadata(c.share.Metadata)
}

// derived reports whether the share begins with data of another one.
func (c *creation) derived() bool { return c.source != "" || c.copyOf != "" }

func (s *Server) create(ctx context.Context, m *pb.Mutation, c *creation) (outcome, error) {
	out, err := s.commit(ctx, change{
		mutation: m,
		own: func(v *fsm.View) (fsm.Command, error) {
			cmd, err := s.plan(v, c)
			if err == nil && c.unplaced { // the share that is there may be gone
				err = errOldCopy
			}
			return cmd, err
		},
		build: func(v *fsm.View) (fsm.Command, error) { return s.plan(v, c) },
		again: func(string) fsm.Command {
			share := c.share
			if share.Format == "" {
				share.Format = cairn.FormatFiles
			}
			return c.command(share, make([]cairn.PoolID, c.copies))
		},
	})
	if c.unplaced && errors.Is(err, cairn.ErrNotFound) {
		return out, fmt.Errorf("share %s: another one with that name was deleted at the same time; try again: %w", c.share.Name, cairn.ErrBusy)
	}
	return out, err
}

// errOldCopy asks for a linearizable state.
var errOldCopy = errors.New("the node's own copy may be old")

func (c *creation) command(share cairn.Share, pools []cairn.PoolID) fsm.Command {
	cmd := &fsm.CreateShare{Share: share, Adopt: c.adopt, Task: c.task, Found: c.found}
	for _, pool := range pools {
		id := newID()
		if c.found.Epoch > 0 {
			id = c.adopt
		}
		cmd.Replicas = append(cmd.Replicas, fsm.Placement{ID: cairn.ReplicaID(id), Pool: pool})
	}
	fenced := fsm.CreateFencedShare{Create: *cmd, Address: c.address}
	switch {
	case c.derived(): // the same however it is placed: a token is for one command
		return &fsm.CreateFromSnapshot{Create: fenced, From: c.from}
	case c.fenced:
		return &fenced
	}
	return cmd
}

// plan fills in what the state knows, and places the share. A share of that name that exists needs no place: package fsm
// says whether it is the same.
func (s *Server) plan(v *fsm.View, c *creation) (fsm.Command, error) {
	share, req := c.share, placement.Request{Zone: c.where.zone}
	share.Pinned = v.CommandVersion() >= fsm.Version(&fsm.PlaceElsewhere{}) && (c.where.zone != "" || len(c.where.near)+len(c.where.far) > 0)
	c.from = ""
	if err := c.derive(v, &share); err != nil {
		return nil, err
	}
	if share.Type == "" {
		share.Type = cairn.DefaultType
		if share.Format == cairn.FormatBlock {
			share.Type = cairn.VolumeType
		}
	}
	kind := v.OfferedType(share.Type)
	if kind == nil && share.Type == cairn.VolumeType {
		return nil, fmt.Errorf("volume %s: no node serves volumes yet; add a section [nbd] or [iscsi] to the configuration of a node with a pool: %w", share.Name, cairn.ErrNotSupported)
	}
	if kind == nil {
		return nil, fmt.Errorf("type %s: %w", shown(share.Type), cairn.ErrNotFound)
	}
	if share.Format != "" && share.Format != kind.Format {
		return nil, fmt.Errorf("type %s: is for format %s, not %s: %w", kind.Name, kind.Format, share.Format, cairn.ErrInvalid)
	}
	share.Format, c.share.Format = kind.Format, kind.Format
	old := v.ShareByName(share.Project, share.Format, share.Name)
	switch {
	case c.asked == "" && share.Protocol == "" && old != nil:
		share.Protocol = old.Protocol // the default may have been another one then
	case c.asked != "" || share.Protocol == "":
		var err error
		if share.Protocol, err = parseProtocol(v, c.asked, share.Format); err != nil {
			return nil, err
		}
	}
	if _, err := cairn.ParseSquash(share.Protocol, share.Metadata); err != nil {
		return nil, err
	}
	c.fenced = kind.NeedsGate(share.Protocol)
	if c.address != "" && !c.fenced {
		return nil, fmt.Errorf("service address %s: needs protocol nfs or iscsi, and a type with failover=auto: %w", shown(c.address), cairn.ErrNotSupported)
	}
	if c.unplaced = old != nil; c.unplaced {
		return c.command(share, make([]cairn.PoolID, c.copies)), nil
	}
	req.Fit = fsm.Fit{Protocol: share.Protocol, Type: kind, Replicated: c.copies > 1}
	if c.adopt != "" {
		pool, err := findPool(v, c.pool)
		if err != nil {
			return nil, err
		}
		req.Pool, req.Needs = pool.ID, []cairn.Capability{cairn.CapAdopt}
	}
	if err := c.caller.beside(v, &req, c.where.near, c.where.far, string(share.Project)); err != nil {
		return nil, err
	}
	req.Size = share.Size
	pools, err := s.place(req, v, c)
	if err != nil {
		return nil, err
	}
	return c.command(share, pools), nil
}

// place finds the pools. What comes from a snapshot is cloned in a pool that has it, for that costs nothing; if none of these
// takes it, the snapshot is sent to another one of the same driver.
func (s *Server) place(req placement.Request, v *fsm.View, c *creation) ([]cairn.PoolID, error) {
	if c.copyOf != "" {
		return s.placeCopy(req, v, c)
	}
	if c.source == "" {
		return s.placeAll(req, v, c.copies)
	}
	var refusal error
	var sender *cairn.Replica
	for instance := range v.InstancesOf(cairn.SnapshotID(c.source)) {
		home := v.Replica(instance.Replica)
		if home == nil || !home.Corrupt.Healthy() || instance.Have != cairn.Present || instance.Want != cairn.Present {
			continue
		}
		clone := req
		clone.Pool, clone.Needs = home.Pool, []cairn.Capability{cairn.CapClone}
		pools, err := s.placeAll(clone, v, c.copies)
		if err == nil {
			return pools, nil
		}
		refusal = cmp.Or(refusal, err)
		if node := v.Node(home.Node); sender == nil && node != nil && node.State == cairn.NodeUp {
			sender = home
		}
	}
	if sender == nil {
		return nil, cmp.Or(refusal, fmt.Errorf("snapshot %s: is not on any pool yet: %w", c.source, cairn.ErrPrecondition))
	}
	req.Driver, req.Needs = v.Pool(sender.Pool).Driver, []cairn.Capability{cairn.CapReplicate}
	pools, err := s.placeAll(req, v, c.copies)
	if err != nil {
		return nil, err
	}
	c.from = sender.ID
	return pools, nil
}

// placeCopy places a share that is copied from another one like what comes from a snapshot. In a pool whose clones keep their snapshot the
// data is sent, too.
func (s *Server) placeCopy(req placement.Request, v *fsm.View, c *creation) ([]cairn.PoolID, error) {
	origin, err := c.caller.share(v, c.copyOf, string(c.share.Project))
	if err != nil {
		return nil, err
	}
	home := v.Pool(v.Replica(origin.Active).Pool)
	clone := req
	clone.Pool, clone.Needs = home.ID, []cairn.Capability{cairn.CapClone}
	pools, refusal := s.placeAll(clone, v, c.copies)
	if refusal == nil {
		return pools, nil
	}
	if !slices.Contains(home.Capabilities, cairn.CapReplicate) {
		return nil, refusal
	}
	req.Driver, req.Needs = home.Driver, []cairn.Capability{cairn.CapReplicate}
	return s.placeAll(req, v, c.copies)
}

// placeAll places the active replica, and then each other one apart from those before it. Only the first one is bound to
// the pool of a source, and to the node of other shares.
func (s *Server) placeAll(req placement.Request, v *fsm.View, copies int) ([]cairn.PoolID, error) {
	candidates := s.candidates(v)
	var pools []cairn.PoolID
	for range copies {
		pool, err := placement.Place(req, candidates)
		if err != nil {
			return nil, fmt.Errorf("replica %d of %d: %w", len(pools)+1, copies, err)
		}
		pools = append(pools, pool.ID)
		req.Pool, req.Needs, req.Driver, req.Near = "", nil, pool.Driver, nil
		req.Apart = append(req.Apart, pool.Node)
	}
	return pools, nil
}

// derive takes over what the caller left out from the snapshot or the share whose data this one begins with.
func (c *creation) derive(v *fsm.View, share *cairn.Share) error {
	var origin *cairn.Share
	var size int64
	var from string
	switch {
	case c.source != "":
		snap, err := c.caller.snapshot(v, c.source, "", "")
		if err != nil {
			return err
		}
		origin, size, from, share.Source = v.Share(snap.Share), snap.Size, "snapshot "+snap.Name, snap.ID
	case c.copyOf != "":
		found, err := c.caller.share(v, c.copyOf, string(c.share.Project))
		if err != nil {
			return err
		}
		origin, size, from = found, found.Size, callName(found)
		share.CopyOf, share.Source = found.ID, cairn.SnapshotID(c.cut)
	default:
		return nil
	}
	if share.Size == 0 {
		share.Size = size
	}
	if share.Size < size {
		return fmt.Errorf("size %s: is smaller than %s, which has %s: %w", cairn.FormatSize(share.Size), from, cairn.FormatSize(size), cairn.ErrInvalid)
	}
	if share.Type == "" {
		share.Type = origin.Type
	}
	share.Bootable = origin.Bootable
	share.Protocol = origin.Protocol
	return nil
}

// created renders the new share; of a dry run, as it would be.
func (s *Server) created(out outcome) (*pb.Share, error) {
	if !out.dry || out.view.Share(cairn.ShareID(out.id)) != nil {
		return storedShare(out.view, out.id)
	}
	cmd, address := creationOf(out.cmd)
	share := cmd.Share
	share.Status, share.CreatedAt = cairn.StatusCreating, s.at()
	var task *cairn.Task
	if cmd.Adopt != "" {
		task = &cairn.Task{ID: cmd.Task, Share: share.ID, Kind: cairn.TaskManage, State: cairn.TaskRunning, StartedAt: share.CreatedAt}
	}
	answer := sharePB(out.view, &share, task)
	answer.ServiceAddress = address
	state := cairn.ReplicaActive
	for _, where := range cmd.Replicas {
		node, pool := where.Pool.Split()
		answer.Replicas = append(answer.Replicas, &pb.Replica{Id: string(where.ID), Node: nodeName(out.view, node), Pool: pool, State: string(state)})
		state = cairn.ReplicaOutOfSync
	}
	return answer, nil
}

func creationOf(c fsm.Command) (create *fsm.CreateShare, address string) {
	switch c := c.(type) {
	case *fsm.CreateFromSnapshot:
		return &c.Create.Create, c.Create.Address
	case *fsm.CreateFencedShare:
		return &c.Create, c.Address
	}
	return c.(*fsm.CreateShare), ""
}
