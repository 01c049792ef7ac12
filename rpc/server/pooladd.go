package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// poolChangeTimeout limits the wait for a node that adds or removes a pool.
const poolChangeTimeout = 5 * time.Minute

// AddPool adds a pool to a running node. The node owns its pools, so it checks and stores the new
// one, and then registers it like the others. A retry needs no idempotency token.
func (s *poolService) AddPool(ctx context.Context, req *pb.AddPoolRequest) (*pb.AddPoolResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, poolChangeTimeout)
	defer cancel()
	v, err := s.viewForPoolChange(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	nodeText, name, err := splitPoolName(req.GetPool())
	if err != nil {
		return nil, err
	}
	node, err := findNode(v, nodeText)
	if err != nil {
		return nil, err
	}
	if err := cairn.CheckName("pool", name); err != nil {
		return nil, err
	}
	id, label, driver := cairn.MakePoolID(node.ID, name), node.Name+"/"+name, "dir"
	switch {
	case node.IsWitness:
		return nil, witnessError(node.Name, "stores no data; choose a storage node")
	case req.GetFormat() != (req.GetDevice() != ""):
		return nil, fmt.Errorf("pool %s: device and format need each other; to use existing storage, set neither: %w", label, cairn.ErrInvalid)
	case node.State != cairn.NodeUp:
		return nil, nodeOfPoolDownError(label)
	case req.GetFormat() && cmp.Or(req.GetFilesystem(), "btrfs") == "btrfs":
		driver = "btrfs"
	}
	request := &peerv1.AddStorageRequest{
		Pool: string(id), DryRun: req.GetMutation().GetDryRun(), Driver: cmp.Or(req.GetDriver(), driver), Location: req.GetLocation(),
		MaxSize: req.GetMaxSize(), Filesystem: req.GetFilesystem(), Device: req.GetDevice(),
		ReservedPercent: req.GetReservedPercent(), OverSubscriptionPercent: cmp.Or(req.GetOverSubscriptionPercent(), 100),
	}
	added, err := s.cfg.AddPool(ctx, node.ID, request)
	if err != nil {
		return nil, fmt.Errorf("pool %s: %w", label, wrapDeadlineAsTimeout(err))
	}
	if request.DryRun && !added.GetUnchanged() {
		return &pb.AddPoolResponse{Pool: &pb.Pool{
			Name: label, Node: node.Name, Driver: request.Driver, Location: request.Location, Added: true, Free: -1, MaxSize: request.MaxSize,
			Filesystem: request.Filesystem, ReservedPercent: request.ReservedPercent, OverSubscriptionPercent: request.OverSubscriptionPercent,
		}}, nil
	}
	if v, err = s.viewForRead(ctx, nil); err != nil {
		return nil, err
	}
	p := v.Pool(id)
	if p == nil {
		return nil, fmt.Errorf("pool %s: its node has it, but has not registered it yet; try again: %w", label, cairn.ErrUnknownOutcome)
	}
	return &pb.AddPoolResponse{Pool: poolPB(v, p, s.cfg.PoolFree(id), s.cfg.Membership.Status()), Unchanged: added.GetUnchanged()}, nil
}

// RemovePool removes an empty pool that AddPool has added.
func (s *poolService) RemovePool(ctx context.Context, req *pb.RemovePoolRequest) (*pb.RemovePoolResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, poolChangeTimeout)
	defer cancel()
	v, err := s.viewForPoolChange(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	p, err := findPool(v, req.GetPool())
	if err != nil {
		return nil, err
	}
	out := poolPB(v, p, s.cfg.PoolFree(p.ID), s.cfg.Membership.Status())
	if v.Node(p.Node).State != cairn.NodeUp {
		return nil, nodeOfPoolDownError(out.GetName())
	}
	if _, err := s.cfg.RemovePool(ctx, p.Node, &peerv1.RemoveStorageRequest{Pool: string(p.ID), DryRun: req.GetMutation().GetDryRun()}); err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	return &pb.RemovePoolResponse{Pool: out}, nil
}

// viewForPoolChange returns a linearizable view, if the request is valid and all nodes support it.
func (s *Server) viewForPoolChange(ctx context.Context, m *pb.Mutation) (*fsm.View, error) {
	if _, err := s.commandMeta(ctx, m); err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	if old := v.OutdatedNodeNames(fsm.AddedPoolsVersion); len(old) > 0 {
		return nil, fmt.Errorf("%s: runs an older version of Cairn that cannot add or remove pools; upgrade it first: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
	}
	return v, nil
}

func nodeOfPoolDownError(pool string) error {
	return fmt.Errorf("pool %s: its node is not up; start the node first: %w", pool, cairn.ErrPrecondition)
}

func splitPoolName(text string) (node, name string, err error) {
	node, name, ok := strings.Cut(text, "/")
	if !ok || node == "" || name == "" {
		return "", "", fmt.Errorf("pool %s: want node/pool, such as n1/data: %w", quoteTruncated(text), cairn.ErrInvalid)
	}
	return node, name, nil
}
